//! The kind of process that PHP runs in.

use kv_store::config::{Config, Runtime};

/// The server interface (SAPI) that loaded the module.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sapi {
    pub(crate) name: String,
    thread_safe: bool,
    /// The path of the loaded php.ini; empty: there is none.
    pub(crate) ini_file: String,
}

impl Sapi {
    /// By PHP's name for it, and whether PHP was built thread-safe.
    pub fn new(name: &str, thread_safe: bool) -> Self {
        Self { name: name.to_string(), thread_safe, ini_file: String::new() }
    }

    /// The same with the path of the loaded php.ini.
    pub fn with_ini_file(self, ini_file: String) -> Self {
        Self { ini_file, ..self }
    }

    /// Whether it is known to serve many requests. `ephpm_kv.role=member` says so for any other, such as Swoole.
    pub(crate) fn is_server(&self) -> bool {
        self.forks() || ["apache2handler", "frankenphp", "cli-server"].contains(&self.name.as_str())
    }

    /// Whether it writes snapshots by default. A development server should start empty.
    pub(crate) fn is_production_server(&self) -> bool {
        self.is_server() && self.name != "cli-server"
    }

    /// Where the node of a host with these settings runs. A standalone one is a process if PHP has no threads, so that
    /// it can write a snapshot however the server ends.
    pub(crate) fn runtime_for(&self, config: &Config) -> Runtime {
        let may_fork =
            config.runtime == Runtime::Auto && !config.starts_cluster() && self.is_server() && !self.thread_safe;
        if may_fork { Runtime::Process } else { self.runtime(config.runtime) }
    }

    /// The command line: one script per process.
    pub(crate) fn is_cli(&self) -> bool {
        self.name == "cli"
    }

    /// Whether it serves requests in processes that it forks.
    fn forks(&self) -> bool {
        let more_than = |name: &str, least: u32| {
            let value = std::env::var(name).ok().and_then(|value| value.trim().parse::<u32>().ok());
            value.is_some_and(|value| value > least)
        };
        match self.name.as_str() {
            "fpm-fcgi" | "litespeed" => true,
            // A thread-safe Apache module is for the threaded MPMs.
            "apache2handler" => !self.thread_safe,
            "cgi-fcgi" => more_than("PHP_FCGI_CHILDREN", 0),
            "cli-server" => more_than("PHP_CLI_SERVER_WORKERS", 1),
            _ => false,
        }
    }

    /// Whether its master re-executes itself to reload (php-fpm, SIGUSR2).
    pub(crate) fn executes_itself(&self) -> bool {
        self.name == "fpm-fcgi"
    }

    /// Where the node runs: never [`Runtime::Auto`].
    fn runtime(&self, configured: Runtime) -> Runtime {
        match configured {
            Runtime::Auto if self.forks() => Runtime::Process,
            Runtime::Auto => Runtime::Thread,
            fixed => fixed,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn auto_is_a_process_where_workers_are_forked() {
        for (name, thread_safe, expected) in [
            ("fpm-fcgi", false, Runtime::Process),
            ("apache2handler", false, Runtime::Process),
            ("apache2handler", true, Runtime::Thread),
            ("cli", false, Runtime::Thread),
            ("frankenphp", true, Runtime::Thread),
            ("embed", true, Runtime::Thread),
        ] {
            let sapi = Sapi::new(name, thread_safe);
            assert_eq!(sapi.runtime(Runtime::Auto), expected, "{name}");
            assert_eq!(sapi.runtime(Runtime::Thread), Runtime::Thread);
            assert_eq!(sapi.runtime(Runtime::Process), Runtime::Process);
        }
    }
}
