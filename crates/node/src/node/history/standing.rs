//! Compares the standings of two hosts. Both get the same result. See "Meetings" in `docs/design/membership.md`.
//!
//! This module does no I/O and reads no clock.

use kv_net::dataplane::age::CHANGE_AGE_MAX;
use kv_net::wire::message::Standing;
use kv_store::record::{Stamp, Term};
use kv_store::segment::lineage::Identity;
use kv_store::store::DOUBT_MS;

use crate::gap::LEASES_APART_MS;
use crate::lease::LEASE_MS;
use crate::node::parts::meetings::DRIFT;

/// A host whose clock has stood still for longer has TTLs that are too long. In milliseconds.
pub const PAUSE_MAX_MS: i64 = 500;

/// A lease from before a cut ends within so many milliseconds of [`Standing::missed`].
const LAST_LEASE_MS: u64 = 3_000;

/// What the copies of a host are worth beside those of another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Relation {
    /// They count: the other has the tombstone of every key that the host may take for alive.
    Covered,
    /// They may bring back keys that have ended.
    Behind,
    /// Both have gone on with a lease of their own, after a failover. They had the same keys up to this stamp.
    Parted(Stamp),
    /// The two are of different clusters, so neither has deleted a key of the other.
    Foreign,
}

/// How `host` stands beside `other`. Its monotonic clock has run for `lag_ms` less since they last met.
pub fn relation(host: &Standing, other: &Standing, lag_ms: i64) -> Relation {
    // Each side may have made its stamps jump, so a host with a lease yields only to another one with a lease.
    let was_replaced = other.missed != Stamp::NONE && other.is_following;
    let has_missed_delete = host.followed < other.horizon && (was_replaced || !host.is_following);
    let has_missed_time = was_replaced && other.has_keys && lag_ms > PAUSE_MAX_MS;
    let is_foreign = Identity(host.identity).is_foreign(Identity(other.identity));
    // Hosts that all have only snapshots compare their cluster times instead.
    let is_too_old = host.saved != Stamp::NONE && host.saved < other.horizon && other.followed != Stamp::NONE;
    match parting(host, other) {
        _ if host.is_behind => Relation::Behind,
        Some(stamp) if !is_foreign => Relation::Parted(stamp),
        _ if host.followed == Stamp::NONE && is_too_old && !is_foreign => Relation::Behind,
        _ if host.followed == Stamp::NONE => Relation::Covered,
        _ if is_foreign => Relation::Foreign,
        _ if has_missed_delete || has_missed_time => Relation::Behind,
        _ => Relation::Covered,
    }
}

/// The lag of `host`, for two hosts that do not know each other's clocks. Either of two facts shows it.
pub fn lag_without_clocks(host: &Standing, other: &Standing) -> i64 {
    let lag_of = |it, rest| lag_by_lease(it, rest).max(lag_by_age(it, rest)) as i64;
    lag_of(host, other) - lag_of(other, host)
}

/// Only a clock that has stood still lets a host keep the lease that it had when the other side gave it up.
fn lag_by_lease(host: &Standing, other: &Standing) -> u64 {
    let has_old_lease =
        host.is_following && host.followed != Stamp::NONE && host.followed < other.missed.plus_ms(DOUBT_MS);
    if has_old_lease && other.is_following { other.followed.ms_since(host.followed.plus_ms(LEASE_MS)) } else { 0 }
}

/// The TTLs of one timeline have run up to one time, but for the drift and the delay of the message that has told it.
fn lag_by_age(host: &Standing, other: &Standing) -> u64 {
    let has_one_time = host.timeline != 0 && host.timeline == other.timeline;
    let error_ms = CHANGE_AGE_MAX.as_millis() as u64 + other.now.ms_since(other.missed) / DRIFT;
    if has_one_time { other.aged_to.ms_since(host.aged_to).saturating_sub(error_ms) } else { 0 }
}

fn parting(host: &Standing, other: &Standing) -> Option<Stamp> {
    let parted = [host.missed, other.missed].into_iter().filter(|it| *it != Stamp::NONE).min()?;
    let has_gone_on = |it: &Standing| it.has_keys && it.followed > parted.plus_ms(LAST_LEASE_MS);
    // A backup may be from a cut that has ended. And without all keys, a side cannot tell which ones it has deleted.
    let has_stopped_apart = |it: &Standing, rival: &Standing| {
        it.has_keys && rival.had_all_keys && it.stopped > it.missed.max(rival.missed).plus_ms(LEASES_APART_MS)
    };
    let is_side = |it, rival| has_gone_on(it) || has_stopped_apart(it, rival);
    let knows_failover = |it: &Standing| it.has_failed_over || it.is_merging;
    // After a week only the floor is left, and the name that it is noted for may be another host's.
    let last_missed = host.missed.max(other.missed).plus_ms(LAST_LEASE_MS);
    let has_old_failover = [host, other].iter().any(|it| it.floor != Term::NONE)
        && [host, other].iter().all(|it| it.missed != Stamp::NONE && it.followed.max(it.stopped) > last_missed);
    let is_failover = has_old_failover || knows_failover(host) || knows_failover(other);
    (is_side(host, other) && is_side(other, host) && is_failover).then_some(parted)
}

#[cfg(test)]
mod tests {
    use super::Relation::{Behind, Covered, Foreign, Parted};
    use super::*;

    const fn at(seconds: u64) -> Stamp {
        Stamp::at_ms(1_000 * seconds)
    }

    /// The link has failed at 100, and it is 1,000.
    fn sides() -> (Standing, Standing) {
        let both = Standing { missed: at(99), identity: 3, has_keys: true, ..Standing::default() };
        (Standing { followed: at(101), ..both }, Standing { followed: at(1_000), is_following: true, ..both })
    }

    fn both_ways(one: Standing, other: Standing) -> [Relation; 2] {
        [relation(&one, &other, 0), relation(&other, &one, 0)]
    }

    #[test]
    fn only_the_horizon_of_the_others_says_whether_a_delete_was_missed() {
        let (away, stayed) = sides();
        assert_eq!(both_ways(away, Standing { horizon: at(101), ..stayed }), [Covered, Covered]);
        assert_eq!(both_ways(away, Standing { horizon: at(102), ..stayed }), [Behind, Covered]);
        let empty = Standing { followed: Stamp::NONE, ..away };
        assert_eq!(both_ways(empty, Standing { horizon: at(102), ..stayed }), [Covered, Covered]);
    }

    #[test]
    fn a_kept_snapshot_is_judged_by_the_horizon_of_a_host_that_has_followed_the_cluster() {
        let (away, stayed) = sides();
        let kept = Standing { followed: Stamp::NONE, saved: at(101), ..away };
        assert_eq!(both_ways(kept, Standing { horizon: at(101), ..stayed }), [Covered, Covered]);
        assert_eq!(both_ways(kept, Standing { horizon: at(102), ..stayed }), [Behind, Covered]);
        assert_eq!(both_ways(kept, Standing { saved: at(200), horizon: at(102), ..kept }), [Covered, Covered]);
    }

    #[test]
    fn a_clock_that_has_stood_still_counts_only_for_a_host_that_was_given_up() {
        let (away, stayed) = sides();
        let paused = Standing { is_following: true, ..away };
        assert_eq!([500, 501].map(|lag_ms| relation(&paused, &stayed, lag_ms)), [Covered, Behind]);
        assert_eq!(relation(&paused, &Standing { missed: Stamp::NONE, horizon: at(900), ..stayed }, 900), Covered);
    }

    #[test]
    fn the_ages_show_a_lag_within_one_timeline_unless_drift_explains_it() {
        let (away, stayed) = sides();
        let stayed = Standing { now: at(5_099), aged_to: at(5_099), timeline: 7, ..stayed };
        let lag_ms =
            |aged_s, timeline| lag_without_clocks(&Standing { aged_to: at(aged_s), timeline, ..away }, &stayed);
        assert_eq!([lag_ms(5_097, 7), lag_ms(5_090, 7), lag_ms(5_090, 9)], [0, 7_000, 0]);
    }

    #[test]
    fn a_quorum_keeps_its_copies_beside_a_minority_whose_clock_has_jumped() {
        let (away, stayed) = sides();
        let jumped = Standing { followed: at(8_100), horizon: at(8_000), ..away };
        assert_eq!(relation(&stayed, &jumped, 0), Covered);
    }

    #[test]
    fn a_snapshot_is_a_side_only_if_the_other_has_missed_it_since_and_had_all_keys() {
        let (away, stayed) = sides();
        let stopped = Standing { followed: Stamp::NONE, stopped: at(200), has_failed_over: true, ..away };
        let stayed = Standing { had_all_keys: true, ..stayed };
        assert_eq!(both_ways(stopped, stayed), [Parted(at(99)); 2]);
        let with_all = Standing { had_all_keys: true, ..stopped };
        assert_eq!(both_ways(with_all, with_all), [Parted(at(99)); 2]);
        assert_eq!(both_ways(stopped, Standing { missed: at(500), ..stayed }), [Covered; 2]);
        assert_eq!(both_ways(stopped, Standing { had_all_keys: false, ..stayed }), [Covered; 2]);
    }

    #[test]
    fn an_old_floor_shows_a_failover_only_if_both_have_gone_on_since_they_were_missed() {
        let (away, stayed) = sides();
        let stayed = Standing { horizon: at(900), ..stayed };
        let rival = Standing { followed: at(800), floor: Term::with_count(512), ..away };
        assert_eq!(both_ways(rival, stayed), [Parted(at(99)); 2]);
        assert_eq!(both_ways(rival, Standing { missed: at(799), ..stayed }), [Behind, Covered]);
    }

    #[test]
    fn a_host_that_has_gone_on_after_a_failover_or_in_another_cluster_is_not_behind() {
        let (away, stayed) = sides();
        let stayed = Standing { horizon: at(400), ..stayed };
        let rival = Standing { followed: at(200), has_failed_over: true, missed: at(98), ..away };
        assert_eq!(both_ways(rival, stayed), [Parted(at(98)); 2]);
        assert_eq!(both_ways(away, Standing { has_failed_over: true, ..stayed }), [Behind, Covered]);
        let client = Standing { has_keys: false, ..rival };
        assert_eq!(both_ways(client, stayed), [Behind, Covered]);
        assert_eq!(both_ways(Standing { identity: 5, ..away }, stayed), [Foreign; 2]);
    }
}
