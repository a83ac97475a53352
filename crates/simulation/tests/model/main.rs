//! Checks the product's own life cycle and election in stateright, which tries every order of events.
//!
//! `make test` runs the small clusters, and `make election` the large ones too.

mod cluster;
mod counter;
mod designs;
mod election;
mod host;
#[path = "../../src/random.rs"]
#[allow(dead_code)]
mod random;
#[path = "../../../../tests/support/ranking.rs"]
mod ranking;
#[path = "../../../../tests/support/size.rs"]
mod size;
mod story;
mod witnesses;

use cluster::Event::{Kill, KillNode, Start, Stop};
use host::Planted;
use story::{NO_DEADLOCK, ONE_QUORUM, Story};

const THREE: Story = Story { hosts: 3, running: 3, events: &[], cuts: 1, has_snapshots: false, planted: None };
const DEPLOY: Story = Story { running: 2, events: &[Start(2), Stop(0), Stop(1)], ..THREE };
const SHRINK: Story = Story { events: &[Stop(0), Stop(1)], ..THREE };

#[test]
fn three_hosts_found_a_cluster() {
    Story { running: 0, events: &[Start(0), Start(1), Start(2)], ..THREE }.holds();
}

#[test]
fn a_founder_leaves() {
    Story { running: 0, events: &[Start(0), Start(1), Start(2), Stop(0)], cuts: 0, ..THREE }.holds();
}

#[test]
fn two_of_three_hosts_leave() {
    Story { cuts: size::size(0, 1), ..SHRINK }.holds();
}

#[test]
fn a_new_host_replaces_both_old_ones() {
    Story { cuts: 0, ..DEPLOY }.holds();
}

#[test]
fn a_host_comes_back_empty_and_a_node_restarts() {
    Story { events: &[Kill(0), Start(0), KillNode(1)], ..THREE }.holds();
}

#[test]
fn two_hosts_restart_from_snapshots() {
    let events = &[Stop(0), Start(0), Stop(1), Start(1)];
    Story { hosts: 2, running: 2, events, cuts: 0, has_snapshots: true, ..THREE }.holds();
}

#[test]
fn a_phase_that_is_taken_for_a_last_vote_is_found() {
    Story { planted: Some(Planted::TrustPhase), ..SHRINK }.breaks(ONE_QUORUM);
}

#[test]
fn a_last_vote_that_is_never_cast_is_found() {
    Story { planted: Some(Planted::NoLastVote), ..SHRINK }.breaks(NO_DEADLOCK);
}

#[test]
#[ignore = "make election"]
fn a_new_host_replaces_both_old_ones_during_a_partition() {
    DEPLOY.holds();
}

#[test]
#[ignore = "make election"]
fn two_hosts_leave_while_the_third_restarts_from_its_snapshot() {
    let events = &[Stop(0), Stop(1), Kill(2), Start(2)];
    Story { events, cuts: 0, has_snapshots: true, ..THREE }.holds();
}
