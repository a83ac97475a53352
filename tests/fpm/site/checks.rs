//! Compares the pages of one event with what the site has kept.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use super::pods::Death;
use super::traffic::{Answer, PAGE_COUNTERS, Page, Session, counter_key};
use super::violations::Violations;

/// The pages of one event.
pub struct Served {
    pub pages: Vec<Page>,
    pub death: Option<Death>,
}

impl Served {
    /// The answers of the pages that have one.
    pub fn answers(&self) -> impl Iterator<Item = &Answer> {
        self.pages.iter().filter_map(|page| page.answer.as_ref().ok())
    }

    /// Whether `pod` was killed during this page, or before it could pass the page's writes on.
    fn died_after(&self, pod: &str, page: &Page) -> bool {
        let Some(death) = self.death.as_ref().filter(|death| death.pod == pod) else { return false };
        page.time.end >= death.last_writes.start && page.time.start <= death.last_writes.end
    }

    /// The degraded pages whose counter the killed pod owned. Only their increments may stay unresolved.
    pub fn unanswered_by_dead_pod(&self) -> i64 {
        let Some(death) = &self.death else { return 0 };
        self.answers().filter(|answer| answer.is_degraded() && answer.counter_owner == death.pod).count() as i64
    }

    /// Each page has an answer and a count, unless its pod was killed.
    pub fn check_answers(&self, violations: &mut Violations) {
        let killed = self.death.as_ref().map(|death| &death.pod);
        let failed = self.pages.iter().filter(|page| page.answer.is_err());
        violations.add_all("failed pages", failed.filter(|page| Some(&page.pod) != killed));
        violations.add_all("refused increments", self.answers().filter(|answer| answer.count.is_none()));
        if killed.is_none() {
            violations.add_all("counts given twice without a flag", self.repeats(|answer| !answer.is_degraded()));
        }
    }

    /// The pages show nothing of the event.
    pub fn check_unnoticed(&self, violations: &mut Violations) {
        violations.add_all("degraded pages", self.answers().filter(|answer| answer.is_degraded()));
        violations.add_all("refused locks", self.answers().filter(|answer| !answer.got_lock));
        violations.add_all("pages with warnings", self.answers().filter(|answer| !answer.warnings.is_empty()));
        violations.add_all("counts given twice", self.repeats(|_| true));
    }

    fn repeats(&self, among: fn(&Answer) -> bool) -> impl Iterator<Item = &Page> {
        let mut seen = BTreeSet::new();
        self.pages.iter().filter(move |page| {
            let answer = page.answer.as_ref().ok().filter(|answer| among(answer));
            answer.and_then(|answer| answer.count).is_some_and(|count| !seen.insert((page.counter, count)))
        })
    }

    /// Each page sees its visitor's previous one. `stored` has the visits that each session may hold.
    pub fn check_sessions(&self, stored: &mut [RangeInclusive<u64>], violations: &mut Violations) {
        let mut faults: BTreeMap<&str, Vec<_>> = BTreeMap::new();
        for page in &self.pages {
            let expected = stored[page.visitor].clone();
            let mut report = |what| faults.entry(what).or_default().push((expected.clone(), page));
            let Ok(answer) = &page.answer else {
                stored[page.visitor] = *expected.start()..=expected.end() + 1;
                continue;
            };
            match answer.session {
                Session::LoggedOut => report("pages of logged-out visitors"),
                Session::Refused => report("refused sessions"),
                Session::Visits(visits) => {
                    if !expected.contains(&(visits - 1)) {
                        report("lost session writes");
                    }
                    let is_at_risk = self.died_after(&page.pod, page) || self.died_after(&answer.session_owner, page);
                    let least = if is_at_risk { *expected.start() } else { visits };
                    stored[page.visitor] = least..=visits;
                }
            }
        }
        faults.into_iter().for_each(|(what, pages)| violations.add_all(what, pages));
    }

    /// Each counter has gained its pages. After a death, it may lack the dead pod's last writes, and the increments
    /// that the others have `reported` as lost or unresolved. Returns how many increments are missing.
    pub fn check_gains(&self, gains: &[i64], reported: i64, violations: &mut Violations) -> i64 {
        let mut counted = [0; PAGE_COUNTERS];
        let mut at_risk = [0; PAGE_COUNTERS];
        let mut unknown = [0; PAGE_COUNTERS];
        for page in &self.pages {
            match &page.answer {
                Err(_) => unknown[page.counter] += 1,
                Ok(Answer { count: None, .. }) => {}
                Ok(answer) => {
                    let keeper = if answer.is_degraded() { &page.pod } else { &answer.counter_owner };
                    counted[page.counter] += 1;
                    at_risk[page.counter] += i64::from(self.died_after(keeper, page));
                }
            }
        }
        let mut missing = 0;
        let mut unexplained = 0;
        for (counter, gain) in gains.iter().enumerate() {
            if *gain > counted[counter] + unknown[counter] {
                violations.add(&format!("{} gained {gain} from {} pages", counter_key(counter), counted[counter]));
            }
            missing += (counted[counter] - gain).max(0);
            unexplained += (counted[counter] - at_risk[counter] - gain).max(0);
        }
        if unexplained > reported {
            violations
                .add(&format!("{unexplained} increments are lost, {reported} reported: {gains:?} of {counted:?}"));
        }
        if self.death.is_none() && reported > 0 {
            violations.add(&format!("the lost and unresolved amounts rose by {reported} without a death"));
        }
        missing
    }
}
