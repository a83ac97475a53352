//! Runs one test host: a PHP process and its children, with their own module, settings and segment.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, ExitStatus, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use super::fpm::proc;
use super::{PATIENCE, poll};
use crate::sources::root;

/// Names the module to load. In [`Spec::env`] it does so for one host.
pub const MODULE_VARIABLE: &str = "EPHPM_KV_TEST_MODULE";

/// A host's configuration. Starting it again restarts the host under the same node id.
#[derive(Clone, Debug)]
pub struct Spec {
    /// Node id and name in the logs.
    pub name: String,
    /// Port of 127.0.0.1, UDP and TCP.
    pub port: u16,
    /// `ephpm_kv.` entries by short name.
    pub ini: BTreeMap<String, String>,
    /// Environment of its processes.
    pub env: BTreeMap<String, String>,
    /// Where it logs.
    pub dir: PathBuf,
}

impl Spec {
    /// Lets the host run this module.
    pub fn load(&mut self, module: &Path) {
        self.env.insert(MODULE_VARIABLE.into(), module.display().to_string());
    }
}

/// A value that crosses between the test and PHP.
#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    /// int
    Int(i64),
    /// float
    Float(f64),
    /// string
    Text(String),
    /// bool
    Bool(bool),
    /// null
    Null,
}

/// The result of one function call.
#[derive(Clone, Debug)]
pub struct Answer {
    /// The return value.
    pub value: Value,
    /// `ephpm_kv_degraded()` right after.
    pub degraded: bool,
    /// How long the call took.
    pub elapsed: Duration,
}

/// The part of `ephpm_kv_info()` that tests look at.
#[derive(Clone, Debug)]
pub struct Info {
    /// disabled, alone, joining, ready or leaving.
    pub state: String,
    /// Live members in this host's view.
    pub members: u64,
    /// Bytes in use.
    pub memory_used: u64,
    /// The reason for the state.
    pub reason: String,
}

/// One process's use of the machine.
#[derive(Clone, Copy, Debug)]
pub struct Usage {
    /// Process id.
    pub pid: u32,
    /// Resident KiB.
    pub rss_kib: u64,
    /// Threads.
    pub threads: u64,
    /// Open descriptors.
    pub descriptors: u64,
}

/// A running host. Dropping it kills its processes.
pub struct Host {
    /// The configuration that it was started with.
    pub spec: Spec,
    child: Child,
    stdin: Option<ChildStdin>,
    answers: Receiver<String>,
    group: i32,
    /// All its processes have exited, so their ids may have been reused.
    ended: bool,
}

/// The module built for tests, as an absolute path.
pub fn module() -> PathBuf {
    let path = match std::env::var_os(MODULE_VARIABLE) {
        Some(path) => PathBuf::from(path),
        None => root().join("target/testing-modules/ephpm_kv.so"),
    };
    assert!(path.exists(), "{} is missing: run `make test-module` first", path.display());
    path
}

/// The release whose hosts form a cluster with today's.
pub const LAST_RELEASE: &str = "0.4.0";

/// Names the folder of the released modules, if the run has them.
const RELEASED_VARIABLE: &str = "EPHPM_KV_TEST_RELEASED";

/// The module of a release, such as "0.2.0". The test's name must have `released_module`, or begin with `released`.
pub fn released_module(version: &str) -> PathBuf {
    let folder = std::env::var_os(RELEASED_VARIABLE).expect("only `make test-all` and `make test ONLY=` have releases");
    let module = Path::new(&folder).join(format!("{version}.so"));
    assert!(module.exists(), "scripts/released.sh has not built {version}");
    module
}

/// The module of [`LAST_RELEASE`] if the run has it, and otherwise today's.
pub fn oldest_peer_module() -> PathBuf {
    if std::env::var_os(RELEASED_VARIABLE).is_some() { released_module(LAST_RELEASE) } else { module() }
}

/// `php` with this host's module and settings, ready for a script's name.
pub fn php(spec: &Spec) -> Command {
    let mut command = Command::new(std::env::var("PHP").unwrap_or_else(|_| "php".into()));
    command.arg("-n").args(["-d", "display_errors=stderr", "-d", "error_reporting=-1", "-d", "html_errors=0"]);
    let module = spec.env.get(MODULE_VARIABLE).map_or_else(module, PathBuf::from);
    command.arg("-d").arg(format!("extension={}", module.display()));
    for (name, value) in &spec.ini {
        command.arg("-d").arg(format!("ephpm_kv.{name}=\"{value}\""));
    }
    command.envs(&spec.env).env("EPHPM_KV_TEST_HOST", &spec.name);
    command
}

impl Spec {
    /// The file this host's processes write their errors to.
    pub fn stderr_path(&self) -> PathBuf {
        self.dir.join(format!("{}.stderr", self.name))
    }

    /// Returns this host's stderr output, across restarts.
    pub fn stderr(&self) -> String {
        std::fs::read(self.stderr_path()).map(|bytes| String::from_utf8_lossy(&bytes).into_owned()).unwrap_or_default()
    }
}

impl Host {
    /// Starts the process; the node starts at the first call.
    pub fn start(spec: &Spec) -> Self {
        Self::start_with(spec, |_| ())
    }

    /// Like [`Self::start`], but `prepare` may change the command first.
    pub fn start_with(spec: &Spec, prepare: impl FnOnce(&mut Command)) -> Self {
        let stderr = File::options().create(true).append(true).open(spec.stderr_path()).expect("a log file");
        let mut command = php(spec);
        command.arg(root().join("tests/php/worker.php"));
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(stderr);
        // With its own process group, one signal kills the process and all its children.
        command.process_group(0);
        prepare(&mut command);
        let mut child = command.spawn().expect("php starts");
        let stdin = child.stdin.take();
        let stdout = child.stdout.take().expect("a pipe");
        let (sender, answers) = channel();
        std::thread::spawn(move || {
            for line in BufReader::new(stdout).lines().map_while(Result::ok) {
                if sender.send(line).is_err() {
                    break;
                }
            }
        });
        let group = child.id() as i32;
        Self { spec: spec.clone(), child, stdin, answers, group, ended: false }
    }

    /// Sends one command and gives the fields of its answer.
    pub fn ask(&mut self, fields: &[&str]) -> Vec<String> {
        self.ask_within(PATIENCE, fields).unwrap_or_else(|reason| panic!("{} {fields:?}: {reason}", self.spec.name))
    }

    /// Like [`Self::ask`], but takes a timeout and returns errors.
    pub fn ask_within(&mut self, limit: Duration, fields: &[&str]) -> Result<Vec<String>, String> {
        let stdin = self.stdin.as_mut().ok_or("it was told to end")?;
        writeln!(stdin, "{}", fields.join("\t")).map_err(|error| format!("it is gone: {error}"))?;
        let line = self.answers.recv_timeout(limit).map_err(|error| format!("no answer: {error}"))?;
        let mut parts = line.split('\t').map(str::to_owned);
        match parts.next().as_deref() {
            Some("ok") => Ok(parts.collect()),
            Some("error") => Err(unescape(&parts.next().unwrap_or_default())),
            _ => Err(format!("not an answer: {line}")),
        }
    }

    /// Calls a PHP function.
    pub fn call(&mut self, function: &str, arguments: &[Value]) -> Answer {
        let encoded: Vec<String> = arguments.iter().map(Value::encode).collect();
        let mut fields = vec!["call", function];
        fields.extend(encoded.iter().map(String::as_str));
        let answer = self.ask(&fields);
        Answer {
            value: Value::decode(&answer[0]),
            degraded: answer[1] == "1",
            elapsed: Duration::from_nanos(answer[2].parse().expect("nanoseconds")),
        }
    }

    /// Runs PHP code in the host's process and gives what it prints, its warnings included (see `run` in
    /// `tests/php/worker.php`).
    pub fn run(&mut self, code: &str) -> String {
        unescape(&self.ask(&["run", &escape(code)])[0])
    }

    /// Like [`Self::run`], but in a forked child of the host.
    pub fn run_in_child(&mut self, code: &str) -> String {
        self.run(&format!("echo in_child(function () {{ {code} }});"))
    }

    /// `ephpm_kv_incr`, which must give an integer.
    pub fn incr(&mut self, key: &str, by: i64) -> (i64, bool) {
        let answer = self.call("ephpm_kv_incr", &[Value::text(key), Value::Int(by)]);
        match answer.value {
            Value::Int(value) => (value, answer.degraded),
            other => panic!("{}: ephpm_kv_incr({key}) gave {other:?}", self.spec.name),
        }
    }

    /// `ephpm_kv_get` of a counter; 0 when there is none.
    pub fn get(&mut self, key: &str) -> i64 {
        match self.call("ephpm_kv_get", &[Value::text(key)]).value {
            Value::Text(text) => text.parse().expect("a counter"),
            Value::Null => 0,
            other => panic!("{}: ephpm_kv_get({key}) gave {other:?}", self.spec.name),
        }
    }

    /// Like [`Self::get`] for each key, in one command.
    pub fn get_all(&mut self, keys: &[impl AsRef<str>]) -> Vec<i64> {
        let keys: Vec<String> = keys.iter().map(|key| escape(key.as_ref())).collect();
        let printed = self.run(&format!("foreach ({keys:?} as $key) echo ephpm_kv_get(rawurldecode($key)) ?? 0, ' ';"));
        printed.split_whitespace().map(|value| value.parse().expect(&printed)).collect()
    }

    /// `ephpm_kv_owner`.
    pub fn owner(&mut self, key: &str) -> String {
        match self.call("ephpm_kv_owner", &[Value::text(key)]).value {
            Value::Text(text) => text,
            other => panic!("{}: ephpm_kv_owner({key}) gave {other:?}", self.spec.name),
        }
    }

    /// `ephpm_kv_info`.
    pub fn info(&mut self) -> Info {
        let fields = self.ask(&["info"]);
        let number = |index: usize| fields[index].parse().unwrap_or_default();
        Info { state: fields[0].clone(), members: number(1), memory_used: number(4), reason: unescape(&fields[7]) }
    }

    /// The value of one metric, as it stands in the Prometheus text (name and labels). Panics if it is missing.
    pub fn metric(&mut self, name: &str) -> f64 {
        self.metrics([name])[0]
    }

    /// Like [`Self::metric`] for each name, in one command.
    pub fn metrics<const N: usize>(&mut self, names: [&str; N]) -> [f64; N] {
        let text = unescape(&self.ask(&["metrics"])[0]);
        names.map(|name| {
            let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
            line.unwrap_or_else(|| panic!("no metric {name}: {text}")).trim().parse().expect("a number")
        })
    }

    /// Waits until a metric has this value.
    pub fn wait_metric(&mut self, name: &str, value: f64) {
        poll(&format!("{}: {name} is {value}", self.spec.name), PATIENCE, || {
            Some(self.metric(name)).filter(|found| *found != value).map_or(Ok(()), |found| Err(found.to_string()))
        });
    }

    /// Makes calls, which start the node, until it is ready and sees `members` members.
    pub fn wait_ready(&mut self, members: u64) {
        let name = self.spec.name.clone();
        poll(&format!("{name} ready with {members} members"), PATIENCE, || {
            self.call("ephpm_kv_get", &[Value::text("warm")]);
            let info = self.info();
            if info.state == "ready" && info.members == members { Ok(()) } else { Err(format!("{info:?}")) }
        });
    }

    /// The current resource use of the node's process, and then of the host's children.
    pub fn usage(&mut self) -> Vec<Usage> {
        let answer = self.ask(&["rss"]);
        let parse = |text: &str| {
            let numbers: Vec<u64> = text.split(':').map(|part| part.parse().expect("a number")).collect();
            Usage { pid: numbers[0] as u32, rss_kib: numbers[1], threads: numbers[2], descriptors: numbers[3] }
        };
        answer[0].split(',').map(parse).collect()
    }

    /// The parent's process id.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// The host's node, if it is a process.
    pub fn nodes(&self) -> Vec<u32> {
        proc::own_nodes(self.spec.ini.get("node_id").unwrap_or(&self.spec.name))
    }

    /// Sends a signal to every process of the host, and to its node.
    pub fn signal(&self, signal: i32) {
        // In this order, the node neither sees its processes end nor is replaced.
        if signal == libc::SIGKILL {
            self.signal_php(libc::SIGSTOP);
        }
        self.nodes().into_iter().for_each(|node| proc::signal(node, signal));
        self.signal_php(signal);
    }

    fn signal_php(&self, signal: i32) {
        // SAFETY: no memory is involved; the group is one that this value started and has not reaped.
        unsafe { libc::kill(-self.group, signal) };
    }

    /// Pauses the host (SIGSTOP) and waits for all threads of its first process and its node. `signal(SIGCONT)` resumes it.
    pub fn stop(&self) {
        self.signal(libc::SIGSTOP);
        let processes = [self.nodes(), vec![self.pid()]].concat();
        poll(&format!("{} is paused", self.spec.name), PATIENCE, || {
            let tasks = processes.iter().flat_map(|pid| std::fs::read_dir(format!("/proc/{pid}/task")));
            for task in tasks.flatten().flatten() {
                let stat = std::fs::read_to_string(task.path().join("stat")).unwrap_or_default();
                if !stat.contains(") T ") {
                    return Err(stat);
                }
            }
            Ok(())
        });
    }

    /// Kills every process of the host at once, without warning.
    pub fn kill(self) -> Spec {
        Self::kill_all(vec![self]).remove(0)
    }

    /// Waits until the killed host's processes have ended, with its `nodes` and any that has started since.
    fn await_end(mut self, mut nodes: Vec<u32>) -> Spec {
        self.child.wait().expect("its end");
        poll("the node ends", PATIENCE, || {
            nodes.extend(self.nodes().into_iter().inspect(|node| proc::signal(*node, libc::SIGKILL)));
            nodes.retain(|node| !proc::has_ended(*node));
            if nodes.is_empty() { Ok(()) } else { Err(format!("{nodes:?}")) }
        });
        self.ended = true;
        self.spec.clone()
    }

    /// Kills several hosts at once.
    pub fn kill_all(hosts: Vec<Self>) -> Vec<Spec> {
        let nodes: Vec<Vec<u32>> = hosts.iter().map(Self::nodes).collect();
        hosts.iter().for_each(|host| host.signal(libc::SIGKILL));
        hosts.into_iter().zip(nodes).map(|(host, nodes)| host.await_end(nodes)).collect()
    }

    /// Shuts the host down gracefully and waits for its exit.
    pub fn quit(mut self) -> ExitStatus {
        if let Some(mut stdin) = self.stdin.take() {
            // The process may have exited already. Its status shows that.
            let _ = writeln!(stdin, "exit");
        }
        let status = poll(&format!("{} ends", self.spec.name), PATIENCE, || {
            self.child.try_wait().expect("a status").ok_or_else(|| "still running".to_owned())
        });
        // Its children ended before it: worker.php waits for them.
        self.ended = true;
        status
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        if !self.ended {
            self.signal(libc::SIGKILL);
            let _ = self.child.wait();
        }
        if std::thread::panicking() {
            print_tail(&format!("{}, end of stderr", self.spec.name), &self.spec.stderr_path());
        }
    }
}

/// Prints the last lines of a log under a heading.
pub fn print_tail(heading: &str, path: &Path) {
    let text = std::fs::read(path).map(|bytes| String::from_utf8_lossy(&bytes).into_owned()).unwrap_or_default();
    let lines: Vec<&str> = text.lines().collect();
    eprintln!("--- {heading}");
    for line in &lines[lines.len().saturating_sub(40)..] {
        eprintln!("{line}");
    }
}

impl Value {
    /// A string.
    pub fn text(text: &str) -> Self {
        Self::Text(text.to_owned())
    }

    fn encode(&self) -> String {
        match self {
            Self::Int(value) => format!("i:{value}"),
            Self::Float(value) => format!("d:{value:?}"),
            Self::Text(text) => format!("s:{}", escape(text)),
            Self::Bool(true) => "t".into(),
            Self::Bool(false) => "f".into(),
            Self::Null => "n".into(),
        }
    }

    fn decode(field: &str) -> Self {
        match field.split_once(':') {
            Some(("i", value)) => Self::Int(value.parse().expect("an integer")),
            Some(("d", value)) => Self::Float(value.parse().expect("a float")),
            Some(("s", text)) => Self::Text(unescape(text)),
            _ => match field {
                "t" => Self::Bool(true),
                "f" => Self::Bool(false),
                "n" => Self::Null,
                _ => panic!("not a value: {field}"),
            },
        }
    }
}

/// Percent encoding of everything but letters and digits.
pub fn escape(text: &str) -> String {
    let plain = |byte: u8| byte.is_ascii_alphanumeric();
    text.bytes().map(|byte| if plain(byte) { (byte as char).to_string() } else { format!("%{byte:02X}") }).collect()
}

/// Decodes [`escape`] and PHP's `rawurlencode`. Replaces invalid UTF-8.
pub fn unescape(text: &str) -> String {
    let (mut bytes, mut rest) = (Vec::new(), text.as_bytes());
    while let Some((first, tail)) = rest.split_first() {
        let hex = tail.get(..2).and_then(|hex| u8::from_str_radix(std::str::from_utf8(hex).ok()?, 16).ok());
        match (first, hex) {
            (b'%', Some(byte)) => {
                bytes.push(byte);
                rest = &tail[2..];
            }
            _ => {
                bytes.push(*first);
                rest = tail;
            }
        }
    }
    String::from_utf8_lossy(&bytes).into_owned()
}
