//! Generates load: hosts fork processes that call the module and log every call.

use std::path::Path;
use std::time::Duration;

use super::checker::{Call, History};
use super::host::{Host, escape};
use super::{PATIENCE, now_ns, poll};

/// The options of each forked process.
#[derive(Clone, Debug)]
pub struct Load {
    fields: Vec<(String, String)>,
}

impl Load {
    /// A load with `processes` processes per host.
    pub fn new(processes: usize, seed: u64) -> Self {
        Self { fields: Vec::new() }.with("procs", processes).with("seed", seed % 1_000_000)
    }

    /// Sets one option of `load` in `tests/php/worker.php`.
    pub fn with(mut self, name: &str, value: impl ToString) -> Self {
        self.fields.retain(|(present, _)| present != name);
        self.fields.push((name.to_owned(), value.to_string()));
        self
    }

    /// Uses these keys.
    pub fn keys(self, keys: &[String]) -> Self {
        let list: Vec<String> = keys.iter().map(|key| escape(key)).collect();
        self.with("keylist", list.join(","))
    }

    /// Ends after this time.
    pub fn lasting(self, time: Duration) -> Self {
        self.with("until", now_ns() + time.as_nanos() as u64)
    }

    /// Starts the load on a host. `index` gives each host different random numbers. Without a number of calls or a
    /// time, it runs until [`stop`].
    pub fn start(&self, host: &mut Host, index: usize, dir: &Path) {
        self.clone().with("dir", dir.display()).with("stop", dir.join("stop").display()).start_without_log(host, index);
    }

    /// Like [`Self::start`], but does not log the calls.
    pub fn start_without_log(&self, host: &mut Host, index: usize) {
        let load = self.clone().with("first", index * 100);
        let fields: Vec<String> = load.fields.iter().map(|(name, value)| format!("{name}={value}")).collect();
        let mut command = vec!["load"];
        command.extend(fields.iter().map(String::as_str));
        host.ask(&command);
    }

    /// Starts it on all these hosts so that their processes begin together.
    pub fn start_all(&self, hosts: &mut [Host], dir: &Path) {
        let together = self.clone().with("at", now_ns() + 200_000_000);
        for (index, host) in hosts.iter_mut().enumerate() {
            together.start(host, index, dir);
        }
    }
}

/// Waits for a host's load; every process must have ended with status 0.
pub fn wait(host: &mut Host, limit: Duration) {
    let answer = host.ask_within(limit, &["wait"]).unwrap_or_else(|reason| panic!("{}: {reason}", host.spec.name));
    for status in answer[0].split(',').filter(|status| !status.is_empty()) {
        assert!(status.ends_with(":0"), "{}: a process ended with {status}", host.spec.name);
    }
}

/// Ends the loads that log to `dir`, and waits for those of these hosts.
pub fn stop(hosts: &mut [Host], dir: &Path) {
    std::fs::write(dir.join("stop"), "").expect("a file");
    hosts.iter_mut().for_each(|host| wait(host, PATIENCE));
    std::fs::remove_file(dir.join("stop")).expect("the file");
}

/// Waits until each host has made `count` further increments in a row that were not degraded.
pub fn wait_increments(hosts: &mut [Host], count: u32) {
    let names =
        ["local", "remote", "degraded"].map(|path| format!("ephpm_kv_ops_total{{op=\"incr\",path=\"{path}\"}}"));
    let read = |host: &mut Host| {
        let [local, remote, degraded] = host.metrics(names.each_ref().map(String::as_str));
        (local + remote, degraded)
    };
    let mut waiting: Vec<_> = hosts.iter_mut().map(|host| (read(host), host)).collect();
    poll(&format!("{count} increments that are not degraded"), PATIENCE, || {
        // Reading the metrics costs as much as many increments.
        std::thread::sleep(Duration::from_millis(80));
        waiting.retain_mut(|(since, host)| {
            let now = read(host);
            if now.1 > since.1 {
                *since = now;
            }
            now.0 < since.0 + f64::from(count)
        });
        waiting.first().map_or(Ok(()), |(_, host)| Err(format!("not on {}", host.spec.name)))
    });
}

/// Waits until all hosts have the increments so far, which must be positive. Returns a monotonic time in ns: no kill
/// can lose an increment that was acknowledged before it.
pub fn wait_replicated(hosts: &mut [Host], keys: &[String]) -> u64 {
    let begun = now_ns();
    let highest = |one: Vec<i64>, other: Vec<i64>| one.into_iter().zip(other).map(|(one, two)| one.max(two)).collect();
    let values = hosts.iter_mut().map(|host| host.get_all(keys)).reduce(highest).expect("a host");
    for host in hosts {
        poll(&format!("{} has {values:?}", host.spec.name), PATIENCE, || {
            let found = host.get_all(keys);
            if found.iter().zip(&values).all(|(found, due)| found >= due) { Ok(()) } else { Err(format!("{found:?}")) }
        });
    }
    begun
}

/// Reads every log in a directory.
pub fn history(dir: &Path) -> History {
    let mut history = History::default();
    for entry in std::fs::read_dir(dir).expect("the directory").map(|entry| entry.expect("an entry").path()) {
        let name = entry.file_name().unwrap_or_default().to_string_lossy().into_owned();
        if name.starts_with("calls-") && name.ends_with(".log") {
            history.read(&String::from_utf8_lossy(&std::fs::read(&entry).expect("a log")));
        }
    }
    assert!(!history.calls.is_empty(), "no call was logged");
    history
}

/// The durations of calls.
pub struct Latencies {
    /// Sorted, ns.
    sorted: Vec<u64>,
}

impl Latencies {
    /// Collects the durations of these calls.
    pub fn of<'a>(calls: impl Iterator<Item = &'a Call>) -> Self {
        let mut sorted: Vec<u64> = calls.map(|call| call.end - call.start).collect();
        assert!(!sorted.is_empty(), "no call to measure");
        sorted.sort_unstable();
        Self { sorted }
    }

    /// The duration that this fraction of the calls stayed within.
    pub fn quantile(&self, fraction: f64) -> Duration {
        Duration::from_nanos(self.sorted[((self.sorted.len() - 1) as f64 * fraction).round() as usize])
    }

    /// A one-line summary.
    pub fn line(&self) -> String {
        let ms = |fraction| self.quantile(fraction).as_secs_f64() * 1e3;
        format!("{} calls: p50 {:.3} ms, p99 {:.3} ms, max {:.1} ms", self.sorted.len(), ms(0.5), ms(0.99), ms(1.0))
    }
}
