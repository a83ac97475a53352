//! Runs one php-fpm master with its pools as a test host.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Arc;

use kv_store::segment::Segment;
use kv_store::segment::descriptors::Descriptors;
use tempfile::TempDir;

use super::client::Client;
use super::{fcgi, proc};
use crate::cluster::settings;
use crate::host::{module, print_tail};
use crate::sources::root;
use crate::{PATIENCE, poll};

/// fpm logs this text when it is ready, after a start and after each reload.
const SERVES: &str = "ready to handle connections";

/// A master's configuration. Starting it again restarts the host under the same node id.
#[derive(Clone, Debug)]
pub struct Plan {
    /// Node id.
    pub name: String,
    /// Port of 127.0.0.1, UDP and TCP.
    pub port: u16,
    /// `ephpm_kv.` entries by short name.
    pub ini: BTreeMap<String, String>,
    /// More lines of php.ini.
    pub php: Vec<String>,
    /// More lines of the `[global]` section.
    pub global: Vec<String>,
    /// The pools.
    pub pools: Vec<Pool>,
    /// A shell command that becomes php-fpm with `exec "$@"`, in namespaces of its own.
    pub container: Option<String>,
    /// The module file.
    pub module: PathBuf,
    /// More variables of the master's environment.
    pub env: Vec<(&'static str, String)>,
}

/// One pool.
#[derive(Clone, Debug)]
pub struct Pool {
    /// Its name.
    pub name: String,
    /// Processes, all started at once.
    pub workers: usize,
    /// The workers' user, if the tests run as root.
    pub user: String,
    /// More lines of its section.
    pub lines: Vec<String>,
}

/// A running master. Dropping it kills its processes.
pub struct Fpm {
    /// The configuration that it was started with.
    pub plan: Plan,
    child: Child,
    master: u32,
    dir: TempDir,
    /// All its processes have exited, so their ids may have been reused.
    ended: bool,
}

/// A host between a stop and a start.
pub struct Stopped {
    /// How it was started.
    pub plan: Plan,
    /// Its files.
    pub dir: TempDir,
}

impl Stopped {
    /// Starts the same server again, with new logs.
    pub fn start(self) -> Fpm {
        Fpm::start_in(&self.plan, self.dir)
    }
}

impl Pool {
    /// A pool of `workers` processes that run as `user`.
    pub fn new(name: &str, workers: usize, user: &str) -> Self {
        Self { name: name.to_owned(), workers, user: user.to_owned(), lines: Vec::new() }
    }

    /// With one more line.
    pub fn line(mut self, line: &str) -> Self {
        self.lines.push(line.to_owned());
        self
    }
}

impl Plan {
    /// One pool of four workers, in a cluster with these seeds.
    pub fn new(name: &str, port: u16, join: &[String]) -> Self {
        let mut ini = settings(port, name, &join.join(","));
        // Use the default role, as users do.
        ini.remove("role");
        Self {
            name: name.to_owned(),
            port,
            ini,
            php: Vec::new(),
            // Workers finish their request when they are told to end.
            global: vec!["process_control_timeout = 10s".into()],
            pools: vec![Pool::new("www", 4, "www-data")],
            container: None,
            module: module(),
            env: Vec::new(),
        }
    }

    /// With this `ephpm_kv.` entry.
    pub fn set(mut self, name: &str, value: &str) -> Self {
        self.ini.insert(name.to_owned(), value.to_owned());
        self
    }

    /// Without a cluster.
    pub fn standalone(self) -> Self {
        self.set("bind", "").set("join", "")
    }

    /// With these pools.
    pub fn pools(mut self, pools: impl Into<Vec<Pool>>) -> Self {
        self.pools = pools.into();
        self
    }

    /// With these further lines of php.ini.
    pub fn php(mut self, lines: &[&str]) -> Self {
        self.php.extend(lines.iter().map(|line| (*line).to_owned()));
        self
    }

    /// The name of the abstract host socket, as `/proc/net/unix` shows it.
    pub fn host_socket(&self) -> String {
        let cluster = self.ini.get("cluster_id").map_or("ephpm", String::as_str);
        format!("@ephpm_kv/{cluster}/127.0.0.1:{}", self.port)
    }

    /// Waits until nothing of this host is left: no process, no port, no socket.
    pub fn leaves_nothing(&self) {
        poll(&format!("nothing is left of {}", self.name), PATIENCE, || {
            let (nodes, sockets) = (proc::own_nodes(&self.name), proc::unix_sockets(&self.host_socket()));
            let free = proc::port_is_free(self.port);
            if nodes.is_empty() && sockets.is_empty() && free {
                return Ok(());
            }
            Err(format!("nodes {nodes:?}, sockets {sockets:?}, ports free: {free}"))
        });
    }

    fn php_ini(&self) -> String {
        let mut text = String::from("display_errors=0\nlog_errors=1\nhtml_errors=0\nerror_reporting=-1\n");
        writeln!(text, "extension={}", self.module.display()).expect("text");
        for line in &self.php {
            writeln!(text, "{line}").expect("text");
        }
        for (name, value) in &self.ini {
            writeln!(text, "ephpm_kv.{name}=\"{value}\"").expect("text");
        }
        text
    }

    fn fpm_conf(&self, dir: &Path) -> String {
        let mut text = format!("[global]\ndaemonize = no\nerror_log = {}\n", dir.join("fpm.log").display());
        for line in &self.global {
            writeln!(text, "{line}").expect("text");
        }
        for pool in &self.pools {
            let socket = dir.join(&pool.name).with_extension("sock");
            writeln!(text, "[{}]\nuser = {}\nlisten = {}", pool.name, pool.user, socket.display()).expect("text");
            writeln!(text, "listen.mode = 0666\npm = static\npm.max_children = {}", pool.workers).expect("text");
            for line in &pool.lines {
                writeln!(text, "{line}").expect("text");
            }
        }
        text
    }

    /// Writes the settings, which may have changed.
    pub fn write_settings(&self, dir: &Path) {
        fs::write(dir.join("php.ini"), self.php_ini()).expect("php.ini");
    }

    /// Writes everything that php-fpm and php need into a directory.
    pub fn write(&self, dir: &Path) {
        self.write_settings(dir);
        fs::write(dir.join("fpm.conf"), self.fpm_conf(dir)).expect("fpm.conf");
        let scripts = dir.join("www");
        fs::create_dir_all(&scripts).expect("a directory");
        for script in fs::read_dir(root().join("tests/php/fpm")).expect("the scripts").flatten() {
            fs::copy(script.path(), scripts.join(script.file_name())).expect("a copy");
        }
        // The workers run as other users, which may have no access to the repository or to root's directories.
        for path in [dir, &scripts] {
            fs::set_permissions(path, Permissions::from_mode(0o755)).expect("permissions");
        }
    }
}

/// A PHP program with the settings in this directory, and no others.
fn with_settings(program: &str, dir: &Path) -> Command {
    let mut command = Command::new(program);
    command.arg("-c").arg(dir.join("php.ini")).env("PHP_INI_SCAN_DIR", "").current_dir(dir);
    command
}

/// `php-fpm` with the settings in this directory.
pub fn php_fpm(dir: &Path) -> Command {
    let program = std::env::var("PHP_FPM").unwrap_or_else(|_| "php-fpm8.2".into());
    let mut command = with_settings(&program, dir);
    command.arg("-y").arg(dir.join("fpm.conf"));
    command
}

/// `php` with the settings in this directory, as cron would start it.
pub fn php(dir: &Path) -> Command {
    with_settings(&std::env::var("PHP").unwrap_or_else(|_| "php".into()), dir)
}

/// Makes `command` the first process of a container. `script` runs there as root and must end with `exec "$@"`.
fn contained(command: &Command, script: &str) -> Command {
    let mut outer = Command::new("unshare");
    outer.args(["--pid", "--fork", "--mount", "--mount-proc", "--kill-child", "sh", "-c", script, "sh"]);
    outer.arg(command.get_program()).args(command.get_args());
    for (name, value) in command.get_envs() {
        outer.env(name, value.unwrap_or_default());
    }
    outer.current_dir(command.get_current_dir().expect("a directory"));
    outer
}

impl Fpm {
    /// Starts the master and waits until it serves.
    pub fn start(plan: &Plan) -> Self {
        Self::start_in(plan, TempDir::new().expect("a directory"))
    }

    /// Like [`Self::start`], but in the given directory.
    pub fn start_in(plan: &Plan, dir: TempDir) -> Self {
        plan.write(dir.path());
        let stderr = File::create(dir.path().join("stderr")).expect("a log file");
        let _ = fs::remove_file(dir.path().join("fpm.log"));
        let mut command = php_fpm(dir.path());
        command.envs(plan.env.clone());
        if let Some(script) = &plan.container {
            command = contained(&command, script);
        }
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(stderr);
        // With its own process group, one signal kills the process and all its children.
        command.process_group(0);
        let child = command.spawn().expect("php-fpm starts");
        let master = child.id();
        let mut fpm = Self { plan: plan.clone(), child, master, dir, ended: false };
        poll(&format!("{} serves", plan.name), PATIENCE, || {
            if let Some(status) = fpm.child.try_wait().expect("a status") {
                panic!("{} ended with {status}: {}{}", plan.name, fpm.fpm_log(), fpm.log());
            }
            if fpm.times_served() == 1 { Ok(()) } else { Err(fpm.fpm_log()) }
        });
        if plan.container.is_some() {
            fpm.master = proc::children(master)[0];
        }
        fpm
    }

    fn times_served(&self) -> usize {
        self.fpm_log().matches(SERVES).count()
    }

    /// A client for the pool with this index.
    pub fn client(&self, pool: usize) -> Client {
        let pool = &self.plan.pools[pool];
        let socket = self.path().join(&pool.name).with_extension("sock");
        let scripts = self.path().join("www");
        Client::new(&self.plan.name, &pool.name, fcgi::Pool { socket, scripts })
    }

    /// Its directory.
    pub fn path(&self) -> &Path {
        self.dir.path()
    }

    /// The socket of a pool.
    pub fn listen_path(&self, pool: usize) -> PathBuf {
        self.path().join(&self.plan.pools[pool].name).with_extension("sock")
    }

    /// The node's log and PHP's start-up messages.
    pub fn log(&self) -> String {
        read(&self.path().join("stderr"))
    }

    /// fpm's log.
    pub fn fpm_log(&self) -> String {
        read(&self.path().join("fpm.log"))
    }

    /// The master's process id.
    pub fn master(&self) -> u32 {
        self.master
    }

    /// The workers' process ids.
    pub fn workers(&self) -> Vec<u32> {
        proc::children(self.master).into_iter().filter(|pid| proc::comm(*pid) != proc::NODE_COMM).collect()
    }

    /// The node processes of this host: one at most, if all is well.
    pub fn nodes(&self) -> Vec<u32> {
        proc::nodes(&self.plan.name)
    }

    /// The file of the host's segment.
    pub fn memory(&self) -> File {
        let worker = self.workers()[0];
        let descriptors = proc::descriptors(worker);
        let (number, _) = descriptors.iter().find(|(_, link)| link.contains("memfd:ephpm_kv")).expect("the segment");
        File::options().read(true).write(true).open(format!("/proc/{worker}/fd/{number}")).expect("the segment")
    }

    /// The host's segment, which the caller can look at even when every process is gone.
    pub fn segment(&self) -> Arc<Segment> {
        // Use a separate lifeline, so that the test does not keep the node alive.
        let lifeline = Descriptors::create(1 << 16).expect("a pipe");
        Segment::inherit(Descriptors { memory: self.memory().into(), ..lifeline }).expect("a segment")
    }

    /// Sends a signal to the master.
    pub fn signal(&self, signal: i32) {
        proc::signal(self.master, signal);
    }

    /// Reloads the master with the current settings of `plan`, and waits until it serves.
    pub fn reload(&self) {
        self.plan.write_settings(self.path());
        let before = self.times_served();
        self.signal(libc::SIGUSR2);
        poll(&format!("{} serves again", self.plan.name), PATIENCE, || {
            if self.times_served() > before { Ok(()) } else { Err(self.fpm_log()) }
        });
    }

    /// Waits for the master to exit. The caller has signalled it.
    pub fn wait(&mut self) -> ExitStatus {
        poll(&format!("{} ends", self.plan.name), PATIENCE, || {
            self.child.try_wait().expect("a status").ok_or_else(|| format!("still running: {}", self.fpm_log()))
        })
    }

    /// Tells the master to end with this signal and waits for that; it must end with status 0 and leave nothing.
    pub fn stop(mut self, signal: i32) {
        self.signal(signal);
        let status = self.wait();
        assert!(status.success(), "{} ended with {status}", self.plan.name);
        self.leaves_nothing();
    }

    /// Waits until nothing of this host is left, as it must be soon after its end.
    pub fn leaves_nothing(&mut self) {
        self.plan.leaves_nothing();
        self.ended = true;
    }

    /// Waits for the end of the master, which the caller has signalled, and keeps its directory for a restart.
    pub fn stopped(mut self) -> Stopped {
        self.wait();
        self.leaves_nothing();
        Stopped { plan: self.plan.clone(), dir: std::mem::replace(&mut self.dir, TempDir::new().expect("a directory")) }
    }

    /// Stops it as systemd does, with SIGTERM to all its processes.
    pub fn terminate(self) -> Stopped {
        self.nodes().into_iter().chain([self.master]).for_each(|pid| proc::signal(pid, libc::SIGTERM));
        self.stopped()
    }

    /// Kills all its processes, as a power cut does.
    pub fn crash(mut self) -> Stopped {
        self.kill_everything();
        self.stopped()
    }

    fn kill_everything(&mut self) {
        // Kill the node first. Otherwise it would leave gracefully when the PHP processes die.
        self.nodes().into_iter().for_each(|pid| proc::signal(pid, libc::SIGKILL));
        // SAFETY: no memory is involved; the group is one that this value started and has not reaped.
        unsafe { libc::kill(-(self.child.id() as i32), libc::SIGKILL) };
        let _ = self.child.wait();
        proc::kill_nodes(&self.plan.name);
    }
}

impl Drop for Fpm {
    fn drop(&mut self) {
        if !self.ended {
            self.kill_everything();
        }
        if std::thread::panicking() {
            for what in ["fpm.log", "stderr"] {
                print_tail(&format!("{}, end of {what}", self.plan.name), &self.path().join(what));
            }
        }
    }
}

fn read(path: &Path) -> String {
    fs::read(path).map(|bytes| String::from_utf8_lossy(&bytes).into_owned()).unwrap_or_default()
}
