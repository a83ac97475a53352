//! An application behind a load balancer: it counts, and checks afterwards that the cluster has lost nothing.

use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use support::fpm::becomes;
use support::fpm::client::Client;
use support::size;

/// 300 values. Every third is large, so that only some hosts have its bytes.
const VALUE: &str = "str_repeat(md5(\"$i\"), $i % 3 ? 1 : 200)";

/// Sends requests to the hosts in turn, until it is finished or dropped.
pub struct Traffic {
    hosts: Arc<Mutex<Vec<Client>>>,
    thread: JoinHandle<Vec<String>>,
}

impl Traffic {
    /// Writes the values, and begins to count.
    pub fn start(hosts: Vec<Client>) -> Self {
        hosts[0].eval(&format!("array_map(fn($i) => ephpm_kv_set(\"v$i\", {VALUE}), range(1, 300))"));
        let hosts = Arc::new(Mutex::new(hosts));
        let (shared, mut kept) = (Arc::downgrade(&hosts), Some(hosts.clone()));
        let thread = std::thread::spawn(move || {
            let mut answers = Vec::new();
            while let Some(hosts) = shared.upgrade() {
                let hosts = hosts.lock().expect("the hosts");
                // 50 counters have their owners on all hosts.
                let code = format!("[ephpm_kv_incr('n{}'), ephpm_kv_degraded_reason()]", answers.len() % 50);
                answers.push(hosts[answers.len() % hosts.len()].eval(&code));
                drop(hosts);
                // Each counter gets several requests, however soon the traffic is finished.
                kept.take_if(|_| answers.len() > 200);
                std::thread::sleep(Duration::from_millis(size(15, 3)));
            }
            answers
        });
        Self { hosts, thread }
    }

    /// Sends requests to one more host.
    pub fn add(&self, host: &Client) {
        self.hosts.lock().expect("the hosts").push(host.clone());
    }

    /// Sends no more requests to this host.
    pub fn remove(&self, host: &Client) {
        self.hosts.lock().expect("the hosts").retain(|it| it.host != host.host);
    }

    /// Stops, and returns the number of increments. Every answer must be exact, and none degraded.
    pub fn finish(self) -> usize {
        drop(self.hosts);
        let answers = self.thread.join().expect("all requests succeed");

        for (at, answer) in answers.iter().enumerate() {
            assert_eq!(*answer, format!("[{},\"\"]", at / 50 + 1), "request {at}");
        }
        answers.len()
    }
}

/// Waits until `host` gives all values, and this total of the counters.
pub fn has_everything(host: &Client, total: usize) {
    becomes(host, "array_sum(array_map(fn($i) => ephpm_kv_get(\"n$i\"), range(0, 49)))", &total.to_string());
    becomes(host, &format!("array_filter(range(1, 300), fn($i) => ephpm_kv_get(\"v$i\") !== {VALUE})"), "[]");
}
