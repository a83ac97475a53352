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
    /// Where this process may find a server's node, in the order to ask.
    pub(crate) of_servers: Vec<UnixAddr>,
    /// Where this process may find its host's node, in the order to ask.
    pub(crate) all: Vec<UnixAddr>,
    /// Where a node of this process listens.
    pub(crate) own: Vec<UnixAddr>,
}

impl Sockets {
    pub(crate) fn of(config: &Config, sapi: &Sapi) -> Self {
        let in_cluster = config.starts_cluster() || config.wants_cluster() && sapi.is_cli();
        // The host sockets are for all users. Without a cluster, one is named after php.ini, and one after the
        // module's file.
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
        // Without a cluster or a setting, this user's servers on the command line have a socket of their own.
        // Another user's server may have `host`.
        let cli_servers = named(&format!("ephpm_kv/{}", config.cluster_id), user)
            .filter(|_| sapi.is_cli() && !in_cluster && config.socket == SocketName::Auto);
        // Scripts meet here while no server runs. In a cluster each user has one socket, and so one client.
        let scripts =
            named("ephpm_kv-scripts", user.filter(|_| in_cluster)).filter(|_| sapi.is_script() && scripts_meet());
        // Octane and RoadRunner are hosts of their own, whether or not php-fpm runs beside them.
        let is_own_host = sapi.is_managed() && cli_servers.is_some();
        let is_for_scripts = sapi.is_script() && (config.role == Role::Auto || !config.starts_cluster());
        let as_server = [cli_servers.as_slice(), &host].concat();
        let of_servers = if is_own_host { Vec::from_iter(cli_servers) } else { as_server.clone() };
        let all = [&of_servers, scripts.as_slice()].concat();
        Self { of_servers, all, own: if is_for_scripts { Vec::from_iter(scripts) } else { as_server } }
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
