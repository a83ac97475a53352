//! A year of deploys, deaths and peaks in full memory leaves a cluster as it was (`make soak`).

use std::time::{Duration, Instant};

use support::fpm::need_own_namespaces;
use support::{number, seed, size};

use super::articles::Articles;
use super::figures::{counter_bytes, gossip_rate, increment_ratios, median, node_kib};
use super::traffic::Traffic;
use super::{Site, eventually};

/// So many replacements have one peak and one kill.
const ROUND: usize = 10;
/// So many replacements have one row of figures, and one of them happens during a peak.
const SEASON: usize = 50;
const PEAK_TIME: Duration = Duration::from_secs(3);
/// The part of its start by which a figure may change.
const TOLERANCE: f64 = 0.2;
/// Gossip knows a stopped pod for so long. Until then its size shows the pace of the deploys.
const DEPARTURE: Duration = Duration::from_secs(11);

const HEADINGS: &str = " pods  seconds    pages  degraded  by deaths  lost  counter B  node KiB  gossip B/s  \
                        snapshot KiB  local incr  remote incr";

/// The figures at the end of a round.
struct Row {
    node_kib: f64,
    gossip_rate: f64,
    snapshot_kib: f64,
    local_ratio: f64,
    remote_ratio: f64,
}

struct Year {
    site: Site,
    articles: Articles,
    start: Instant,
    replaced: usize,
    /// Before the first replacement.
    first_counter_bytes: f64,
    /// After each replacement.
    node_kib: Vec<f64>,
    /// Of each stopped pod.
    snapshot_kib: Vec<f64>,
}

impl Year {
    fn begin() -> Self {
        let mut site = Site::open(seed());
        let pods = site.pods.clients();
        let articles = Articles::create(&pods, &mut site.violations);
        Self {
            site,
            articles,
            start: Instant::now(),
            replaced: 0,
            first_counter_bytes: counter_bytes(&pods),
            node_kib: Vec::new(),
            snapshot_kib: Vec::new(),
        }
    }

    /// Replaces pods until `goal` have gone.
    fn replace_up_to(&mut self, goal: usize) {
        for pod in self.replaced + 1..=goal {
            self.site.pods.fill_memory();
            if pod % ROUND == 4 {
                self.site.violations.event = format!("the peak before the stop of pod {pod}");
                self.site.peak(PEAK_TIME / size(3, 1));
            }
            if pod % ROUND == 2 {
                self.site.violations.event = format!("the kill of pod {pod}");
                self.kill_and_replace();
            } else if pod % SEASON == 7 {
                self.site.violations.event = format!("the stop of pod {pod} in a peak");
                self.replace_in_order(Traffic::Peak);
            } else {
                self.site.violations.event = format!("the stop of pod {pod}");
                self.replace_in_order(Traffic::Calm);
            }
            let pods = self.site.pods.clients();
            self.articles.count(&pods, &mut self.site.violations);
            self.articles.check(&pods, &mut self.site.violations);
            self.node_kib.push(node_kib(&pods));
        }
        self.replaced = goal;
    }

    fn replace_in_order(&mut self, traffic: Traffic) {
        self.site.serve(traffic, |pods, _| {
            pods.add(1);
            self.snapshot_kib.push(pods.stop_oldest() as f64 / 1024.0);
            None
        });
    }

    fn kill_and_replace(&mut self) {
        self.site.serve(Traffic::Calm, |pods, progress| {
            progress.wait_for(50);
            let death = pods.kill_oldest();
            pods.add(1);
            progress.wait_for(20);
            Some(death)
        });
    }

    /// Measures the cluster at rest, and prints the row.
    fn measure(&mut self) -> Row {
        let rest = Instant::now();
        let pods = self.site.pods.clients();
        let [local_ratio, remote_ratio] = increment_ratios(&pods, &mut self.articles, &mut self.site.violations);
        std::thread::sleep(DEPARTURE.saturating_sub(rest.elapsed()));
        let gossip_rate = gossip_rate();
        let of_last_round = |samples: &[f64]| median(samples.iter().rev().take(ROUND).copied());
        let node_kib = of_last_round(&self.node_kib);
        let snapshot_kib = of_last_round(&self.snapshot_kib);
        let tally = &self.site.tally;
        println!(
            "{:>5}  {:>7}  {:>7}  {:>8}  {:>9}  {:>4}  {:>9.0}  {node_kib:>8.0}  {gossip_rate:>10.0}  \
             {snapshot_kib:>12.0}  {local_ratio:>10.2}  {remote_ratio:>11.2}",
            self.replaced,
            self.start.elapsed().as_secs(),
            tally.pages,
            tally.degraded_otherwise + tally.degraded_by_deaths,
            tally.degraded_by_deaths,
            tally.lost_increments,
            counter_bytes(&pods),
        );
        Row { node_kib, gossip_rate, snapshot_kib, local_ratio, remote_ratio }
    }

    fn check_growth(&mut self, what: &str, first: f64, last: f64) {
        self.site.violations.event = "the end".into();
        if has_grown(first, last) {
            self.site.violations.add(&format!("{what} grew from {first:.2} to {last:.2}"));
        }
    }

    fn end(mut self) {
        let pods = self.site.pods.clients();
        let first = self.first_counter_bytes;
        // The shares of the last takeover may not be folded yet.
        let last = eventually(|| counter_bytes(&pods), |bytes| !has_grown(first, *bytes));
        println!("a counter had {first:.0} bytes, and has {last:.0} after {} pods", self.replaced);
        self.check_growth("the bytes of a counter", first, last);
        self.articles.check(&pods, &mut self.site.violations);
        self.site.close();
    }
}

fn has_grown(first: f64, last: f64) -> bool {
    last > first * (1.0 + TOLERANCE)
}

#[test]
fn two_deploys_with_a_kill_and_a_peak_keep_totals_sessions_and_the_size_of_counters() {
    let mut year = Year::begin();
    year.replace_up_to(size(4, 6));
    year.end();
}

#[test]
#[ignore = "a quarter of an hour; make soak"]
fn a_year_of_deploys_leaves_the_cluster_as_it_was_in_namespaces() {
    need_own_namespaces();
    // The soak always has the full size and the default timeouts.
    for name in ["EPHPM_KV_TEST_FULL", "EPHPM_KV_TEST_TIMES"] {
        // SAFETY: the test has a process of its own, and has started no thread.
        unsafe { std::env::set_var(name, "1") };
    }
    // Rows are comparable only at the same point of a round.
    let pods = (number("EPHPM_KV_SOAK_PODS", 300) as usize).next_multiple_of(ROUND);
    assert!(pods > ROUND, "EPHPM_KV_SOAK_PODS must be above {ROUND}");
    let mut year = Year::begin();
    println!("{HEADINGS}");
    // The founders have pulled no keys and written no snapshot, so the first round is the start.
    year.replace_up_to(ROUND);
    let first = year.measure();
    for goal in (SEASON..pods).step_by(SEASON) {
        year.replace_up_to(goal);
        year.measure();
    }
    year.replace_up_to(pods);
    let last = year.measure();
    year.check_growth("the KiB of a node", first.node_kib, last.node_kib);
    year.check_growth("gossip's bytes a second", first.gossip_rate, last.gossip_rate);
    year.check_growth("the KiB of a snapshot", first.snapshot_kib, last.snapshot_kib);
    // The reference is a cluster at its start.
    year.check_growth("the relative time of a local increment", 1.0, last.local_ratio);
    year.check_growth("the relative time of a remote increment", 1.0, last.remote_ratio);
    // A leak in a full segment displaces cached values.
    if last.snapshot_kib < first.snapshot_kib * (1.0 - TOLERANCE) {
        let shrunk = format!("a snapshot shrank from {:.0} to {:.0} KiB", first.snapshot_kib, last.snapshot_kib);
        year.site.violations.add(&shrunk);
    }
    year.end();
}
