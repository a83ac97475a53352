//! Combines a pool's limits with those of a location, and gives each its key for one client.

use std::cmp::Reverse;

use kv_store::ratelimit::{Policy, Rule};

use super::RequestLimit;
use super::blocks::BANNED;
use super::location::Location;
use super::rate::{Rate, Window};
use super::settings::{RequestLimitSettings, Statuses};

/// All limits of one request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// The rules that count requests. The longest window is first, because its refusal has the longest wait.
    pub rules: Vec<RequestLimit>,
    /// The answers that they count.
    pub count_status: Statuses,
    /// The budget of worker time. A hit is a millisecond.
    pub worker_time: Option<RequestLimit>,
    /// The limit of requests in flight.
    pub concurrency: Option<Concurrency>,
    /// What happens to a client that goes on over its limit.
    pub ban: Option<Ban>,
}

/// A client's semaphore.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Concurrency {
    /// Its key.
    pub key: Vec<u8>,
    /// The key that counts requests in flight while the semaphore has no owner.
    pub degraded_key: Vec<u8>,
    /// Its size.
    pub places: u32,
}

/// A client's automatic bans.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ban {
    /// So many refusals begin a ban.
    pub after: Rate,
    /// The length of the first ban, the second and so on. Not empty.
    pub lengths_ms: Vec<u64>,
    /// The end of all its keys.
    scope: Vec<u8>,
}

impl Ban {
    /// The key that exists during a ban.
    pub fn key(&self) -> Vec<u8> {
        [BANNED, &self.scope].concat()
    }

    /// The key that counts refusals.
    pub fn refusals_key(&self) -> Vec<u8> {
        [b"request:refusals", &self.scope[..]].concat()
    }

    /// The key that counts bans.
    pub fn level_key(&self) -> Vec<u8> {
        [b"request:bans", &self.scope[..]].concat()
    }
}

fn key(limit: &str, name: Option<&str>, identity: &[u8]) -> Vec<u8> {
    let blank = if name.is_some() { &b" "[..] } else { b"" };
    [b"request:", limit.as_bytes(), blank, name.unwrap_or("").as_bytes(), b":", identity].concat()
}

impl RequestLimitSettings {
    /// Whether a request at `location` has any limit.
    ///
    /// Error: an entry that its limits depend on is unclear. The caller must not refuse the request then, because the
    /// entry's default may make all visitors one client, or enforce a limit that was only to be observed.
    pub fn limits(&self, location: &Location) -> Result<bool, &str> {
        let is_limit = |entry| matches!(entry, "limit" | "rules" | "concurrency" | "worker_time");
        let has_limit = self.limit != 0
            || !(self.rules.is_empty() && location.rules.is_empty())
            || location.concurrency.unwrap_or(self.concurrency) != 0
            || location.worker_time.unwrap_or(self.worker_time).is_some()
            || self.faults_at(location).any(|(entry, _)| is_limit(entry));
        if has_limit && !location.is_off { self.check(location).map(|()| true) } else { Ok(false) }
    }

    /// Error: the fault of an entry that `location` does not replace.
    pub fn check(&self, location: &Location) -> Result<(), &str> {
        self.faults_at(location).next().map_or(Ok(()), |(_, fault)| Err(fault))
    }

    fn faults_at<'a>(&'a self, location: &Location) -> impl Iterator<Item = (&'a str, &'a str)> {
        let faults = self.faults.iter().map(|(name, fault)| (name.trim_start_matches("ephpm_ratelimit."), &**fault));
        faults.filter(|(entry, _)| !location.replaces(entry))
    }

    /// The limits of the client with this [identity](Self::identity). `unix_ms` reads the wall clock.
    pub fn plan(&self, location: &Location, identity: &[u8], unix_ms: fn() -> u64) -> Plan {
        // A limit that the location takes from the pool also shares the pool's count.
        let name_if = |is_own: bool| location.name.as_deref().filter(|_| is_own);
        let limit = |mut written: String, mark: &str, rate: Rate, policy, name: Option<&str>| {
            let (mut rule, period) =
                (Rule { limit: rate.amount, window_ms: rate.window.longest_ms(), policy }, rate.window.period(unix_ms));
            let mut date = String::new();
            if let Some(period) = &period {
                (rule.window_ms, rule.policy, date) = (period.length_ms, Policy::Fixed, format!(" {}", period.date));
            } else if rule.plain().policy != Policy::Fixed {
                written = format!("{written} {}", rule.policy.name());
            }
            let key = key(&[&written, &date, mark].concat(), name, identity);
            RequestLimit { name: name.map_or(written, str::to_owned), rule, key, left_ms: period.map(|it| it.left_ms) }
        };
        let count_status = location.count_status.as_ref().unwrap_or(&self.count_status).clone();
        let rules = self.rates(location).into_iter().map(|rate| {
            let name = name_if(!location.rules.is_empty() || location.count_status.is_some());
            let policy = location.policy.unwrap_or(self.policy);
            limit(format!("{}/{}", rate.amount, rate.window), &count_status.in_key(), rate, policy, name)
        });
        let worker_time = location.worker_time.unwrap_or(self.worker_time).map(|rate| {
            let written = format!("worker_time={}/{}", Window::Ms(rate.amount), rate.window);
            limit(written, "", rate, Policy::Fixed, name_if(location.worker_time.is_some()))
        });
        let places = location.concurrency.unwrap_or(self.concurrency);
        let concurrency = (places != 0).then(|| {
            let key = |what| key(&format!("{what}={places}"), name_if(location.concurrency.is_some()), identity);
            Concurrency { key: key("concurrency"), degraded_key: key("in_flight"), places }
        });
        Plan { rules: rules.collect(), count_status, worker_time, concurrency, ban: self.ban(location, identity) }
    }

    fn rates(&self, location: &Location) -> Vec<Rate> {
        let mut rates = location.rules.clone();
        if rates.is_empty() {
            rates.extend((self.limit != 0).then_some(Rate { amount: self.limit, window: self.window }));
            rates.extend(&self.rules);
        }
        rates.sort_by_key(|it| (Reverse(it.window.longest_ms()), it.amount, matches!(it.window, Window::Ms(_))));
        // A repeated rule would count each request twice.
        rates.dedup();
        rates
    }

    fn ban(&self, location: &Location, identity: &[u8]) -> Option<Ban> {
        let lengths_ms = Some(location.ban.as_ref().unwrap_or(&self.ban)).filter(|it| !it.is_empty())?.clone();
        let after = location.ban_after.unwrap_or(self.ban_after);
        let lengths: Vec<String> = lengths_ms.iter().map(|ms| Window::Ms(*ms).to_string()).collect();
        // A pool that only observes must not ban a client from the other pools.
        let mode = if self.enforce { "" } else { " observed" };
        let name = location.name.as_ref().filter(|_| location.ban.is_some() || location.ban_after.is_some());
        let name = name.map_or(String::new(), |name| format!(" {name}"));
        let scope = format!(" {} after {}/{}{mode}{name}:", lengths.join(","), after.amount, after.window);
        Some(Ban { after, lengths_ms, scope: [scope.as_bytes(), identity].concat() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::settings;

    fn keys(entries: &[(&str, &str)], location: &str) -> Vec<String> {
        let plan = settings(entries).plan(&Location::parse(location).expect(location), b"c", || 0);
        let limits = plan.rules.into_iter().chain(plan.worker_time).map(|limit| limit.key);
        let keys = limits.chain(plan.concurrency.map(|it| it.key)).chain(plan.ban.map(|it| it.key()));
        keys.map(|key| String::from_utf8_lossy(&key["request:".len()..]).into()).collect()
    }

    #[test]
    fn a_location_shares_the_limits_that_it_does_not_name() {
        let pool = [("limit", "9"), ("rules", "9/60 50/day"), ("policy", "gcra"), ("concurrency", "4"), ("ban", "5")];
        assert_eq!(
            keys(&pool, "5/1 fixed count_status=403,401 name=a"),
            ["5/1 status=401,403 a:c", "concurrency=4:c", "banned 5 after 10/60:c"]
        );
        assert_eq!(
            keys(&pool, "concurrency=1 worker_time=0.5/month ban=off name=a"),
            ["50/day 1970-01-01:c", "9/60 gcra:c", "worker_time=0.5/month 1970-01 a:c", "concurrency=1 a:c"]
        );
    }

    #[test]
    fn an_observed_ban_is_apart_from_an_enforced_one() {
        assert_ne!(keys(&[("mode", "observe")], "ban=5"), keys(&[], "ban=5"));
    }
}
