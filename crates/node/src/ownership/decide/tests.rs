//! This node is `a`, and the voters are `abc`. Each node has its letter's place in the table.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use kv_net::cluster::Phase;
use kv_net::wire::message::Response;
use kv_store::error::{Cause, NoReply};
use kv_store::segment::table::Owner;
use kv_store::segment::{MEMORY_MIN, Segment};

use super::announce::MISPLACED_MAX;
use super::claim::{LATE_QUORUM_TIMEOUT, SILENCE_TIMEOUT};
use super::*;
use crate::lease::Lease;
use crate::replicator::scope::{Rules, Scope};
use crate::slots::Owners;
use crate::tests::{gossip, view};

const TERM: Term = Term::with_count(7);
const LATER: Term = Term::with_count(8);
const A: Owner = Owner::Member(0);
const B: Owner = Owner::Member(1);
const C: Owner = Owner::Member(2);

struct Node {
    segment: Arc<Segment>,
    view: Arc<View>,
    lease: Lease,
    holds_lease: bool,
    started: Instant,
    elapsed: Duration,
    state: State,
}

impl Node {
    /// It sees `b` and `c`, and each slot has its intended owner.
    fn settled() -> Self {
        let started = Instant::now();
        let mut node = Self {
            segment: Segment::create(MEMORY_MIN).unwrap(),
            view: view("abc", &gossip("bc")),
            lease: Lease::default(),
            holds_lease: true,
            started,
            elapsed: Duration::ZERO,
            state: State::new(started),
        };
        node.segment.table().set_self_index(Some(0));
        node.see("bc");
        for (node_id, owner) in [("a", A), ("b", B), ("c", C)] {
            node.give(&node.intended(node_id), owner, TERM);
        }
        node
    }

    fn see(&mut self, others: &str) {
        let next = view("abc", &gossip(others));
        self.lease.set_view(&self.view, &next, self.elapsed.as_millis() as u64);
        for (cell, node_id) in self.segment.table().members.iter().zip(["a", "b", "c"]) {
            cell.node_id.set(node_id);
            cell.presence.store(if next.member(node_id).is_some() { 1 } else { 2 }, Relaxed);
        }
        self.view = next.clone();
        self.decide(|state, facts| state.set_view(facts, &next, usize::MAX, TERM));
    }

    fn give(&self, slots: &SlotSet, owner: Owner, term: Term) {
        slots.iter().for_each(|slot| self.segment.table().set_owner(slot, owner, term));
    }

    fn intended(&self, node_id: &str) -> SlotSet {
        self.state.intended[node_id].clone()
    }

    fn decide<T>(&mut self, decision: impl FnOnce(&mut State, &Facts<'_>) -> T) -> T {
        let table = self.segment.table();
        let node_ids = self.view.members.iter().map(|member| &member.info.node_id);
        let facts = Facts {
            table,
            annex: self.segment.annex(),
            view: &self.view,
            indices: &node_ids.map(|node_id| (node_id.clone(), table.index_of(node_id).unwrap())).collect(),
            owners: &Owners::read(table),
            lease: &self.lease,
            holds_lease: self.holds_lease,
            since_boot_ms: self.elapsed.as_millis() as u64,
            now: self.started + self.elapsed,
        };
        decision(&mut self.state, &facts)
    }

    fn slots_to_claim(&mut self) -> SlotSet {
        self.decide(|state, facts| state.slots_to_claim(facts, SlotSet::new()))
    }

    /// The other members of the view reply in order. `None`: that one is silent.
    fn claim(&mut self, slots: &SlotSet, replies: &[Option<Response>]) -> Claim {
        let before = Arc::new(Owners::read(self.segment.table()));
        let mut claim = self.state.begin_claim(self.view.clone(), before, slots);
        for (member, reply) in self.view.others().zip(replies) {
            claim.add(member, Some(1), reply.clone().ok_or(NoReply::Unknown(Cause::TimedOut)));
        }
        claim
    }

    fn granted(&mut self, slots: &SlotSet, replies: &[Option<Response>]) -> SlotSet {
        let claim = self.claim(slots, replies);
        self.decide(|state, facts| state.granted(facts, &claim))
    }

    fn answer(&mut self, claimant: &str, slots: &SlotSet) -> Answer {
        self.decide(|state, facts| state.answer(facts, claimant, slots))
    }

    /// `c` has left the view long ago. Also returns its slots that this node should own now.
    fn after_a_death() -> (Self, SlotSet) {
        let mut node = Self::settled();
        node.see("b");
        node.elapsed += Duration::from_secs(2);
        let slots = node.slots_to_claim();
        (node, slots)
    }
}

fn agrees(released: &SlotSet, owners: &[&str]) -> Option<Response> {
    let owners = owners.iter().map(|it| it.to_string()).collect();
    Some(Response::Claimed { term: TERM, released: released.ranges(), owners, has_dropped: false })
}

fn none() -> SlotSet {
    SlotSet::new()
}

#[test]
fn the_slots_of_a_lost_member_are_claimed_only_after_its_lease() {
    let mut node = Node::settled();
    let of_c = node.intended("c");
    assert!(node.decide(|state, facts| state.is_settled(facts)));
    node.see("b");
    node.elapsed += Duration::from_millis(1_249);
    assert_eq!(node.slots_to_claim(), none());
    assert!(!node.decide(|state, facts| state.end_claims(facts)));
    node.elapsed += Duration::from_millis(1);
    assert_eq!(node.slots_to_claim(), of_c.and(&node.intended("a")));
}

#[test]
fn own_slots_are_claimed_again_if_they_are_contested_outranked_or_in_a_spent_term() {
    let slot = SlotSet::from_iter(Node::settled().intended("a").iter().take(1));
    let mut node = Node::settled();
    node.decide(|state, facts| state.contest(facts, &slot));
    assert_eq!(node.slots_to_claim(), slot);
    assert_eq!(Node::settled().decide(|state, facts| state.slots_to_claim(facts, slot.clone())), slot);
    let mut node = Node::settled();
    node.state.spend_terms(TERM);
    assert_eq!(node.slots_to_claim(), node.intended("a"));
}

#[test]
fn a_takeover_needs_every_owner_that_a_reply_names() {
    let (mut node, slots) = Node::after_a_death();
    assert_eq!(node.granted(&slots, &[agrees(&none(), &[])]), slots);
    assert_eq!(node.granted(&slots, &[agrees(&none(), &["c"])]), none());
    assert_eq!(node.granted(&slots, &[Some(Response::NotOwner { owner: None, term: TERM })]), none());
}

#[test]
fn a_released_slot_is_granted_whatever_the_others_say() {
    let mut node = Node::settled();
    let slots = node.intended("a");
    let released = SlotSet::from_iter(slots.iter().take(5));
    node.give(&slots, B, TERM);
    for other in [None, Some(Response::NotOwner { owner: None, term: TERM })] {
        assert_eq!(node.granted(&slots, &[agrees(&released, &[]), other]), released);
    }
}

#[test]
fn a_silent_member_delays_a_takeover_and_keeps_its_own_slots() {
    for (holds_lease, timeout) in [(false, SILENCE_TIMEOUT), (true, LATE_QUORUM_TIMEOUT)] {
        let (mut node, slots) = Node::after_a_death();
        let of_b = SlotSet::from_iter(slots.iter().take(5));
        node.give(&of_b, B, TERM);
        node.holds_lease = holds_lease;
        assert_eq!(node.granted(&slots, &[None]), none());
        node.elapsed += timeout - Duration::from_millis(1);
        assert_eq!(node.granted(&slots, &[None]), none());
        node.elapsed += Duration::from_millis(1);
        assert_eq!(node.granted(&slots, &[None]), slots.minus(&of_b));
    }
}

#[test]
fn a_slot_is_no_longer_free_after_an_announcement_a_return_or_an_ejection() {
    let changes: [fn(&mut Node, &SlotSet); 4] = [
        |_, _| {},
        |node, slots| node.give(slots, B, LATER),
        // The table has the owner before this node has its new placement.
        |node, _| node.segment.table().member(2).presence.store(1, Relaxed),
        |node, _| _ = node.decide(|state, facts| state.release_all(facts)),
    ];
    let stays_free = changes.map(|change| {
        let (mut node, slots) = Node::after_a_death();
        let claim = node.claim(&slots, &[agrees(&none(), &[])]);
        change(&mut node, &slots);
        node.decide(|state, facts| state.still_free(facts, &claim)).overlaps(&slots)
    });
    assert_eq!(stays_free, [true, false, false, false]);
}

#[test]
fn an_owner_hands_over_only_to_the_intended_owner_and_only_complete_slots() {
    let mut node = Node::settled();
    let slots = node.intended("b");
    assert_eq!(node.answer("c", &slots), Answer::Agree(none()));
    assert_eq!(node.answer("b", &node.intended("a")), Answer::Keep);
    node.give(&slots, A, TERM);
    assert_eq!(node.answer("c", &slots), Answer::Keep);
    assert_eq!(node.answer("b", &slots), Answer::Agree(slots.clone()));
    node.state.resending = slots.clone();
    assert_eq!(node.answer("b", &slots), Answer::Keep);

    node.give(&slots, Owner::Frozen, TERM);
    assert_eq!(node.answer("b", &slots), Answer::InDoubt);
    let provisional = SlotSet::from_iter(slots.iter().take(1));
    provisional.iter().for_each(|slot| node.segment.annex().provisional.set(slot, true));
    assert_eq!(node.decide(|state, facts| state.complete_part(facts, &slots)), slots.minus(&provisional));
    node.holds_lease = false;
    assert_eq!(node.decide(|state, facts| state.complete_part(facts, &slots)), none());
}

#[test]
fn a_slot_without_an_owner_is_in_doubt_while_an_unknown_segment_may_hold_the_lease() {
    let mut node = Node::settled();
    let slots = node.intended("b");
    node.give(&SlotSet::all(), Owner::Nobody, TERM);
    node.lease.lose_track_of("c".to_owned(), 1, 0);
    assert_eq!(node.answer("b", &slots), Answer::InDoubt);
    assert_eq!(node.slots_to_claim(), none());
    node.elapsed += Duration::from_secs(2);
    assert_eq!(node.answer("b", &slots), Answer::Agree(none()));
    assert_eq!(node.slots_to_claim(), node.intended("a"));
}

#[test]
fn an_announcement_counts_if_its_term_is_higher_and_this_node_should_not_own_the_slot() {
    // The slots of, the announced term, whether copies outrank the table; whether it is news, accepted, contested.
    let cases = [
        ("c", LATER, false, [true, true, false]),
        ("c", TERM, false, [false, false, true]),
        ("b", TERM, false, [false, true, false]),
        ("b", TERM, true, [false, true, true]),
        ("b", Term::with_count(6), false, [false, false, true]),
        ("a", LATER, false, [false, false, true]),
    ];
    for (node_id, term, is_outranked, expected) in cases {
        let mut node = Node::settled();
        let slots = node.intended(node_id);
        let outranked = if is_outranked { slots.clone() } else { none() };
        let verdict = node.decide(|state, facts| state.judge(facts, 1, &slots, term, &outranked));
        let expected = expected.map(|is_so| if is_so { slots.clone() } else { none() });
        assert!([verdict.news, verdict.accepted, verdict.contested] == expected, "{node_id} in {term:?}");
        assert_eq!(node.slots_to_claim().is_empty(), node_id != "a");
    }
}

#[test]
fn the_intended_owner_hears_of_slots_here_at_once_and_is_asked_about_others_later() {
    let mut node = Node::settled();
    let reminders = |node: &mut Node| node.decide(|state, facts| state.reminders(facts, &none()));
    assert_eq!(reminders(&mut node), []);
    node.give(&node.intended("b"), A, TERM);
    node.give(&node.intended("c"), B, TERM);
    let to_b = ("b".to_owned(), TERM, node.intended("b"));
    assert_eq!(reminders(&mut node), std::slice::from_ref(&to_b));
    node.elapsed += MISPLACED_MAX;
    assert_eq!(reminders(&mut node), [to_b.clone(), ("c".to_owned(), Term::NONE, none())]);
    assert_eq!(reminders(&mut node), [to_b]);
}

#[test]
fn a_provisional_takeover_is_taken_back_with_its_term() {
    let (mut node, slots) = Node::after_a_death();
    node.claim(&slots, &[]);
    node.decide(|state, facts| state.take(facts, &slots));
    node.give(&slots, A, LATER);
    slots.iter().for_each(|slot| node.segment.annex().provisional.set(slot, true));
    assert_eq!(node.decide(|state, facts| state.return_borrowed(facts)), [(TERM, slots)]);
    assert_eq!(node.decide(|state, facts| state.return_borrowed(facts)), []);
}

/// Of the voters, `c` is lost. `d` has become a replica of its slots, and only `c` has seen that.
#[test]
fn a_lost_host_that_was_last_seen_joining_may_have_been_a_replica() {
    let rules = Rules { replicas: 1, copy_all_max: 2, is_bounded: true, ..Rules::default() };
    let is_flagged_after = |others: &str| {
        let mut node = Node::settled();
        let mut before = gossip(others);
        before.peers.iter_mut().skip(2).for_each(|peer| peer.phase = Phase::Joining);
        node.decide(|state, facts| state.holders.set_view(facts, &view("abc", &before), rules.copy_all_max));
        node.see("b");
        let heard = ["b".to_owned()].into();
        let slots = node.decide(|state, facts| {
            let scope = Scope::of(facts.view, rules);
            state.holders.unwitnessed(facts, facts.view, &heard, &[].into(), &scope, &SlotSet::all())
        });
        !slots.is_empty()
    };
    assert!(!is_flagged_after("bc"));
    assert!(is_flagged_after("bcd"));
}

/// The owner `c` is lost. Its one replica was `a` or `b`.
#[test]
fn a_member_that_has_dropped_its_copies_is_no_witness() {
    let is_flagged = |dropped_here: &str, has_dropped: bool| {
        let mut node = Node::settled();
        let slots = node.intended("c");
        node.state.holders.dropped = node.intended(dropped_here);
        node.see("b");
        let reply = Response::Claimed { term: TERM, released: Vec::new(), owners: Vec::new(), has_dropped };
        node.state.holders.note_reply("b", &Ok(reply));
        node.decide(|state, facts| {
            let scope =
                Scope::of(facts.view, Rules { replicas: 1, copy_all_max: 2, is_bounded: true, ..Rules::default() });
            !state
                .holders
                .unwitnessed(facts, facts.view, &["b".to_owned()].into(), &[].into(), &scope, &slots)
                .is_empty()
        })
    };
    assert!(!is_flagged("b", false));
    assert!(is_flagged("c", false));
    assert!(is_flagged("b", true));
}
