//! A cluster under traffic, whose hosts start, stop and die.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::{Duration, Instant};

use kv_net::cluster::Vote;
use support::fpm::client::Client;
use support::fpm::master::{Fpm, Plan};
use support::fpm::{becomes, metric_sum};
use support::poll;

use super::traffic::{Page, Traffic};
use super::{LIMIT, locality};

/// Upper bound of a killed host's replication lag, on a machine with many more nodes than cores.
const LAG: Duration = Duration::from_millis(500);

pub struct Fleet {
    /// Dropped before the hosts.
    traffic: Traffic,
    hosts: Vec<Fpm>,
    /// By killed host: the time in which the increments of its counters may be lost.
    kills: BTreeMap<String, Range<Instant>>,
    /// How often the hosts have changed.
    stage: usize,
    begun: Instant,
}

fn clients(hosts: &[Fpm]) -> Vec<Client> {
    hosts.iter().map(|host| host.client(0)).collect()
}

/// Polls seldom, because each look takes processor time from the nodes.
fn await_value<T: PartialEq + std::fmt::Debug>(what: &str, expected: T, look: impl Fn() -> T) {
    poll(what, LIMIT, || match look() {
        found if found == expected => Ok(()),
        found => {
            std::thread::sleep(Duration::from_millis(100));
            Err(format!("{found:?}, not {expected:?}"))
        }
    });
}

/// Waits until these hosts are ready, and share all slots.
fn await_owners(clients: &[Client]) {
    let size = clients.len();
    let state = "[($it = ephpm_kv_info())['state'] . $it['reason'],
        count($live = array_filter($it['members'], fn($member) => $member['live'])),
        min([1, ...$slots = array_column($live, 'owner_slots')]), array_sum($slots)]";
    for host in clients.iter().rev() {
        await_value(&host.name, format!("[\"ready\",{size},1,16384]"), || host.eval(state));
    }
}

impl Fleet {
    pub fn start(plans: &[Plan]) -> Self {
        let hosts: Vec<Fpm> = plans.iter().map(Fpm::start).collect();
        await_owners(&clients(&hosts));
        locality::prepare(&hosts[0].client(0));
        let traffic = Traffic::start(clients(&hosts));
        let mut fleet = Self { traffic, hosts, kills: BTreeMap::new(), stage: 0, begun: Instant::now() };
        fleet.settle();
        fleet
    }

    /// Starts these hosts at once.
    pub fn add(&mut self, plans: &[Plan]) {
        self.hosts.extend(plans.iter().map(Fpm::start));
        self.settle();
    }

    /// Stops the oldest hosts at once, so that `size` are left.
    pub fn stop_down_to(&mut self, size: usize) {
        let leaving = self.take_oldest(self.hosts.len() - size);
        leaving.iter().for_each(|host| host.signal(libc::SIGQUIT));
        leaving.into_iter().for_each(|host| _ = host.stopped());
        self.settle();
    }

    /// Kills the oldest hosts at once, so that `size` are left.
    pub fn kill_down_to(&mut self, size: usize) {
        // The dead of an earlier kill count against the quorum until they are voted out.
        for host in &self.hosts {
            let segment = host.segment();
            let voters = || Some(Vote::parse(segment.annex().vote.get().split_once('\n')?.1)?.voters.len());
            await_value("the number of voters", Some(self.hosts.len()), voters);
        }
        let dying = self.take_oldest(self.hosts.len() - size);
        let (begun, names) = (Instant::now(), dying.iter().map(|host| host.plan.name.clone()).collect::<Vec<_>>());
        std::thread::scope(|scope| dying.into_iter().for_each(|host| _ = scope.spawn(|| host.crash())));
        self.kills.extend(names.into_iter().map(|name| (name, begun - LAG..Instant::now())));
        self.settle();
    }

    /// Replaces the oldest host by the result of `change`.
    pub fn replace(&mut self, change: impl FnOnce(Fpm) -> Fpm) {
        let host = self.take_oldest(1).remove(0);
        self.hosts.push(change(host));
        self.settle();
    }

    fn take_oldest(&mut self, count: usize) -> Vec<Fpm> {
        self.traffic.route_to(clients(&self.hosts[count..]));
        for host in clients(&self.hosts[..count]) {
            await_value("undelivered increments", 0.0, || host.metric("ephpm_kv_shares_pending"));
        }
        self.hosts.drain(..count).collect()
    }

    /// Waits until the hosts share all slots, gives them traffic, and checks the keys.
    fn settle(&mut self) {
        let (clients, size) = (clients(&self.hosts), self.hosts.len());
        await_owners(&clients);
        self.traffic.route_to(clients.clone());
        self.traffic.await_round();
        self.check_values(&clients[size - 1]);
        self.write_values(&clients[size - 1]);
        let lost = metric_sum(&clients, "ephpm_kv_lost_total");
        println!("{:.0?}: {size} hosts, ephpm_kv_lost_total {lost}", self.begun.elapsed());
        assert!(lost == 0.0 || !self.kills.is_empty(), "orderly stops lose nothing, and leave no slot unwitnessed");
    }

    /// Writes small and large values, and deletes half of those that the hosts of the stage before have written.
    fn write_values(&mut self, host: &Client) {
        let (before, stage) = (self.stage, self.stage + 1);
        host.eval(&format!(
            "array_map(fn($n) => [ephpm_kv_del(\"deleted:{before}:$n\"),
                ephpm_kv_set(\"deleted:{stage}:$n\", $value = str_repeat('v', $n % 2 ? 50 : 2000)),
                ephpm_kv_set(\"kept:{stage}:$n\", $value)], range(1, 40))"
        ));
        self.stage = stage;
        self.traffic.await_round();
    }

    fn check_values(&self, host: &Client) {
        let those = |condition: String| format!("array_values(array_filter(range(1, 40), fn($n) => {condition}))");
        // Without zones, a kill can take all copies of a large value.
        let must_stay = if self.kills.is_empty() { "true" } else { "$n % 2" };
        for stage in 1..self.stage {
            let back = host.eval(&those(format!("ephpm_kv_exists(\"deleted:{stage}:$n\")")));
            assert_eq!(back, "[]", "deleted keys of stage {stage} are back on {}", host.name);
            becomes(host, &those(format!("{must_stay} && !ephpm_kv_get(\"kept:{stage}:$n\")")), "[]");
        }
    }

    /// See [`locality::remote_calls`].
    pub fn remote_calls(&self, index: usize) -> [u64; 3] {
        let mut others = clients(&self.hosts);
        let host = others.remove(index);
        self.traffic.route_to(others);
        let calls = locality::remote_calls(&host);
        self.traffic.route_to(clients(&self.hosts));
        calls
    }

    /// Waits until small reads, `allowance` and bans are local on every host.
    pub fn await_local_calls(&self) {
        for (index, host) in self.hosts.iter().enumerate() {
            await_value(&format!("remote calls of {}", host.plan.name), [0; 3], || self.remote_calls(index));
        }
    }

    /// Ends the traffic, and checks that every page was counted once, except for the last ones at a killed owner.
    pub fn finish(mut self) {
        let (visitors, clients) = (self.traffic.finish(), clients(&self.hosts));
        let is_at_risk = |page: &&Page| {
            self.kills.get(&page.owner).is_some_and(|kill| page.ended >= kill.start && page.begun <= kill.end)
        };
        let keys: Vec<String> = visitors.iter().map(|visitor| visitor.key.clone()).collect();
        let counts = poll("all hosts have the exact counts", LIMIT, || {
            let counts = clients[0].counts(&keys);
            for (visitor, count) in visitors.iter().zip(&counts) {
                let (sent, at_risk) = (visitor.pages.len(), visitor.pages.iter().filter(is_at_risk).count());
                if !(sent - at_risk..=sent).contains(&(*count as usize)) {
                    return Err(format!("{} is {count} after {sent} pages, {at_risk} of them at a kill", visitor.key));
                }
            }
            let other = clients.iter().find(|host| host.counts(&keys) != counts);
            other.map_or(Ok(counts), |host| Err(format!("{} has other counts", host.name)))
        });
        clients.iter().for_each(|host| self.check_values(host));
        let pages = || visitors.iter().flat_map(|visitor| &visitor.pages);
        let (sent, visits) = (pages().count(), visitors.iter().map(|visitor| visitor.visits).sum::<usize>());
        println!(
            "{sent} pages, {} degraded, {} at a kill; the counters have {}, and the sessions {visits}",
            pages().filter(|page| page.is_degraded).count(),
            pages().filter(is_at_risk).count(),
            counts.iter().sum::<i64>(),
        );
        assert_eq!(visits, sent, "each request sees the session of the one before");
    }
}
