//! Visitors request `site_page.php`, each one page at a time.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use support::fpm::client::{Client, Request};
use support::fpm::fcgi::Reply;
use support::fpm::random::Random;
use support::{PATIENCE, now_ns, poll, size};

use super::pods::{Balancer, PODS, WORKERS};

/// Each page adds 1 to one of so many counters.
pub const PAGE_COUNTERS: usize = 20;

/// A page of a peak computes up to so many hashes, in about 20 ms on average, at the full size.
const PEAK_HASHES: u64 = 300_000;
const CALM_PAUSE: Duration = Duration::from_millis(30);

/// The hits that the pages' common limit allows in a day.
pub fn limit() -> usize {
    super::visitors() + 100
}

/// How busy the site is.
#[derive(Clone, Copy)]
pub enum Traffic {
    /// About 100 light pages a second, at the full size.
    Calm,
    /// As many computing pages at a time as there are workers.
    Peak,
}

/// What a page found in its session.
#[derive(Clone, Copy, Debug)]
pub enum Session {
    /// The visitor's pages, with this one.
    Visits(u64),
    LoggedOut,
    Refused,
}

/// The output of a page.
#[derive(Debug)]
pub struct Answer {
    pub session: Session,
    pub session_owner: String,
    /// `None` if the increment was refused.
    pub count: Option<i64>,
    pub counter_owner: String,
    /// The degraded calls, with their times and reasons.
    pub degraded: String,
    pub got_lock: bool,
    pub is_allowed: bool,
    pub warnings: String,
}

impl Answer {
    pub fn is_degraded(&self) -> bool {
        !self.degraded.is_empty()
    }
}

/// One request.
#[derive(Debug)]
pub struct Page {
    pub visitor: usize,
    pub counter: usize,
    pub pod: String,
    /// By [`now_ns`].
    pub time: std::ops::Range<u64>,
    pub answer: Result<Answer, String>,
}

/// The number of pages so far.
#[derive(Default)]
pub struct Progress(AtomicU64);

impl Progress {
    /// Waits for so many further pages.
    pub fn wait_for(&self, pages: u64) {
        let goal = self.0.load(Ordering::Relaxed) + pages;
        poll("the site serves pages", PATIENCE, || match self.0.load(Ordering::Relaxed) {
            served if served >= goal => Ok(()),
            served => Err(format!("{served} of {goal}")),
        });
    }
}

/// The key of one of the [`PAGE_COUNTERS`].
pub fn counter_key(counter: usize) -> String {
    format!("views:{counter}")
}

impl Traffic {
    /// Requests pages until `event` ends. The pages of one visitor are returned in their order.
    pub fn during<T: Send>(
        self,
        balancer: &Balancer,
        sessions: &[String],
        seed: u64,
        event: impl FnOnce(&Progress) -> T + Send,
    ) -> (Vec<Page>, T) {
        let browsers = match self {
            Self::Calm => PODS,
            Self::Peak => PODS * WORKERS,
        };
        let progress = Progress::default();
        std::thread::scope(|scope| {
            let event = scope.spawn(|| event(&progress));
            let browse = &|browser: usize| {
                let mut random = Random::new(seed, browser as u64);
                let visitors: Vec<usize> = (browser..sessions.len()).step_by(browsers).collect();
                let mut pages = Vec::new();
                while !event.is_finished() {
                    let visitor = *random.pick(&visitors);
                    pages.push(self.visit(&balancer.pick(&mut random), sessions, visitor, &mut random));
                    progress.0.fetch_add(1, Ordering::Relaxed);
                    if let Self::Calm = self {
                        std::thread::sleep(CALM_PAUSE * size(5, 1));
                    }
                }
                pages
            };
            let pages = std::thread::scope(|scope| {
                let threads: Vec<_> = (0..browsers).map(|browser| scope.spawn(move || browse(browser))).collect();
                threads.into_iter().flat_map(|thread| thread.join().expect("a browser")).collect()
            });
            (pages, event.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
        })
    }

    /// Requests one page.
    pub fn visit(self, pod: &Client, sessions: &[String], visitor: usize, random: &mut Random) -> Page {
        let counter = random.below(PAGE_COUNTERS as u64) as usize;
        let hashes = match self {
            Self::Calm => 0,
            Self::Peak => random.below(PEAK_HASHES / size(5, 1)),
        };
        let request = Request::new("site_page.php")
            .arg("session", &sessions[visitor])
            .arg("counter", counter_key(counter))
            .arg("limit", limit())
            .arg("hashes", hashes);
        let start = now_ns();
        let answer = pod.send(request).map_err(|failure| format!("{failure:?}")).and_then(parse);
        Page { visitor, counter, pod: pod.host.clone(), time: start..now_ns(), answer }
    }
}

fn parse(reply: Reply) -> Result<Answer, String> {
    let fields: Vec<&str> = reply.body.split('|').collect();
    let [visits, session_owner, count, counter_owner, degraded, locked, allowed] = fields[..] else {
        return Err(format!("{reply:?}"));
    };
    Ok(Answer {
        session: match visits {
            "refused" => Session::Refused,
            "logged-out" => Session::LoggedOut,
            _ => Session::Visits(visits.parse().expect("a number of visits")),
        },
        session_owner: session_owner.to_owned(),
        count: count.parse().ok(),
        counter_owner: counter_owner.to_owned(),
        degraded: degraded.to_owned(),
        got_lock: locked == "1",
        is_allowed: allowed == "1",
        warnings: reply.errors.split("PHP message: ").filter(|line| !is_about_tombstones(line)).collect(),
    })
}

/// A full memory evicts tombstones, and the log then names the largest kind too.
fn is_about_tombstones(line: &str) -> bool {
    let Some(text) = line.strip_prefix("ephpm_kv: memory is full: ") else { return false };
    text.starts_with("the kind ") || text.starts_with("evicted ") && text.contains(" tombstones,")
}
