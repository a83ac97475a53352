//! The hosts that may return with increments which no other host has, and what folds leave alone for them. See
//! `docs/design/folding.md`.
//!
//! A mistake here can lose an absent host's amounts. It cannot count any twice.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use kv_net::cluster::membership::remember_ms;
use kv_store::config::testing_number;
use kv_store::record::{Restraint, Stamp, Term};
use kv_store::segment::annex::AbsenceWords;
use xxhash_rust::xxh3::xxh3_64;

/// The ages at which an absence gets less regard, as multiples of the ten minutes for which a node is remembered.
const TEN_MINUTES: u64 = 1;
const SIX_HOURS: u64 = 36;
const ONE_WEEK: u64 = 1_008;

/// So many absences outlast their week. The two sides of a failover still need their stamps when they meet.
const OLD_MAX: usize = 4;

/// Other nodes learn an age in so many steps for each ten minutes, because each step is news in gossip.
const AGE_STEPS: u64 = 10;

/// So many shares are folded whoever is absent, because an entry has a bound.
const CROWD: usize = 300;

/// So many detached shares are spared, beside one for each node of the view.
const SPARED: usize = 32;

/// So many shares are folded after a failover.
const MANY: usize = 64;

/// A takeover and a deploy leave fewer shares.
const SEVERAL: usize = 8;

fn seconds(age: u64) -> u64 {
    (age * testing_number("EPHPM_KV_TEST_ABSENCE_MS").unwrap_or_else(remember_ms)).div_ceil(1_000)
}

/// The greater one needs more regard.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Absence {
    /// This side has gone on without it, although it may have a quorum.
    is_rival: bool,
    /// In seconds of the monotonic clock, because stamps can jump. It stops at a week.
    age_s: Reverse<u64>,
    /// The second of the stamps at which it began.
    since_s: u64,
    /// This node itself has missed the host since the last call of [`Absences::end`].
    is_missed: bool,
    /// This side has all that the host has written up to this stamp. None: that is not known.
    synced: Stamp,
    /// This side has forgotten the host without a quorum, and owns only in higher terms since.
    floor: Term,
    /// The segment that the host had when the absence began; 0: unknown.
    origin: u64,
}

impl Absence {
    fn is_recent(&self) -> bool {
        self.age_s.0 < seconds(ONE_WEEK)
    }

    fn beginning(now: Stamp) -> Self {
        Self { since_s: now.wall_ms() / 1_000, is_missed: true, ..Self::default() }
    }
}

/// The absent hosts, by 31 bits of a hash of the node id.
#[derive(Default)]
pub struct Absences {
    hosts: BTreeMap<u64, Absence>,
    /// The second of the monotonic clock at which the ages hold.
    aged_at_s: Option<u64>,
    /// The last such second with a recent absence, or else this node's first.
    last_missed_s: Option<u64>,
}

fn id_of(node_id: &str) -> u64 {
    xxh3_64(node_id.as_bytes()) >> 33
}

impl Absences {
    /// The absences that these [words](Self::to_words) stand for.
    pub fn of_words(words: impl IntoIterator<Item = AbsenceWords>) -> Self {
        let mut absences = Self::default();
        absences.note_words(words);
        absences
    }

    /// The default if that host is not absent.
    fn absence_of(&self, node_id: &str) -> Absence {
        self.hosts.get(&id_of(node_id)).copied().unwrap_or_default()
    }

    fn note(&mut self, id: u64, absence: Absence) {
        let known = self.hosts.entry(id).or_insert(absence);
        known.is_rival |= absence.is_rival;
        known.is_missed |= absence.is_missed;
        if known.synced == Stamp::NONE {
            known.synced = absence.synced;
        }
        if known.floor == Term::NONE {
            known.floor = absence.floor;
        }
        if known.origin == 0 {
            known.origin = absence.origin;
        }
    }

    /// Lets the absences age up to this millisecond of the monotonic clock. Call it before notes.
    pub fn age(&mut self, now_ms: u64) {
        let now_s = now_ms / 1_000;
        let passed_s = self.aged_at_s.replace(now_s).map_or(0, |before_s| now_s - before_s);
        for absence in self.hosts.values_mut() {
            absence.age_s.0 = absence.age_s.0.saturating_add(passed_s).min(seconds(ONE_WEEK));
        }
    }

    /// Notes a member that is missing.
    pub fn note_member(&mut self, node_id: &str, now: Stamp) {
        self.note(id_of(node_id), Absence::beginning(now));
    }

    /// Notes a client that is missing. It has only detached shares, so it gets the least regard at once.
    pub fn note_client(&mut self, node_id: &str, now: Stamp) {
        self.note(id_of(node_id), Absence { age_s: Reverse(seconds(SIX_HOURS)), ..Absence::beginning(now) });
    }

    /// Notes a voter that this side has removed without a quorum. It owns only in terms above `floor` from now on.
    pub fn note_rival(&mut self, node_id: &str, now: Stamp, floor: Term) {
        self.note(id_of(node_id), Absence { is_rival: true, floor, ..Absence::beginning(now) });
    }

    /// Notes that an absent host has had a lease of its own.
    pub fn note_parted(&mut self, node_id: &str) {
        self.hosts.entry(id_of(node_id)).and_modify(|absence| absence.is_rival = true);
    }

    /// Notes another node's [words](Self::to_words).
    pub fn note_words(&mut self, words: impl IntoIterator<Item = AbsenceWords>) {
        for [word, synced, age_s, floor, origin] in words {
            if word == 0 {
                continue;
            }
            let absence = Absence {
                is_rival: word >> 32 & 1 != 0,
                age_s: Reverse(age_s.min(seconds(ONE_WEEK))),
                since_s: word & 0xffff_ffff,
                is_missed: false,
                synced: Stamp::from_bits(synced),
                floor: Term::from_bits(floor).min(Term::MAX),
                origin,
            };
            self.note(word >> 33, absence);
        }
    }

    /// Notes that this node has all that an absent host has written up to `stamp`, in the segment `origin`.
    pub fn note_synced(&mut self, node_id: &str, origin: u64, stamp: Stamp) {
        if let Some(absence) = self.hosts.get_mut(&id_of(node_id)) {
            absence.synced = absence.synced.max(stamp);
            if absence.origin == 0 {
                absence.origin = origin;
            }
        }
    }

    /// The segments of the hosts that were last heard in `range`, unless a side has forgotten them.
    pub fn origins(&self, range: RangeInclusive<Stamp>) -> Vec<u64> {
        let lost = self.hosts.values().filter(|it| range.contains(&it.synced) && it.floor == Term::NONE);
        lost.map(|absence| absence.origin).collect()
    }

    /// The stamp up to which this side has all writes of that host. `None`: it is not absent, or the stamp is not known.
    pub fn synced(&self, node_id: &str) -> Option<Stamp> {
        Some(self.absence_of(node_id).synced).filter(|stamp| *stamp != Stamp::NONE)
    }

    /// The term above which this side owns, if it has forgotten that host without a quorum.
    pub fn floor(&self, node_id: &str) -> Term {
        self.absence_of(node_id).floor
    }

    /// The highest of them.
    pub fn highest_floor(&self) -> Term {
        self.hosts.values().map(|absence| absence.floor).max().unwrap_or_default()
    }

    /// The latest [stamp](Self::synced) of any absent host in `range`.
    pub fn latest_synced(&self, range: RangeInclusive<Stamp>) -> Option<Stamp> {
        self.hosts.values().map(|absence| absence.synced).filter(|stamp| range.contains(stamp)).max()
    }

    /// The absences that need most regard, for gossip and for the segment; 0: none.
    pub fn to_words(&self) -> [AbsenceWords; 4] {
        let mut all: Vec<_> = self.hosts.iter().map(|(id, absence)| (*absence, *id)).collect();
        all.sort_unstable();
        let step_s = seconds(TEN_MINUTES).div_ceil(AGE_STEPS);
        let words = |(it, id): (Absence, u64)| {
            let word = id << 33 | u64::from(it.is_rival) << 32 | it.since_s & 0xffff_ffff;
            let age_s = if it.is_recent() { it.age_s.0 / step_s * step_s } else { it.age_s.0 };
            [word, it.synced.to_bits(), age_s, it.floor.to_bits(), it.origin]
        };
        std::array::from_fn(|_| all.pop().map(words).unwrap_or_default())
    }

    /// Ends the absences of these nodes. Of those that have lasted for a week, the latest few stay.
    pub fn end(&mut self, node_ids: &[&str]) {
        if !self.hosts.is_empty() {
            for node_id in node_ids {
                self.hosts.remove(&id_of(node_id));
            }
            let mut old: Vec<u64> = self.hosts.values().filter(|it| !it.is_recent()).map(|it| it.since_s).collect();
            old.sort_unstable();
            let kept_from_s = old.iter().nth_back(OLD_MAX - 1).copied().unwrap_or(0);
            self.end_old_rivalries();
            self.hosts.retain(|_, absence| {
                // The absence of a host that is still missed would begin again.
                std::mem::take(&mut absence.is_missed) || absence.is_recent() || absence.since_s >= kept_from_s
            });
        }
    }

    /// A host that has been absent for a week is no rival any more.
    pub fn end_old_rivalries(&mut self) {
        self.hosts.values_mut().for_each(|absence| absence.is_rival &= absence.is_recent());
    }

    /// Only the absences of less than a week.
    pub fn recent(mut self) -> Self {
        self.hosts.retain(|_, absence| absence.is_recent());
        self
    }

    /// Whether an absent host may be counting as an owner too.
    pub fn has_rival(&self) -> bool {
        self.hosts.values().any(|absence| absence.is_rival)
    }

    /// Whether this side has gone on without that host.
    pub fn is_rival(&self, node_id: &str) -> bool {
        self.absence_of(node_id).is_rival
    }

    /// Since when that host is absent. `None`: it is not.
    pub fn since(&self, node_id: &str) -> Option<Stamp> {
        self.hosts.get(&id_of(node_id)).map(|absence| Stamp::at_ms(1_000 * absence.since_s))
    }

    /// The next value of [`kv_store::segment::annex::Annex::ends_kept_from`]. The `last` one stays for ten minutes after
    /// an absence, so that the host can pull the ends.
    pub fn ends_kept_from(&mut self, last: Stamp, now: Stamp) -> Stamp {
        let now_s = self.aged_at_s.unwrap_or(0);
        let Some(since_s) = self.hosts.values().filter(|it| it.is_recent()).map(|it| it.since_s).min() else {
            let is_over = now_s >= *self.last_missed_s.get_or_insert(now_s) + seconds(TEN_MINUTES);
            return if is_over { Stamp::NONE } else { last };
        };
        self.last_missed_s = Some(now_s);
        // The stamps may have jumped by more than a week during the absence.
        let week_ago_s = (now.wall_ms() / 1_000).saturating_sub(seconds(ONE_WEEK));
        Stamp::at_ms(1_000 * week_ago_s.min(since_s.saturating_sub(seconds(TEN_MINUTES))).max(1))
    }

    /// What folds must leave alone now.
    pub fn restraint(&self, facts: Facts) -> Restraint {
        let age_s = self.hosts.values().map(|absence| absence.age_s.0).min();
        let spared = SPARED + facts.nodes;
        let (shares_min, spared) = match age_s {
            Some(age_s) if age_s < seconds(TEN_MINUTES) => (CROWD, spared),
            _ if facts.has_failed_over && facts.is_memory_short => (SEVERAL / 2, 0),
            _ if facts.has_failed_over => (MANY, 0),
            Some(age_s) if age_s < seconds(SIX_HOURS) && !facts.is_memory_short => (SEVERAL, spared),
            Some(age_s) if age_s < seconds(ONE_WEEK) => (Restraint::NONE.shares_min, spared),
            _ => return Restraint::NONE,
        };
        Restraint { shares_min, spared }
    }
}

/// What a restraint depends on, beside the absences.
pub struct Facts {
    /// The nodes of the view.
    pub nodes: usize,
    /// Another side may fold the same counters. Only one of two such folds counts.
    pub has_failed_over: bool,
    /// Counters take over a third of the memory.
    pub is_memory_short: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Stamp = Stamp::at_ms(1_800_000_000_000);

    fn restraint(absences: &mut Absences, age_s: u64, is_memory_short: bool) -> (usize, usize) {
        absences.age(1_000 * age_s);
        absences.end(&["web1"]);
        let facts = Facts { nodes: 2, has_failed_over: absences.has_rival(), is_memory_short };
        let Restraint { shares_min, spared } = absences.restraint(facts);
        (shares_min, spared)
    }

    #[test]
    fn an_absence_gets_less_regard_with_age_also_from_a_node_that_has_only_heard_of_it() {
        type Note = fn(&mut Absences, &str, Stamp);
        let note_rival: Note = |absences, node_id, now| absences.note_rival(node_id, now, Term::NONE);
        let rows: [(Note, _, _); 5] = [
            (Absences::note_member, false, [(300, 34), (8, 34), (2, 34), (2, 0)]),
            (Absences::note_member, true, [(300, 34), (2, 34), (2, 34), (2, 0)]),
            (Absences::note_client, false, [(2, 34), (2, 34), (2, 34), (2, 0)]),
            (note_rival, false, [(300, 34), (64, 0), (64, 0), (2, 0)]),
            (note_rival, true, [(300, 34), (4, 0), (4, 0), (2, 0)]),
        ];
        for (note, is_memory_short, expected) in rows {
            let (mut witness, mut heir) = (Absences::default(), Absences::default());
            note(&mut witness, "web3", NOW);
            heir.age(0);
            heir.note_words(witness.to_words());
            assert_eq!([599, 600, 21_600, 604_800].map(|age_s| restraint(&mut heir, age_s, is_memory_short)), expected);
        }
    }

    #[test]
    fn a_host_that_is_missed_for_over_a_week_holds_up_no_fold_again() {
        let mut absences = Absences::default();
        let restraints = [0, 604_800, 604_801].map(|age_s| {
            absences.note_member("web3", NOW.plus_ms(1_000 * age_s));
            restraint(&mut absences, age_s, false)
        });
        assert_eq!(restraints, [(300, 34), (2, 0), (2, 0)]);
    }

    #[test]
    fn an_age_goes_on_from_that_of_another_node_whatever_the_stamps_say() {
        for since in [Stamp::at_ms(1_000), NOW.plus_ms(1 << 40)] {
            let (mut witness, mut heir) = (Absences::default(), Absences::default());
            witness.age(7_000);
            witness.note_member("web3", since);
            witness.age(307_000);
            heir.age(0);
            heir.note_words(witness.to_words());
            assert_eq!([299, 300].map(|age_s| restraint(&mut heir, age_s, false)), [(300, 34), (8, 34)]);
        }
    }

    #[test]
    fn two_nodes_that_tell_each_other_of_an_absence_end_it_after_a_week() {
        let mut nodes = [Absences::default(), Absences::default()];
        nodes[0].note_rival("web3", NOW, Term::NONE);
        nodes[0].age(0);
        for age_s in (600_000..604_900).step_by(7) {
            for at in 0..2 {
                let words = nodes[1 - at].to_words();
                nodes[at].age(1_000 * age_s);
                nodes[at].note_words(words);
                nodes[at].end(&[]);
            }
            assert!(age_s >= 604_800 || nodes.iter().all(Absences::has_rival));
        }
        assert!(!nodes.iter().any(Absences::has_rival));
    }

    #[test]
    fn the_latest_absences_keep_their_stamps_after_a_week() {
        let mut absences = Absences::default();
        absences.age(0);
        let names = ["web1", "web2", "web3", "web4", "web5"];
        for (name, at) in names.into_iter().zip(1..) {
            absences.note_member(name, NOW.plus_ms(1_000 * at));
            absences.note_synced(name, at, NOW);
        }
        for age_s in [604_800, 6_048_000] {
            absences.age(1_000 * age_s);
            absences.end(&[]);
        }
        let heir = Absences::of_words(absences.to_words());
        for mut it in [absences, heir] {
            assert_eq!(names.map(|name| it.synced(name).is_some()), [false, true, true, true, true]);
            assert_eq!(it.ends_kept_from(Stamp::NONE, NOW), Stamp::NONE);
        }
    }

    #[test]
    fn ends_stay_for_ten_minutes_after_an_absence_during_which_the_stamps_have_jumped() {
        let (mut absences, years_later) = (Absences::default(), NOW.plus_ms(1 << 38));
        absences.age(0);
        absences.note_member("web3", NOW);
        let from = absences.ends_kept_from(Stamp::NONE, years_later);
        assert!(from != Stamp::NONE && from < NOW);
        absences.end(&["web3"]);
        let later = [599_000, 600_000].map(|now_ms| {
            absences.age(now_ms);
            absences.ends_kept_from(from, years_later.plus_ms(1 << 38))
        });
        assert_eq!(later, [from, Stamp::NONE]);
    }

    #[test]
    fn a_return_ends_an_absence() {
        let mut absences = Absences::default();
        absences.note_rival("web1", NOW, Term::NONE);
        assert_eq!(restraint(&mut absences, 0, false), (2, 0));
    }
}
