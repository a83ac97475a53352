//! `ephpm_kv_lock()` on three hosts: a place has one holder, and ends with its request or process.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use support::fpm::client::Request;
use support::fpm::random::Random;
use support::fpm::{becomes, plans, proc, start_all};
use support::{PATIENCE, assert_in_time, now_ns, number, poll, seed, size};
use tempfile::TempDir;

/// The files of `holder.php` for one semaphore.
struct Semaphore {
    dir: TempDir,
    key: String,
    holders: u32,
}

impl Semaphore {
    fn new(key: &str, holders: u32) -> Self {
        let dir = TempDir::new().expect("a directory");
        fs::set_permissions(dir.path(), Permissions::from_mode(0o777)).expect("permissions");
        Self { dir, key: key.to_owned(), holders }
    }

    fn request(&self, end: &str, hold_us: u64) -> Request {
        let request = Request::new("holder.php").arg("dir", self.dir.path().display()).arg("key", &self.key);
        request.arg("holders", self.holders).arg("end", end).arg("hold_us", hold_us)
    }

    fn times(&self, event: &str) -> Vec<u64> {
        let ledger = fs::read_to_string(self.dir.path().join("ledger")).unwrap_or_default();
        ledger.lines().filter_map(|line| line.strip_prefix(event)?.trim().parse().ok()).collect()
    }

    fn await_grants(&self, count: usize) {
        poll("further holders", PATIENCE, || match self.times("granted").len() {
            granted if granted >= count => Ok(()),
            granted => Err(format!("{granted} of {count}")),
        });
    }

    /// Kills the request that ends with `kill`, and returns the time.
    fn kill_victim(&self) -> u64 {
        let path = self.dir.path().join("victim");
        let pid = poll("a victim", PATIENCE, || {
            fs::read_to_string(&path).unwrap_or_default().parse().map_err(|_| "none".into())
        });
        fs::remove_file(path).expect("its file");
        let now = now_ns();
        proc::signal(pid, libc::SIGKILL);
        now
    }
}

#[test]
fn killed_workers_never_cause_a_surplus_holder() {
    let (hosts, seed) = (start_all(&plans(3)), seed());
    let clients: Vec<_> = hosts.iter().map(|host| host.client(0)).collect();
    for holders in [1, 3] {
        let semaphore = &Semaphore::new(&format!("export{holders}"), holders);
        let kill = || {
            let mut random = Random::new(seed, 99);
            let kills = number("EPHPM_KV_KILLS", size(15, 60));
            // More grants than can be running prove that a holder was killed.
            let is_shown = || {
                semaphore.times("granted").len() > semaphore.times("ending").len() + holders as usize
                    && !semaphore.times("seat1").is_empty()
            };
            for round in (0..10 * kills).take_while(|round| *round < kills || !is_shown()) {
                semaphore.await_grants(semaphore.times("granted").len() + 5);
                let workers: Vec<u32> = hosts.iter().flat_map(|host| host.workers()).collect();
                // Most workers wait, so every other kill aims at the last holder.
                let last = fs::read_to_string(semaphore.dir.path().join("last")).unwrap_or_default().parse().ok();
                let holder = last.filter(|pid| round % 2 == 0 && workers.contains(pid));
                proc::signal(holder.unwrap_or(*random.pick(&workers)), libc::SIGKILL);
            }
        };
        let running = &std::sync::Mutex::new(());
        std::thread::scope(|scope| {
            // A panic of the killer also ends the load.
            let _running = running.lock();
            for (client, stream) in clients.iter().cycle().zip(0..9) {
                scope.spawn(move || {
                    let mut random = Random::new(seed, stream);
                    while matches!(running.try_lock(), Err(std::sync::TryLockError::WouldBlock)) {
                        let end = random.pick(&["unlock", "unlock", "exit", "throw", "fatal"]);
                        _ = client.send(semaphore.request(end, random.below(8_000 * u64::from(holders))));
                    }
                });
            }
            kill();
        });
        let [granted, ended, full, surplus, lost] =
            ["granted", "ending", "seat1", "seat0", "lost"].map(|event| semaphore.times(event).len());
        println!("{holders} places: {granted} holders, {} of them killed, {full} in the last place", granted - ended);
        assert_eq!((surplus, lost), (0, 0));
        assert!(granted > ended, "no holder was killed");
        assert!(full > 0, "the places were never all taken");
        let take = format!("!ephpm_kv_lock('{}', 60, 30, {holders})", semaphore.key);
        assert_eq!(
            clients[0].eval(&format!("array_filter(range(1, {holders}), fn() => {take})")),
            "[]",
            "a place has leaked"
        );
    }
}

#[test]
fn a_waiter_on_another_host_gets_the_place_however_its_holder_ends() {
    let hosts = start_all(&plans(3));
    let (holder, waiter) = (hosts[0].client(0), hosts[1].client(0));
    for end in ["unlock", "exit", "throw", "fatal", "kill"] {
        let mut delays = Vec::new();
        for (owner, holders) in hosts.iter().flat_map(|host| [1, 2, 3].map(|holders| (host, holders))) {
            let key = holder.keys_owned_by(&owner.plan.name, &format!("{end}{holders}"), 1).remove(0);
            for _ in 1..holders {
                assert_ne!(holder.eval(&format!("ephpm_kv_lock('{key}', 600, 0, {holders}, 'other')")), "false");
            }
            let semaphore = Semaphore::new(&key, holders);
            let killed = std::thread::scope(|scope| {
                scope.spawn(|| holder.send(semaphore.request(end, 80_000)));
                semaphore.await_grants(1);
                scope.spawn(|| waiter.body(semaphore.request("unlock", 0)));
                (end == "kill").then(|| semaphore.kill_victim())
            });
            let granted = *semaphore.times("granted").get(1).unwrap_or_else(|| panic!("{key} stayed taken"));
            let ended = killed.unwrap_or_else(|| semaphore.times("ending")[0]);
            delays.push(Duration::from_nanos(granted.checked_sub(ended).expect("one holder at a time")));
        }
        delays.sort();
        println!("{end}: median {:?}, longest {:?}", delays[4], delays[8]);
        // Each owner and each number of places has three rounds.
        assert_in_time(end, delays[6], Duration::from_millis(200));
    }
}

#[test]
fn a_caller_can_tell_taken_from_undecided() {
    let mut hosts = start_all(&plans(3));
    let client = hosts[0].client(0);
    let attempt = |key: &str, holders: u32| {
        format!("[!!ephpm_kv_lock('{key}', 600, 0.05, {holders}, 'job'), ephpm_kv_degraded()]")
    };
    for holders in [1, 2] {
        assert_eq!(client.eval(&attempt("taken", holders)), "[true,false]");
        assert_eq!(client.eval(&attempt("taken", holders)), "[false,false]");
    }
    hosts.drain(1..).for_each(|host| _ = host.crash());
    for holders in [1, 2] {
        assert_eq!(client.eval(&attempt("free", holders)), "[false,true]");
        becomes(&client, &attempt("taken", holders), "[false,true]");
    }
    assert_eq!(client.eval("[ephpm_kv_unlock('taken', 'job'), ephpm_kv_degraded()]"), "[false,true]");
    assert!(client.metric("ephpm_kv_outcomes_total{of=\"lock\",outcome=\"undecided\"}") >= 4.0);
}
