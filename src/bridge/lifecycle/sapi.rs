//! The kind of process that PHP runs in: a server, or a script.

use std::time::Duration;

use kv_store::config::{Config, Role, Runtime};
use kv_store::segment::annex::Maker;

/// The variables that Laravel Octane and RoadRunner set for the PHP processes that serve their requests.
const SERVER_VARIABLES: [&str; 2] = ["LARAVEL_OCTANE", "RR_MODE"];

/// How long the node of such a server waits for the next worker. A reload may stop all workers first.
const WORKERS_IDLE: Duration = Duration::from_secs(5);
/// How long a node of scripts waits for the next script in a cluster. cron starts one every minute.
const SCRIPTS_IDLE: Duration = Duration::from_secs(75);

/// The server interface (SAPI) that loaded the module.
#[derive(Clone)]
pub struct Sapi {
    pub(crate) name: String,
    thread_safe: bool,
    /// The path of the loaded php.ini; empty: there is none.
    pub(crate) ini_file: String,
    /// The process that has started the module: not yet the master of a server that puts itself into the background.
    pub(crate) founder: u32,
    /// It runs on the command line, under Octane or RoadRunner.
    is_managed: bool,
    /// It runs on the command line, and is a server.
    is_cli_server: bool,
    /// It has begun as a script in a cluster, and has become a server since: see `role.rs`.
    pub(crate) is_listening: bool,
}

impl Sapi {
    /// By PHP's name for it, whether PHP was built thread-safe, and the path of the loaded php.ini.
    /// `ephpm_kv.role=member` makes any process a server.
    pub fn new(name: &str, thread_safe: bool, ini_file: String, role: Role) -> Self {
        let is_managed = name == "cli" && SERVER_VARIABLES.iter().any(|name| std::env::var_os(name).is_some());
        let is_cli_server = is_managed || name == "cli" && role == Role::Member;
        Self {
            name: name.to_owned(),
            thread_safe,
            ini_file,
            founder: std::process::id(),
            is_managed,
            is_cli_server,
            is_listening: false,
        }
    }

    /// The same script as a server.
    pub(crate) fn listening(self) -> Self {
        Self { is_cli_server: true, is_listening: true, ..self }
    }

    /// Whether it is a script that may become a server when it listens.
    pub(crate) fn may_become_server(&self, config: &Config) -> bool {
        self.is_script() && config.role == Role::Auto && config.starts_cluster()
    }

    /// The command line: one script per process.
    pub(crate) fn is_cli(&self) -> bool {
        self.name == "cli"
    }

    /// On the command line, and no server.
    pub(crate) fn is_script(&self) -> bool {
        self.is_cli() && !self.is_cli_server
    }

    /// Whether Octane or RoadRunner runs it. Its standard output may then carry their protocol.
    pub fn is_managed(&self) -> bool {
        self.is_managed
    }

    /// Whether it is known to serve many requests.
    pub(crate) fn is_server(&self) -> bool {
        self.is_cli_server || self.forks() || ["apache2handler", "frankenphp", "cli-server"].contains(&&*self.name)
    }

    /// Whether it writes snapshots by default. A development server should start empty.
    pub(crate) fn is_production_server(&self) -> bool {
        self.is_managed || self.is_listening || self.is_server() && !self.is_cli() && self.name != "cli-server"
    }

    /// What its new segments say about their maker.
    pub(crate) fn maker(&self) -> Maker {
        match (self.is_cli(), self.is_cli_server) {
            (false, _) => Maker::Master,
            (true, true) => Maker::CliServer,
            (true, false) => Maker::Undecided,
        }
    }

    /// Where the node runs: never [`Runtime::Auto`].
    pub(crate) fn runtime_for(&self, config: &Config) -> Runtime {
        // A fork of a threaded server could inherit a held lock. A script that is a container's first process would
        // become the parent of a node process, and wait for it as for one of its own children.
        let needs_thread = self.thread_safe && !self.is_cli() && !self.forks() || self.is_script() && self.founder == 1;
        match config.runtime {
            Runtime::Auto if needs_thread => Runtime::Thread,
            Runtime::Auto => Runtime::Process,
            fixed => fixed,
        }
    }

    /// How long a node process waits for the next PHP process when the last one has ended.
    pub(crate) fn idle_timeout(&self, config: &Config) -> Duration {
        if self.is_managed {
            WORKERS_IDLE
        } else if self.is_script() && config.starts_cluster() {
            kv_store::config::testing_number("EPHPM_KV_TEST_IDLE_MS").map_or(SCRIPTS_IDLE, Duration::from_millis)
        } else {
            Duration::ZERO
        }
    }

    /// Whether it serves requests in processes that it forks.
    pub(crate) fn forks(&self) -> bool {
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
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn auto_is_a_process_except_in_threaded_servers() {
        for (name, thread_safe, expected) in [
            ("fpm-fcgi", true, Runtime::Process),
            ("apache2handler", false, Runtime::Process),
            ("apache2handler", true, Runtime::Thread),
            ("cli", true, Runtime::Process),
            ("frankenphp", true, Runtime::Thread),
            ("embed", true, Runtime::Thread),
        ] {
            let sapi = Sapi { founder: 2, ..Sapi::new(name, thread_safe, String::new(), Role::Auto) };
            let runtime_for = |runtime| sapi.runtime_for(&Config { runtime, ..Config::default() });
            assert_eq!(runtime_for(Runtime::Auto), expected, "{name}");
            assert_eq!(runtime_for(Runtime::Thread), Runtime::Thread);
            assert_eq!(runtime_for(Runtime::Process), Runtime::Process);
        }
    }
}
