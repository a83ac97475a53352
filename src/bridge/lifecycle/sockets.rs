//! The Unix sockets on which the processes of a host find each other.

use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::Path;

use kv_net::dataplane::UnixAddr;
use kv_node::host_address;
use kv_store::config::{Config, Role, SnapshotPath, SocketName};
use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64;

use super::identity::{is_module_on_command_line, module_file};
use super::sapi::Sapi;

/// The sockets that show this master, by name. They stay when the module restarts.
static MASTER_SOCKETS: Mutex<Vec<(String, UnixDatagram)>> = Mutex::new(Vec::new());

/// Closes a worker's copies of the sockets that show its master.
pub(crate) fn close_in_worker() {
    MASTER_SOCKETS.lock().clear();
}

/// The sockets of one process's host.
pub(crate) struct Sockets {
    /// The host sockets, for all users. Without a cluster: one named after php.ini, then one after the module's file.
    host: Vec<UnixAddr>,
    /// Without a cluster or a setting: that of this user's servers on the command line. Another user's server may have `host`.
    cli_servers: Option<UnixAddr>,
    /// That of this user's scripts, while no server runs.
    scripts: Option<UnixAddr>,
}

impl Sockets {
    pub(crate) fn of(config: &Config, sapi: &Sapi) -> Self {
        let in_cluster = config.starts_cluster() || config.wants_cluster() && sapi.is_cli();
        let host = if in_cluster { host_address(config).into_iter().collect() } else { standalone(config, sapi) };
        let of_user = host.first().filter(|_| sapi.is_cli()).map(|first| {
            let name = format!("{first}\n{}\n{:?}", rustix::process::geteuid().as_raw(), config.snapshot);
            xxh3_64(name.as_bytes())
        });
        let scripts_meet = || match in_cluster {
            true => config.role == Role::Auto,
            // A script that loads the module by hand tries it out or tests it, and expects an empty store.
            false => {
                config.socket != SocketName::Auto
                    || matches!(config.snapshot, SnapshotPath::Path(_))
                    || !is_module_on_command_line()
            }
        };
        let named =
            |prefix: String| of_user.map(|hash| UnixAddr::Abstract(format!("{prefix}/{hash:016x}").into_bytes()));
        Self {
            cli_servers: named(format!("ephpm_kv/{}", config.cluster_id))
                .filter(|_| !in_cluster && config.socket == SocketName::Auto),
            scripts: named("ephpm_kv-scripts".to_owned()).filter(|_| sapi.is_script() && scripts_meet()),
            host,
        }
    }

    /// Where a server's node may listen, in the order to ask.
    pub(crate) fn of_servers(&self) -> impl Iterator<Item = &UnixAddr> {
        self.cli_servers.iter().chain(&self.host)
    }

    /// Where this process may find its host's node, in the order to ask.
    pub(crate) fn all(&self) -> impl Iterator<Item = &UnixAddr> {
        self.of_servers().chain(&self.scripts)
    }

    /// Where a node of this process listens.
    pub(crate) fn own(&self, config: &Config, sapi: &Sapi) -> Vec<UnixAddr> {
        let is_for_scripts = sapi.is_script() && (config.role == Role::Auto || !config.starts_cluster());
        if is_for_scripts { self.scripts.iter().cloned().collect() } else { self.of_servers().cloned().collect() }
    }

    /// Shows scripts that a master runs here, whether or not its node listens yet.
    pub(crate) fn show_master(&self) {
        let mut bound = MASTER_SOCKETS.lock();
        bound.retain(|(name, _)| self.master_names().any(|wanted| wanted == *name));
        for name in self.master_names() {
            // Another master may have the name, which shows the same.
            if let Ok(socket) = SocketAddr::from_abstract_name(&name).and_then(|it| UnixDatagram::bind_addr(&it)) {
                let _ = socket.shutdown(std::net::Shutdown::Read);
                bound.push((name, socket));
            }
        }
    }

    /// Whether a master has called [`Self::show_master`], and lives.
    pub(crate) fn has_master(&self) -> bool {
        let connect = |name| UnixDatagram::unbound()?.connect_addr(&SocketAddr::from_abstract_name(name)?);
        self.master_names().any(|name| connect(name).is_ok())
    }

    fn master_names(&self) -> impl Iterator<Item = String> {
        self.host.iter().map(|host| format!("ephpm_kv-master/{:016x}", xxh3_64(host.to_string().as_bytes())))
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
