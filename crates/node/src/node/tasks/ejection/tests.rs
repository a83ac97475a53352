//! Tests who is ejected, and for how long.

use std::sync::Arc;

use super::*;
use crate::tests::{gossip, info, view};

/// The accusers of `a`. Each member, from `a` on, complains of the node ids in its text.
fn accusers_of_a(complaints: &[&str]) -> String {
    let all = &"abcde"[..complaints.len()];
    let named = |text: &str| Named::of(text.chars().map(info).collect::<Vec<_>>().iter());
    let mut gossip_state = gossip(&all[1..]);
    for (peer, text) in gossip_state.peers.iter_mut().zip(&complaints[1..]) {
        peer.numbers = Arc::new([(COMPLAINS_OF.to_owned(), named(text).0)].into());
    }
    accusers(&view(all, &gossip_state), &gossip_state, named(complaints[0])).concat()
}

#[test]
fn only_a_quorum_of_healthy_members_ejects() {
    assert_eq!(accusers_of_a(&["", "a", "a"]), "bc");
    assert_eq!(accusers_of_a(&["bc", "a", "a"]), "bc", "a slow host finds the others slow");
    assert_eq!(accusers_of_a(&["b", "a", ""]), "", "one broken link");
    assert_eq!(accusers_of_a(&["bc", "ac", "ab"]), "", "all are slow");
    assert_eq!(accusers_of_a(&["b", "a"]), "", "two hosts");
    assert_eq!(accusers_of_a(&["cd", "cd", "ab", "ab"]), "", "its side has the quorum");
    assert_eq!(accusers_of_a(&["", "", "ab", "ab", "ab"]), "cde", "two bad hosts");
}

#[test]
fn a_member_that_fails_again_stays_out_twice_as_long() {
    let (mut ejection, mut now_ms) = (Ejection::default(), 1_000_000);
    for (pause_ms, wait_ms) in [(0, 2_000), (500, 4_000), (500, 8_000), (LONGEST_WAIT_MS + 1, 2_000)] {
        now_ms += pause_ms;
        assert_eq!(ejection.step(true, false, now_ms), Some(Change::Ejected));
        now_ms += 60_000;
        assert_eq!(ejection.step(true, false, now_ms), None);
        assert_eq!(ejection.step(false, false, now_ms + wait_ms - 1), None);
        now_ms += wait_ms;
        assert_eq!(ejection.step(false, false, now_ms), Some(Change::Returns));
    }
    ejection.step(true, false, now_ms);
    assert_eq!(ejection.step(false, true, now_ms + 1), Some(Change::Returns), "no other member is ready");
}
