//! Counters without a TTL that take a sixth of the memory at the full size, and that each of their owners counts.

use support::fpm::client::Client;
use support::size;

use super::violations::Violations;
use super::{eventually, job, numbers};

const COUNTERS: usize = 25_000;
/// A timing increments so many counters at their owners.
const TIMED_LOCAL: usize = 600;
/// And so many on each other pod.
const TIMED_REMOTE: usize = 45;
/// Counters that were created in a row are neighbours in memory, but only on the first pods. That makes them faster.
const TIMED_STEP: usize = COUNTERS / TIMED_LOCAL;

/// The total that each counter must have.
pub struct Articles(Vec<u32>);

impl Articles {
    /// Creates the counters.
    pub fn create(pods: &[Client], violations: &mut Violations) -> Self {
        let mut articles = Self(vec![0; COUNTERS / size(10, 1)]);
        articles.count(pods, violations);
        articles.check(pods, violations);
        articles
    }

    /// Adds 1 to each counter, at its owner.
    pub fn count(&mut self, pods: &[Client], violations: &mut Violations) {
        for pod in pods {
            let marks = pod.body(job("count_own").arg("counters", self.0.len()));
            assert!(marks.contains(['+', '!']), "{} owns no article", pod.host);
            marks.match_indices('+').for_each(|(article, _)| self.0[article] += 1);
            violations.add_all("refused counts of articles", marks.match_indices('!').map(|(article, _)| article));
        }
    }

    /// Every pod comes to have every total. No death after that may lose an increment.
    pub fn check(&mut self, pods: &[Client], violations: &mut Violations) {
        for pod in pods {
            let read = || numbers::<u32>(pod, job("totals").arg("counters", self.0.len()));
            let found = eventually(read, |found| *found == self.0);
            let wrong = (0..found.len()).filter(|article| found[*article] != self.0[*article]);
            let describe = |article: usize| format!("article:{article} is {}, not {}", found[article], self.0[article]);
            violations.add_all(&format!("wrong totals on {}", pod.host), wrong.map(describe));
            // Otherwise each later check would wait for the same loss, and report it again.
            self.0 = found;
        }
    }

    /// The nanoseconds of a local and of a remote increment: the mean of the pods' medians.
    pub fn time(&mut self, pods: &[Client]) -> [f64; 2] {
        self.0.iter_mut().step_by(TIMED_STEP).take(TIMED_LOCAL).for_each(|total| *total += 2);
        self.0
            .iter_mut()
            .step_by(TIMED_STEP)
            .take(TIMED_REMOTE)
            .for_each(|total| *total += 2 * (pods.len() as u32 - 1));
        [("local", TIMED_LOCAL), ("remote", TIMED_REMOTE)].map(|(path, counters)| {
            let timing = job("time").arg("path", path).arg("counters", counters).arg("step", TIMED_STEP);
            let medians = pods.iter().flat_map(|pod| numbers::<f64>(pod, timing.clone()));
            medians.sum::<f64>() / pods.len() as f64
        })
    }
}
