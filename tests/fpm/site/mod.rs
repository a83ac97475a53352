//! A site with logged-in visitors on three pods. It is checked after each event.

mod articles;
mod checks;
mod figures;
mod peak;
mod pods;
mod traffic;
mod violations;
mod year;

use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use checks::Served;
use pods::{Death, PODS, Pods, Reports};
use support::fpm::client::{Client, Request};
use support::fpm::random::Random;
use support::fpm::settled_despite;
use support::{PATIENCE, size};
use traffic::{PAGE_COUNTERS, Progress, Traffic, counter_key};
use violations::Violations;

fn visitors() -> usize {
    size(72, 300)
}

/// Sums over all events.
#[derive(Default)]
struct Tally {
    pages: usize,
    allowed: usize,
    degraded_by_deaths: usize,
    degraded_otherwise: usize,
    lost_increments: i64,
}

struct Site {
    pods: Pods,
    violations: Violations,
    tally: Tally,
    random: Random,
    /// The session id of each visitor.
    sessions: Vec<String>,
    /// The visits that each session may hold.
    visits: Vec<RangeInclusive<u64>>,
    /// The pages' counters after the last event.
    totals: Vec<i64>,
    /// The pods' reports after the last event.
    reports: Reports,
}

impl Site {
    /// Starts the pods, and logs the visitors in.
    fn open(seed: u64) -> Self {
        let mut pods = Pods::default();
        pods.add(PODS);
        let sessions = pods.clients().iter().cycle().take(visitors()).map(|pod| pod.body(job("log_in"))).collect();
        let mut site = Self {
            pods,
            violations: Violations::default(),
            tally: Tally::default(),
            random: Random::new(seed, 0),
            sessions,
            visits: vec![0..=0; visitors()],
            totals: vec![0; PAGE_COUNTERS],
            reports: Reports::default(),
        };
        site.violations.event = "the start".into();
        // Full memory evicts a session that was opened only once.
        site.serve_every_visitor();
        site
    }

    /// Serves pages during an event, and checks them.
    fn serve(&mut self, traffic: Traffic, event: impl FnOnce(&mut Pods, &Progress) -> Option<Death> + Send) -> Served {
        let balancer = self.pods.balancer.clone();
        // The other visitors stay away until the end, so no write repairs the copies of their sessions.
        let sessions = &self.sessions[..visitors() * 2 / 3];
        let seed = self.random.below(u64::MAX);
        let (pages, death) = traffic.during(&balancer, sessions, seed, |progress| event(&mut self.pods, progress));
        let served = Served { pages, death };
        self.check(&served);
        served
    }

    /// Keeps the processors busy for this time. No page may notice that.
    fn peak(&mut self, time: Duration) {
        let served = self.serve(Traffic::Peak, |_, progress| {
            let start = Instant::now();
            // A slow machine must serve each worker some pages, too.
            progress.wait_for(150);
            std::thread::sleep(time.saturating_sub(start.elapsed()));
            None
        });
        served.check_unnoticed(&mut self.violations);
    }

    fn serve_every_visitor(&mut self) {
        let pods = self.pods.clients();
        let visit = |visitor| Traffic::Calm.visit(self.random.pick(&pods), &self.sessions, visitor, &mut self.random);
        let pages = (0..visitors()).map(visit).collect();
        self.check(&Served { pages, death: None });
    }

    fn check(&mut self, served: &Served) {
        served.check_answers(&mut self.violations);
        served.check_sessions(&mut self.visits, &mut self.violations);

        let keys: Vec<String> = (0..PAGE_COUNTERS).map(counter_key).collect();
        let most_unresolved = self.reports.unresolved + served.unanswered_by_dead_pod();
        let totals = settled_despite(&self.pods.clients(), &keys, most_unresolved);
        let gains: Vec<i64> = totals.iter().zip(&self.totals).map(|(now, before)| now - before).collect();
        let reports = self.pods.reports();
        let reported = reports.missing() - self.reports.missing();
        self.tally.lost_increments += served.check_gains(&gains, reported, &mut self.violations);
        self.totals = totals;
        if reports.ejections > self.reports.ejections {
            self.violations.add("a pod was ejected");
            self.pods.settle();
        }
        self.reports = reports;

        self.tally.pages += served.pages.len();
        self.tally.allowed += served.answers().filter(|answer| answer.is_allowed).count();
        let degraded = served.answers().filter(|answer| answer.is_degraded()).count();
        match served.death {
            Some(_) => self.tally.degraded_by_deaths += degraded,
            None => self.tally.degraded_otherwise += degraded,
        }
    }

    /// Checks every session once more, and fails the test if there was any violation.
    fn close(mut self) {
        self.violations.event = "the end".into();
        self.serve_every_visitor();
        // In a panic, the pods' logs would bury the list.
        drop(self.pods);
        self.violations.assert_none();
    }
}

fn job(name: &str) -> Request {
    Request::new("site_jobs.php").arg("do", name)
}

/// The numbers that a job prints.
fn numbers<T: std::str::FromStr<Err: std::fmt::Debug>>(pod: &Client, job: Request) -> Vec<T> {
    pod.body(job).split_ascii_whitespace().map(|number| number.parse().expect(number)).collect()
}

/// Reads until the value is good or [`PATIENCE`] has passed. Returns the last value.
fn eventually<T>(read: impl Fn() -> T, is_good: impl Fn(&T) -> bool) -> T {
    let start = Instant::now();
    loop {
        let value = read();
        if is_good(&value) || start.elapsed() > PATIENCE {
            return value;
        }
        std::thread::sleep(Duration::from_millis(100));
    }
}
