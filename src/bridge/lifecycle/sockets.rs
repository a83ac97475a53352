//! The Unix sockets on which the processes of a host find each other.

use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use kv_net::dataplane::UnixAddr;
use kv_node::host_address;
use kv_store::config::{Config, Role, SnapshotPath, SocketName};
use xxhash_rust::xxh3::xxh3_64;

use super::identity::{is_module_on_command_line, module_file};
use super::sapi::Sapi;

/// The sockets of one process's host.
pub(crate) struct Sockets {
    /// The host sockets, for all users. Without a cluster: one named after php.ini, then one after the module's file.
    host: Vec<UnixAddr>,
    /// Without a cluster or a setting: that of this user's servers on the command line. Another user's server may have `host`.
    cli_servers: Option<UnixAddr>,
    /// That of scripts, while no server runs. In a cluster each user has one, and so one client.
    scripts: Option<UnixAddr>,
    /// Octane and RoadRunner are hosts of their own, whether or not php-fpm runs beside them.
    is_own_host: bool,
}

impl Sockets {
    pub(crate) fn of(config: &Config, sapi: &Sapi) -> Self {
        let in_cluster = config.starts_cluster() || config.wants_cluster() && sapi.is_cli();
        let host = if in_cluster { host_address(config).into_iter().collect() } else { standalone(config, sapi) };
        let named = |prefix: &str, user: Option<u32>| {
            let hash = xxh3_64(format!("{} {user:?} {:?}", host.first()?, config.snapshot).as_bytes());
            Some(UnixAddr::Abstract(format!("{prefix}/{hash:016x}").into_bytes()))
        };
        let user = Some(rustix::process::geteuid().as_raw());
        let scripts_meet = || match in_cluster {
            true => config.role == Role::Auto,
            // A script that loads the module by hand tries it out or tests it, and expects an empty store.
            false => {
                config.socket != SocketName::Auto
                    || matches!(config.snapshot, SnapshotPath::Path(_))
                    || !is_module_on_command_line()
            }
        };
        let cli_servers = named(&format!("ephpm_kv/{}", config.cluster_id), user)
            .filter(|_| sapi.is_cli() && !in_cluster && config.socket == SocketName::Auto);
        let scripts =
            named("ephpm_kv-scripts", user.filter(|_| in_cluster)).filter(|_| sapi.is_script() && scripts_meet());
        Self { is_own_host: sapi.is_managed() && cli_servers.is_some(), cli_servers, scripts, host }
    }

    /// Where this process may find a server's node, in the order to ask.
    pub(crate) fn of_servers(&self) -> impl Iterator<Item = &UnixAddr> {
        self.cli_servers.iter().chain(self.host.iter().filter(|_| !self.is_own_host))
    }

    /// Where this process may find its host's node, in the order to ask.
    pub(crate) fn all(&self) -> impl Iterator<Item = &UnixAddr> {
        self.of_servers().chain(&self.scripts)
    }

    /// Where a node of this process listens.
    pub(crate) fn own(&self, config: &Config, sapi: &Sapi) -> Vec<UnixAddr> {
        let is_for_scripts = sapi.is_script() && (config.role == Role::Auto || !config.starts_cluster());
        match is_for_scripts {
            true => self.scripts.iter().cloned().collect(),
            false => self.cli_servers.iter().chain(&self.host).cloned().collect(),
        }
    }
}

fn standalone(config: &Config, sapi: &Sapi) -> Vec<UnixAddr> {
    match &config.socket {
        SocketName::Off => Vec::new(),
        SocketName::Abstract(name) => vec![UnixAddr::Abstract(name.clone().into())],
        SocketName::Path(path) => vec![UnixAddr::Path(path.clone())],
        SocketName::Auto => {
            let module = module_file().map(|path| path.canonicalize().unwrap_or(path)).unwrap_or_default();
            let names = [Path::new(&sapi.ini_file), &module].map(|path| path.as_os_str().as_bytes());
            let address = |name| {
                UnixAddr::Abstract(format!("ephpm_kv/{}/{:016x}", config.cluster_id, xxh3_64(name)).into_bytes())
            };
            names.into_iter().filter(|name| !name.is_empty()).map(address).collect()
        }
    }
}
