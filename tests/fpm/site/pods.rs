//! Pods of php-fpm that come and go under new names, behind a load balancer.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use support::fpm::client::Client;
use support::fpm::master::{Fpm, Plan, Pool};
use support::fpm::random::Random;
use support::fpm::{becomes, snapshot_path};
use support::{PATIENCE, checks_times, now_ns, poll, ports, size};
use tempfile::TempDir;

use super::job;

/// Pods between two replacements.
pub const PODS: usize = 3;
/// Workers of each pod.
pub const WORKERS: usize = 16;

/// The reported lag leaves out the writes that wait for the next batch, which is late on a busy machine.
const UNREPORTED_LAG_NS: u64 = 100_000_000;

/// The pods that get pages.
#[derive(Clone, Default)]
pub struct Balancer(Arc<Mutex<VecDeque<Arc<Client>>>>);

impl Balancer {
    /// Any pod. It is not stopped in order while the caller holds it.
    pub fn pick(&self, random: &mut Random) -> Arc<Client> {
        random.pick(self.0.lock().expect("the pods").make_contiguous()).clone()
    }

    fn remove_oldest(&self) -> Arc<Client> {
        self.0.lock().expect("the pods").pop_front().expect("a pod")
    }
}

/// The kill of a pod.
pub struct Death {
    /// Its node id.
    pub pod: String,
    /// The time whose writes may have reached no other pod, by [`now_ns`].
    pub last_writes: std::ops::Range<u64>,
}

/// Sums of metrics over pods.
#[derive(Clone, Copy, Default)]
pub struct Reports {
    pub ejections: i64,
    pub lost: i64,
    pub unresolved: i64,
}

impl Reports {
    /// The amount that the counters may lack. What stays unresolved counts as lost later.
    pub fn missing(&self) -> i64 {
        self.lost + self.unresolved
    }

    fn with(self, pod: &Client) -> Self {
        Self {
            ejections: self.ejections + pod.metric_sum("ephpm_kv_ejections_total") as i64,
            lost: self.lost + pod.metric_sum("ephpm_kv_lost_total") as i64,
            unresolved: self.unresolved + pod.metric("ephpm_kv_unresolved") as i64,
        }
    }
}

/// The running pods, oldest first.
#[derive(Default)]
pub struct Pods {
    running: VecDeque<Fpm>,
    started: usize,
    departed: Reports,
    /// Has each pod from when the cluster has settled with it.
    pub balancer: Balancer,
}

impl Pods {
    /// A client for each pod.
    pub fn clients(&self) -> Vec<Client> {
        self.running.iter().map(|pod| pod.client(0)).collect()
    }

    /// What all pods have reported so far, also those that have gone.
    pub fn reports(&self) -> Reports {
        self.clients().iter().fold(self.departed, Reports::with)
    }

    /// Starts pods, and waits until they have their slots.
    pub fn add(&mut self, count: usize) {
        let new_ports = ports::free_ports(count);
        let all_ports = self.running.iter().map(|pod| &pod.plan.port).chain(&new_ports);
        let seeds: Vec<String> = all_ports.map(|port| format!("127.0.0.1:{port}")).collect();
        for port in new_ports {
            self.started += 1;
            // Names of one length keep the size of gossip comparable.
            let name = format!("pod{:05}-{port}", self.started);
            self.running.push_back(start(Plan::new(&name, port, &seeds)));
        }
        self.settle();
        let new = self.clients().split_off(self.running.len() - count);
        self.balancer.0.lock().expect("the pods").extend(new.into_iter().map(Arc::new));
    }

    /// Lets the oldest pod finish its pages, and stops it. Returns the bytes of its last snapshot.
    pub fn stop_oldest(&mut self) -> u64 {
        let client = self.balancer.remove_oldest();
        poll("the last pages of a pod end", PATIENCE, || match Arc::strong_count(&client) - 1 {
            0 => Ok(()),
            pages => Err(format!("{pages} pages")),
        });
        let pod = self.take_oldest();
        let snapshot = snapshot_path(&pod);
        pod.signal(libc::SIGQUIT);
        let _files = pod.stopped();
        self.settle();
        snapshot.metadata().expect("the snapshot of a stopped pod").len()
    }

    /// Kills the oldest pod in the middle of its pages.
    pub fn kill_oldest(&mut self) -> Death {
        let pod = self.take_oldest();
        let asked_at = now_ns();
        if !checks_times() {
            self.await_copies_of(&pod.client(0));
        }
        let lag_ns = (pod.client(0).metric("ephpm_kv_replication_lag_seconds") * 1e9) as u64;
        self.balancer.remove_oldest();
        let name = pod.crash().plan.name;
        Death { pod: name, last_writes: asked_at - lag_ns - UNREPORTED_LAG_NS..now_ns() }
    }

    /// Waits until the other pods have what `pod` has written so far. A stalled node reports no lag.
    fn await_copies_of(&self, pod: &Client) {
        let key = pod.keys_owned_by(&pod.host, &pod.host, 1).remove(0);
        // The first increment may overtake older changes within its batch.
        for count in ["1", "2"] {
            pod.eval(&format!("@ephpm_kv_incr('{key}')"));
            self.clients().iter().for_each(|other| becomes(other, &format!("(int)ephpm_kv_get('{key}')"), count));
        }
    }

    fn take_oldest(&mut self) -> Fpm {
        let pod = self.running.pop_front().expect("a pod");
        let reports = self.departed.with(&pod.client(0));
        // Its unresolved calls end with it.
        self.departed = Reports { lost: reports.missing(), unresolved: 0, ..reports };
        pod
    }

    /// Writes cached values until each pod evicts some.
    pub fn fill_memory(&self) {
        let mut with_room = self.clients();
        poll("the memory is full", PATIENCE, || {
            with_room.retain(|pod| pod.body(job("fill")) == "0");
            with_room.first().map_or(Ok(()), |pod| Err(format!("{} evicts nothing", pod.host)))
        });
    }

    /// Waits until all pods are ready, and agree on an even division of the slots.
    pub fn settle(&self) {
        let clients = self.clients();
        let settled = format!("{} settled", clients.len());
        poll("the pods agree on the owners", PATIENCE, || {
            let mut views: Vec<String> = clients.iter().map(|pod| pod.body(job("view"))).collect();
            views.dedup();
            match &views[..] {
                [view] if view.starts_with(&settled) => Ok(()),
                _ => Err(views.join("; ")),
            }
        });
    }
}

fn start(mut plan: Plan) -> Fpm {
    let dir = TempDir::new().expect("a directory");
    // The default deadline grows only to a second. So it holds in the site's own peaks, but not beside any other work.
    if checks_times() {
        plan.ini.remove("timeout_ms");
    }
    // The snapshots of 300 pods would take gigabytes, so each goes with its pod.
    plan.env.push(("STATE_DIRECTORY", dir.path().join("state").display().to_string()));
    // A killed pod never returns, and folds spare its shares for a week. In this year, a week takes ten seconds.
    plan.env.push(("EPHPM_KV_TEST_ABSENCE_MS", "10".into()));
    let plan = plan.set("memory", size("4M", "16M")).set("secret", "3f9c1e7ab2d84605c7e19b3a5d20f846").php(&[
        "session.save_handler=ephpm_kv",
        "session.use_strict_mode=1",
        "session.use_cookies=0",
        "session.gc_maxlifetime=86400",
    ]);
    Fpm::start_in(&plan.pools([Pool::new("www", WORKERS, "www-data").line("clear_env = no")]), dir)
}
