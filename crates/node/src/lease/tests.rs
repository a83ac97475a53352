//! Tests the rules of the lease.

use super::*;
use crate::tests::{gossip, view};

#[test]
fn the_lease_runs_from_the_oldest_request_of_a_quorum() {
    let (mut lease, view) = (Lease::default(), view("abcde", &gossip("bcde")));
    lease.note_vouch("b", 5_000);
    assert_eq!(lease.left_ms(&view, 5_100), 0, "two of five");
    lease.note_vouch("c", 4_700);
    lease.note_vouch("c", 4_000);
    assert_eq!([5_100, 5_700, 3_600_000].map(|now_ms| lease.left_ms(&view, now_ms)), [600, 0, 0]);
}

#[test]
fn the_replies_of_a_node_do_not_count_for_its_successor() {
    let (mut lease, mut restarted) = (Lease::default(), gossip("b"));
    lease.note_vouch("b", 5_000);
    restarted.peers[0].info.generation = 2;
    let after = view("abc", &restarted);
    lease.set_view(&view("abc", &gossip("b")), &after, 5_000);
    assert_eq!(lease.left_ms(&after, 5_000), 0);
}

#[test]
fn after_a_gap_the_lease_needs_a_confirmation_that_began_after_it() {
    let mut lease = Lease::default();
    assert_eq!(lease.step(true, false, || false), Step::Hold, "a node without slots needs none");
    assert_eq!(lease.step(true, true, || true), Step::Hold);
    let Step::Ask(first) = lease.step(true, false, || true) else { panic!("it has run out") };
    assert_eq!(lease.step(false, false, || true), Step::Wait);
    lease.confirm(first, true);
    let Step::Ask(second) = lease.step(true, false, || true) else { panic!("that round is outdated") };
    assert_eq!(lease.step(true, false, || true), Step::Wait);
    lease.confirm(second, true);
    assert_eq!(lease.step(true, false, || true), Step::Hold);
}

#[test]
fn a_fence_lasts_until_the_takeover_or_its_timeout() {
    let (mut lease, view) = (Lease::default(), view("abc", &gossip("bc")));
    assert!(lease.vouches_for(&view, "b", 1, 0) && !lease.vouches_for(&view, "b", 2, 0));
    lease.fence("b", 1, "c", 7, 0);
    assert!(!lease.vouches_for(&view, "b", 1, FENCE_MS - 1) && lease.vouches_for(&view, "b", 1, FENCE_MS));
    lease.lift_fences("c", 1);
    assert!(lease.vouches_for(&view, "b", 1, 1));
}

#[test]
fn a_claimant_lifts_only_the_fences_of_the_same_connection() {
    let (mut lease, view) = (Lease::default(), view("abc", &gossip("bc")));
    lease.fence("b", 1, "c", 7, 0);
    lease.unclaim(6);
    assert!(!lease.vouches_for(&view, "b", 1, 1));
    lease.unclaim(7);
    assert!(lease.vouches_for(&view, "b", 1, 1));
}

#[test]
fn a_late_claim_that_was_given_up_leaves_the_fence_of_the_next() {
    let (mut lease, view) = (Lease::default(), view("abc", &gossip("bc")));
    let (earlier, next) = (6, 7);
    lease.fence("b", 1, "c", next, 0);
    lease.fence("b", 1, "c", earlier, 1);
    lease.unclaim(earlier);
    assert!(!lease.vouches_for(&view, "b", 1, 2));
}

#[test]
fn a_fence_is_prolonged_only_while_it_lasts() {
    let mut lease = Lease::default();
    let view = view("abc", &gossip("bc"));
    assert!(!lease.prolong("c", 0), "there is no claim");
    lease.fence("b", 1, "c", 7, 0);
    lease.agreed.record("c", BTreeMap::new(), 0);
    assert!(lease.prolong("c", 1_000));
    assert!(!lease.vouches_for(&view, "b", 1, FENCE_MS + 999));
    assert!(!lease.prolong("c", FENCE_MS + 1_000));
    assert!(lease.vouches_for(&view, "b", 1, FENCE_MS + 1_000));
}

#[test]
fn a_takeover_waits_for_a_member_that_has_gone() {
    let (mut lease, after) = (Lease::default(), view("abc", &gossip("c")));
    lease.set_view(&view("abc", &gossip("bc")), &after, 100);
    lease.set_view(&after, &after, 900);
    assert_eq!(lease.just_gone(99 + LEASE_OVER_MS).collect::<Vec<_>>(), ["b"]);
    assert_eq!(lease.just_gone(100 + LEASE_OVER_MS).count(), 0);
    assert!(lease.possible_holders(&after, 99 + LEASE_MS).contains("b"));
}

#[test]
fn a_new_node_grants_no_takeover_until_it_has_met_whom_its_predecessor_vouched_for() {
    let mut lease = Lease::default();
    "bc".chars().for_each(|node_id| lease.lose_track_of(node_id.into(), node_id.into(), 0));
    let (with_b, with_both) = (view("abc", &gossip("b")), view("abc", &gossip("bc")));
    lease.set_view(&with_b, &with_b, 10);
    assert!(!lease.knows_all_holders(LEASE_OVER_MS - 1) && lease.knows_all_holders(LEASE_OVER_MS));
    lease.set_view(&with_b, &with_both, 20);
    assert!(lease.knows_all_holders(20));
}
