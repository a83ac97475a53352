//! Tests the view: joining, liveness, quorum and duplicate node ids.

use super::*;
use crate::cluster::vote::Ballot;
use crate::cluster::{Vote, Voter};
use crate::wire::hello::PROTOCOL;

const GENERATION: u64 = 100;

fn address(port: u16) -> SocketAddr {
    ([10, 0, 0, 1], port).into()
}

fn me(node_id: &str) -> NodeInfo {
    NodeInfo {
        node_id: node_id.into(),
        generation: GENERATION,
        address: address(1),
        client: false,
        origin: 1,
        voter_id: 1,
        protocol: PROTOCOL,
    }
}

/// A live, ready node at a port of its own; its origin is its port.
fn node(node_id: &str, port: u16) -> GossipPeer {
    GossipPeer {
        info: NodeInfo {
            node_id: node_id.into(),
            generation: GENERATION,
            address: address(port),
            client: false,
            origin: port.into(),
            voter_id: 1,
            protocol: PROTOCOL,
        },
        phase: Phase::Ready,
        live: true,
        numbers: Arc::default(),
        vote: Arc::default(),
    }
}

/// The voter set with this number. Each character is a node id.
fn set(number: u64, node_ids: &str) -> Vote {
    Vote::new(number, node_ids.chars().map(|node_id| Voter { node_id: node_id.into(), id: 1 }).collect())
}

fn with_vote(vote: Vote, peer: GossipPeer) -> GossipPeer {
    GossipPeer { vote: vote.into(), ..peer }
}

/// A host that has come back without its segment.
fn replaced(mut peer: GossipPeer) -> GossipPeer {
    (peer.info.generation, peer.info.voter_id, peer.phase) = (200, 200, Phase::Joining);
    peer
}

/// Node `b`, ready, with this voter set.
fn member_of(node_ids: &str) -> Membership {
    let mut membership = Membership::new(me("b"), true);
    membership.set_phase(Phase::Ready);
    membership.resume(set(1, node_ids));
    membership
}

fn as_client(mut peer: GossipPeer) -> GossipPeer {
    peer.info.client = true;
    peer
}

fn with_generation(generation: u64, mut peer: GossipPeer) -> GossipPeer {
    peer.info.generation = generation;
    peer
}

fn with_origin(origin: u64, mut peer: GossipPeer) -> GossipPeer {
    peer.info.origin = origin;
    peer
}

fn dead(peer: GossipPeer) -> GossipPeer {
    GossipPeer { live: false, ..peer }
}

fn seen(peers: impl Into<Vec<GossipPeer>>) -> GossipState {
    let peers = peers.into();
    GossipState { peers, ..GossipState::default() }
}

fn namesakes(peers: impl Into<Vec<GossipPeer>>) -> GossipState {
    GossipState { namesakes: peers.into(), ..GossipState::default() }
}

fn ids(view: &View) -> Vec<&str> {
    view.members.iter().map(|member| member.info.node_id.as_str()).collect()
}

fn owners(view: &View) -> Vec<&str> {
    view.owners_eligible().iter().map(|member| member.info.node_id.as_str()).collect()
}

/// Node `b`, ready, in a cluster with `a` and `c`, all alive at time 0.
fn three() -> Membership {
    let mut membership = member_of("abc");
    membership.observe(&seen([node("a", 2), node("c", 3)]), 0);
    assert_eq!(ids(&membership.view(0)), ["a", "b", "c"]);
    assert!(membership.view(0).quorum);
    membership
}

/// Applies `gossip state` and reports a failed ping for each of `node_ids`.
fn declare_dead(membership: &mut Membership, gossip_state: &GossipState, node_ids: &[&str], now_ms: u64) {
    membership.observe(gossip_state, now_ms);
    node_ids.iter().for_each(|id| membership.ping(id, false, now_ms));
}

#[test]
fn a_cluster_of_one_is_joined_at_once() {
    let mut membership = Membership::new(me("b"), false);
    assert!(membership.view(0).joined);
    membership.elect(false, &|| false, 0);
    assert!(!membership.view(0).quorum, "not ready yet");
    membership.set_phase(Phase::Ready);
    membership.elect(false, &|| false, 0);
    assert!(membership.view(0).quorum);
    assert_eq!(owners(&membership.view(0)), ["b"]);
}

#[test]
fn a_node_with_seeds_has_no_quorum_until_a_peer_is_live() {
    let mut membership = member_of("b");
    membership.observe(&seen([dead(node("a", 2))]), 0);
    let view = membership.view(0);
    assert!(!view.joined && !view.quorum);
    membership.observe(&seen([node("a", 2)]), 1);
    let view = membership.view(1);
    assert!(view.joined && view.quorum);
    declare_dead(&mut membership, &seen([]), &["a"], 2);
    assert!(membership.view(2).joined, "having joined is not undone");
}

#[test]
fn clients_that_know_of_each_other_only_have_joined_nothing() {
    let mut membership = Membership::new(NodeInfo { client: true, ..me("b") }, true);
    let script = as_client(node("c", 3));
    membership.observe(&seen([script.clone()]), 0);
    assert!(!membership.view(0).joined);
    membership.observe(&seen([node("a", 2), script]), 1);
    assert!(membership.view(1).joined);
}

#[test]
fn a_member_has_joined_once_it_sees_a_ready_client() {
    let mut membership = Membership::new(me("b"), true);
    let script = |phase| as_client(GossipPeer { phase, ..node("c", 3) });
    membership.observe(&seen([script(Phase::Joining)]), 0);
    assert!(!membership.view(0).joined);
    membership.observe(&seen([script(Phase::Ready)]), 1);
    assert!(membership.view(1).joined);
}

#[test]
fn a_member_founds_no_cluster_with_a_client_that_has_known_several_voters() {
    let client = |voters: &str| seen([as_client(with_vote(set(0, voters), node("x", 3)))]);
    for (voters, joined) in [("", true), ("a", true), ("b", true), ("bc", false), ("acd", false)] {
        let mut membership = Membership::new(me("b"), true);
        membership.observe(&client(voters), 0);
        membership.observe(&client("b"), 1);
        assert_eq!(membership.view(1).joined, joined, "voters {voters}");
        membership.observe(&seen([node("c", 4)]), 2);
        assert!(membership.view(2).joined);
    }
}

#[test]
fn seeds_that_turn_out_to_be_this_node_make_a_cluster_of_one() {
    let mut membership = Membership::new(me("b"), true);
    membership.observe(&GossipState { seeds_are_me: true, ..GossipState::default() }, 0);
    assert!(membership.view(0).joined);
}

#[test]
fn dead_is_gossip_dead_and_a_ping_that_failed_afterwards() {
    let mut membership = three();
    membership.ping("a", false, 1);
    assert_eq!(ids(&membership.view(1)), ["a", "b", "c"], "gossip says live");
    assert!(membership.suspects().is_empty());
    membership.observe(&seen([dead(node("a", 2)), node("c", 3)]), 2);
    assert_eq!(ids(&membership.view(2)), ["a", "b", "c"], "not pinged since the verdict");
    let suspects = membership.suspects();
    assert_eq!(suspects, [node("a", 2).info]);
    membership.ping("a", true, 3);
    assert_eq!(ids(&membership.view(3)), ["a", "b", "c"]);
    assert_eq!(membership.suspects().len(), 1, "still to be pinged");
    membership.ping("a", false, 4);
    assert_eq!(ids(&membership.view(4)), ["b", "c"]);
    assert!(membership.suspects().is_empty());
    assert_eq!(membership.lost().len(), 1);
    membership.observe(&seen([dead(node("a", 2)), node("c", 3)]), 5);
    assert_eq!(ids(&membership.view(5)), ["b", "c"], "the same news do not revive it");
    membership.ping("a", true, 6);
    assert_eq!(ids(&membership.view(6)), ["a", "b", "c"], "reachable after all");
    membership.ping("a", false, 7);
    membership.observe(&seen([node("a", 2), node("c", 3)]), 8);
    assert_eq!(ids(&membership.view(8)), ["a", "b", "c"], "gossip hears it again");
}

#[test]
fn a_node_that_gossip_forgot_is_a_suspect_too() {
    let mut membership = three();
    membership.observe(&seen([node("c", 3)]), 1);
    assert_eq!(ids(&membership.view(1)), ["a", "b", "c"]);
    assert_eq!(membership.suspects().len(), 1);
}

#[test]
fn a_ping_alone_adds_no_member() {
    let mut membership = Membership::new(me("b"), true);
    membership.observe(&seen([dead(node("a", 2))]), 0);
    membership.ping("a", true, 1);
    membership.ping("z", true, 1);
    let view = membership.view(1);
    assert_eq!(ids(&view), ["b"]);
    assert!(!view.joined);
}

#[test]
fn the_epoch_is_new_only_when_the_view_changed() {
    let mut membership = three();
    let before = membership.view(0);
    membership.observe(&seen([node("a", 2), node("c", 3)]), 500);
    let after = membership.view(600);
    assert_eq!(after.epoch, before.epoch);
    assert_eq!(membership.known["a"].last_heard_ms, 500);
    let leaving = GossipPeer { phase: Phase::Leaving, ..node("a", 2) };
    membership.observe(&seen([leaving, node("c", 3)]), 700);
    assert_eq!(membership.view(700).epoch, before.epoch + 1);
    membership.set_phase(Phase::Leaving);
    assert_eq!(membership.view(700).epoch, before.epoch + 2);
    assert_eq!(membership.view(800).epoch, before.epoch + 2);
}

#[test]
fn a_restart_at_the_same_address_replaces_the_old_generation_at_once() {
    let mut membership = three();
    let restarted = with_generation(200, GossipPeer { phase: Phase::Joining, ..node("a", 2) });
    membership.observe(&seen([restarted, node("c", 3)]), 1);
    let view = membership.view(1);
    assert_eq!(ids(&view), ["a", "b", "c"]);
    assert_eq!(view.member("a").unwrap().info.generation, 200);
    assert_eq!(owners(&view), ["b", "c"]);
    assert!(membership.suspects().is_empty());
}

#[test]
fn a_restart_with_a_clock_set_back_is_taken_too() {
    let mut membership = three();
    membership.observe(&seen([with_generation(7, node("a", 2)), node("c", 3)]), 1);
    assert_eq!(membership.view(1).member("a").unwrap().info.generation, 7);
}

#[test]
fn a_silent_member_is_not_replaced_by_its_dead_predecessor() {
    let mut membership = three();
    membership.observe(&seen([with_generation(7, node("a", 2)), node("c", 3)]), 1);
    membership.observe(&seen([dead(node("a", 2)), node("c", 3)]), 2);
    assert_eq!(membership.view(2).member("a").unwrap().info.generation, 7);
    assert_eq!(membership.suspects()[0].generation, 7);
}

#[test]
fn a_second_address_waits_until_the_first_is_dead() {
    let mut membership = three();
    let second = with_generation(200, node("a", 9));
    membership.observe(&seen([second.clone(), node("a", 2), node("c", 3)]), 1);
    assert_eq!(membership.view(1).member("a").unwrap().info.address, address(2));
    membership.observe(&seen([second.clone(), dead(node("a", 2)), node("c", 3)]), 2);
    assert_eq!(membership.view(2).member("a").unwrap().info.address, address(2));
    membership.ping("a", false, 3);
    membership.observe(&seen([second, dead(node("a", 2)), node("c", 3)]), 4);
    let view = membership.view(4);
    assert_eq!((view.member("a").unwrap().info.address, view.member("a").unwrap().info.generation), (address(9), 200));
}

#[test]
fn of_two_unknown_addresses_the_ready_and_then_the_older_one_is_taken() {
    let older = node("a", 2);
    let newer = with_generation(200, node("a", 9));
    let chosen = |peers: Vec<GossipPeer>| {
        let mut membership = Membership::new(me("b"), true);
        membership.observe(&seen(peers), 0);
        membership.view(0).member("a").unwrap().info.address
    };
    assert_eq!(chosen(vec![newer.clone(), older.clone()]), address(2));
    assert_eq!(chosen(vec![newer, GossipPeer { phase: Phase::Joining, ..older }]), address(9));
}

#[test]
fn only_ready_members_own_and_clients_never_do() {
    let mut membership = three();
    let joining = GossipPeer { phase: Phase::Joining, ..node("a", 2) };
    let client = as_client(node("d", 4));
    let leaving = GossipPeer { phase: Phase::Leaving, ..node("e", 5) };
    membership.observe(&seen([joining, node("c", 3), client, leaving]), 1);
    let view = membership.view(1);
    assert_eq!(ids(&view), ["a", "b", "c", "d", "e"]);
    assert_eq!(owners(&view), ["b", "c"]);
}

#[test]
fn the_minority_of_a_partition_has_no_quorum() {
    let mut membership = three();
    declare_dead(&mut membership, &seen([node("c", 3)]), &["a"], 1);
    assert!(membership.view(1).quorum, "2 of 3");
    declare_dead(&mut membership, &seen([]), &["c"], 2);
    assert!(!membership.view(2).quorum, "1 of 3");
}

#[test]
fn at_exactly_half_the_lowest_node_id_decides() {
    for (other, expected) in [("a", false), ("c", true)] {
        let mut membership = member_of(&format!("b{other}"));
        membership.observe(&seen([node(other, 2)]), 0);
        declare_dead(&mut membership, &seen([]), &[other], 1);
        assert_eq!(membership.view(1).quorum, expected, "{other} is gone");
    }
}

#[test]
fn exactly_one_side_of_a_partition_has_the_quorum() {
    for size in 1..=7_u16 {
        for mask in 0..1_u16 << size {
            let others = |of: u16, alive: &dyn Fn(u16) -> bool| -> Vec<GossipPeer> {
                let ids = (0..size).filter(|other| *other != of);
                ids.map(|id| GossipPeer { live: alive(id), ..node(&id.to_string(), id + 10) }).collect()
            };
            let side = |id: u16| mask >> id & 1;
            let mut quorate = [0, 0];
            for id in 0..size {
                let mut membership = Membership::new(me(&id.to_string()), size > 1);
                membership.resume(set(1, &"0123456"[..size.into()]));
                membership.set_phase(Phase::Ready);
                membership.observe(&seen(others(id, &|_| true)), 0);
                membership.observe(&seen(others(id, &|other| side(other) == side(id))), 1);
                membership.suspects().iter().for_each(|suspect| membership.ping(&suspect.node_id, false, 2));
                quorate[usize::from(side(id))] += u32::from(membership.view(2).quorum);
            }
            let sizes = [size as u32 - mask.count_ones(), mask.count_ones()];
            assert!(
                quorate == [sizes[0], 0] || quorate == [0, sizes[1]],
                "{size} nodes, sides {mask:b}: {quorate:?} of {sizes:?}"
            );
            assert_ne!(quorate, [0, 0]);
        }
    }
}

#[test]
fn a_leave_across_a_partition_gives_the_minority_no_quorum() {
    let mut membership = three();
    let leaving = GossipPeer { phase: Phase::Leaving, ..node("c", 3) };
    declare_dead(&mut membership, &seen([dead(node("a", 2)), dead(node("c", 3))]), &["a", "c"], 1);
    assert!(!membership.view(1).quorum);
    // The partition heals. The first gossip is from c, which is leaving.
    membership.observe(&seen([leaving.clone()]), 2);
    assert!(membership.view(2).quorum, "b and c of three");
    let mut cut_off = three();
    declare_dead(&mut cut_off, &seen([dead(node("a", 2)), dead(node("c", 3))]), &["a", "c"], 1);
    assert!(!cut_off.view(1).quorum);
    cut_off.observe(&seen([dead(leaving)]), 2);
    assert!(!cut_off.view(2).quorum, "b of three: a may hold the lease");
    cut_off.observe(&seen([node("a", 2)]), 3);
    assert!(cut_off.view(3).quorum, "a and b");
}

#[test]
fn the_missing_are_remembered_for_ten_minutes() {
    let mut membership = three();
    declare_dead(&mut membership, &seen([]), &["a", "c"], 1_000);
    assert!(membership.view(REMEMBER_MS - 1).misses_anyone(), "last alive at 0");
    assert!(!membership.view(REMEMBER_MS).misses_anyone());
    membership.observe(&seen([]), REMEMBER_MS);
    assert!(membership.lost().is_empty());
}

#[test]
fn clients_and_the_joining_count_neither_way() {
    let mut membership = three();
    let client = |port| as_client(node(&format!("x{port}"), port));
    let joining = GossipPeer { phase: Phase::Joining, ..node("y", 8) };
    membership.observe(&seen([node("a", 2), node("c", 3), client(4), client(5), client(6), joining.clone()]), 1);
    declare_dead(&mut membership, &seen([client(4), client(5), client(6), joining]), &["a", "c"], 2);
    assert!(!membership.view(2).quorum, "1 of 3");
}

#[test]
fn a_voter_still_counts_after_a_restart_of_its_node() {
    let mut membership = three();
    let restarted = with_generation(200, GossipPeer { phase: Phase::Joining, ..node("a", 2) });
    membership.observe(&seen([restarted.clone(), node("c", 3)]), 1);
    declare_dead(&mut membership, &seen([restarted]), &["c"], 2);
    assert!(membership.view(2).quorum, "a and b of a, b, c");
    declare_dead(&mut membership, &seen([]), &["a"], 3);
    assert!(!membership.view(3).quorum, "b of a, b, c");
}

#[test]
fn a_host_that_comes_back_empty_gives_no_quorum() {
    let mut membership = three();
    declare_dead(&mut membership, &seen([replaced(node("a", 2))]), &["c"], 1);
    assert_eq!(ids(&membership.view(1)), ["a", "b"]);
    assert!(!membership.view(1).quorum, "c may have writes that the old a has confirmed");
    membership.forget(&["c".to_owned()]).unwrap();
    assert_eq!(*membership.vote(), set(3, "b"));
}

#[test]
fn a_voter_with_a_namesake_at_another_address_is_missing_until_it_is_forgotten() {
    let id_at = |port| crate::cluster::new_voter_id(kv_store::zone::Zone::NONE, address(port), GENERATION);
    let old = Voter { node_id: "a".into(), id: id_at(2) };
    let mut membership = member_of("");
    membership.resume(Vote::new(1, set(1, "bc").after(&old)));
    let mut namesake = node("a", 4);
    namesake.info.voter_id = id_at(4);
    membership.observe(&seen([namesake]), 0);
    assert_eq!(membership.missing(), ["a", "c"]);
    membership.forget(&["c".to_owned()]).unwrap();
    assert!(!membership.view(0).quorum, "the old a may be a quorum of a and b");
    membership.forget(&["a".to_owned()]).unwrap();
    assert_eq!(*membership.vote(), set(5, "b"));
}

#[test]
fn founders_have_no_quorum_until_all_agree() {
    let mut membership = Membership::new(me("b"), true);
    membership.set_phase(Phase::Ready);
    let mut elect = |a: Vote, c_is_live: bool, now_ms| {
        let c = GossipPeer { live: c_is_live, ..node("c", 3) };
        declare_dead(&mut membership, &seen([with_vote(a, node("a", 2)), c]), &["c"], now_ms);
        membership.elect(false, &|| false, now_ms);
        (membership.vote().clone(), membership.view(now_ms).quorum)
    };
    assert_eq!(elect(set(0, "abc"), true, 0), (set(0, "abc"), false));
    assert_eq!(elect(set(0, "ab"), false, 6_999), (set(0, "abc"), false), "c may have agreed with others");
    assert_eq!(elect(set(0, "ab"), false, 7_000), (set(1, "ab"), true));
}

#[test]
fn a_restarted_node_waits_for_the_founders_that_it_has_proposed() {
    let mut membership = Membership::new(me("b"), true);
    membership.resume(set(0, "bc"));
    membership.set_phase(Phase::Ready);
    membership.observe(&seen([with_vote(set(0, "ab"), node("a", 2))]), 0);
    for (now_ms, vote) in [(0, set(0, "abc")), (6_999, set(0, "abc")), (7_000, set(1, "ab"))] {
        membership.elect(false, &|| false, now_ms);
        assert_eq!(*membership.vote(), vote);
    }
}

#[test]
fn the_smaller_side_of_the_founders_waits_longer() {
    let mut membership = Membership::new(me("b"), true);
    membership.set_phase(Phase::Ready);
    membership.observe(&seen([node("a", 2)]), 0);
    declare_dead(&mut membership, &seen([dead(node("a", 2))]), &["a"], 1);
    for (now_ms, vote) in [(9_999, set(0, "ab")), (10_000, set(1, "b"))] {
        membership.elect(false, &|| false, now_ms);
        assert_eq!(*membership.vote(), vote);
    }
}

#[test]
fn a_node_learns_from_others_that_voters_which_it_has_never_met_have_left() {
    let leaver = |node_id, port| {
        let peer = GossipPeer { phase: Phase::Gone, ..node(node_id, port) };
        with_vote(Vote { left: [peer.info.voter()].into(), ..set(1, "xy") }, peer)
    };
    let vote_after = |node_id: &str, leavers: &[GossipPeer], other: GossipPeer| {
        let mut membership = Membership::new(me(node_id), true);
        membership.observe(&seen(leavers), 0);
        membership.elect(false, &|| false, 0);
        let peers: Vec<GossipPeer> = leavers.iter().cloned().map(dead).chain([other]).collect();
        declare_dead(&mut membership, &seen(peers), &["x", "y"], 1);
        membership.elect(false, &|| false, 1);
        Vote::parse(&membership.vote().to_string()).unwrap()
    };
    let unaware = vote_after("b", &[leaver("y", 5)], node("a", 2));
    assert_eq!(unaware.rank(), set(1, "xy").rank());
    let witness = vote_after("a", &[leaver("x", 4), leaver("y", 5)], with_vote(unaware, node("b", 3)));
    let told = vote_after("b", &[leaver("y", 5)], with_vote(witness, node("a", 2)));
    assert_eq!(told.rank(), set(0, "ab").rank());
}

#[test]
fn only_their_last_votes_let_a_node_go_on_without_a_leaving_majority() {
    let voters_after = |vote: Vote, casts_last_vote: bool| {
        let leaver = |node_id, port| {
            let peer = GossipPeer { phase: Phase::Gone, ..node(node_id, port) };
            let left = casts_last_vote.then(|| peer.info.voter()).into_iter().collect();
            dead(with_vote(Vote { left, ..vote.clone() }, peer))
        };
        let mut membership = three();
        declare_dead(&mut membership, &seen([leaver("a", 2), leaver("c", 3)]), &["a", "c"], 1);
        membership.view(1);
        membership.set_in_sync(Some(u64::MAX));
        membership.elect(false, &|| true, 1);
        membership.vote().voters.clone()
    };
    assert_eq!(voters_after(set(1, "abc"), true), set(3, "b").voters);
    assert_eq!(voters_after(set(1, "abc"), false), set(1, "abc").voters);
    assert_eq!(voters_after(set(3, "acd"), true), set(1, "abc").voters, "d goes on");
}

#[test]
fn a_node_accepts_a_ballot_only_after_a_view_with_every_live_member() {
    let newcomer = node("a", 2);
    let ballot = Ballot { round: 1, voter: newcomer.info.voter() };
    let mut membership = member_of("b");
    membership.set_in_sync(Some(u64::MAX));
    membership.view(0);
    membership.observe(&seen([with_vote(Vote { promised: Some(ballot.clone()), ..set(1, "b") }, newcomer)]), 1);
    membership.elect(true, &|| true, 1);
    assert_eq!((&membership.vote().promised, &membership.vote().accepted), (&Some(ballot.clone()), &None));
    membership.view(1);
    membership.elect(true, &|| true, 2);
    assert_eq!(membership.vote().accepted, Some(ballot));
}

#[test]
fn a_new_node_names_and_forgets_voters_that_it_has_never_met() {
    let mut membership = Membership::new(me("b"), true);
    membership.observe(&seen([with_vote(set(4, "xy"), node("a", 2))]), 0);
    membership.elect(false, &|| false, 0);
    assert_eq!(membership.missing(), ["x", "y"]);
    membership.forget(&membership.missing()).unwrap();
    assert_eq!(*membership.vote(), set(6, "ab"));
}

#[test]
fn the_set_of_a_dead_cluster_does_not_replace_that_of_a_running_one() {
    let mut membership = member_of("b");
    membership.observe(&seen([with_vote(set(9, "xy"), node("a", 2))]), 0);
    membership.elect(false, &|| false, 0);
    assert_eq!(*membership.vote(), set(1, "b"));
}

#[test]
fn a_node_of_another_protocol_is_in_no_view() {
    let far_ahead = "d is live and speaks protocol 6, 4 here: upgrade all hosts by one protocol at a time";
    let too_old = "d is live and speaks protocol 2, 4 here: upgrade all hosts to 0.4.0 first";
    for (protocol, phase, text) in [(6, Phase::Joining, far_ahead), (2, Phase::Ready, too_old)] {
        let mut other = GossipPeer { phase, ..node("d", 4) };
        other.info.protocol = protocol;
        let mut membership = three();
        membership.observe(&seen([node("a", 2), node("c", 3), other]), 1);
        let view = membership.view(1);
        assert_eq!(ids(&view), ["a", "b", "c"]);
        let found = view.incompatible.as_ref().unwrap();
        assert_eq!((found.to_string().as_str(), found.may_own), (text, phase == Phase::Ready));
    }
}

#[test]
fn a_client_judges_by_the_members_it_sees() {
    let mut membership = Membership::new(NodeInfo { client: true, ..me("b") }, true);
    membership.set_phase(Phase::Ready);
    membership.observe(&seen([GossipPeer { phase: Phase::Joining, ..node("a", 2) }]), 0);
    assert!(!membership.view(0).quorum, "there is no voter set");
    membership.observe(&seen([with_vote(set(1, "acd"), node("a", 2)), node("c", 3), node("d", 4)]), 1);
    membership.elect(false, &|| true, 1);
    assert!(membership.view(1).quorum);
    assert_eq!(owners(&membership.view(1)), ["a", "c", "d"]);
    declare_dead(&mut membership, &seen([node("c", 3)]), &["a", "d"], 2);
    assert!(!membership.view(2).quorum, "1 of 3");
}

#[test]
fn a_node_whose_id_is_taken_is_refused_after_two_seconds() {
    let mut membership = Membership::new(me("b"), true);
    let elder = with_generation(50, node("b", 7));
    membership.observe(&namesakes([elder.clone()]), 0);
    assert_eq!(membership.view(NAMESAKE_TIMEOUT_MS).refused, None);
    assert!(membership.suspects().is_empty(), "it would refuse the connection");
    let view = membership.view(NAMESAKE_TIMEOUT_MS + 1);
    let why = view.refused.as_deref().unwrap();
    assert!(why.contains("\"b\"") && why.contains("10.0.0.1:7"), "{why}");
    membership.set_phase(Phase::Ready);
    membership.observe(&GossipState { peers: vec![node("a", 2)], ..namesakes([elder]) }, 5_000);
    let view = membership.view(5_000);
    assert!(!view.quorum);
    assert_eq!(owners(&view), ["a"]);
    membership.observe(&seen([node("a", 2)]), 6_000);
    assert_eq!(membership.view(6_000).refused, None, "the other is gone");
}

#[test]
fn only_gossip_judges_a_node_with_the_same_id() {
    let mut membership = Membership::new(me("b"), true);
    membership.observe(&namesakes([with_generation(50, node("b", 7))]), 0);
    for ok in [true, false] {
        membership.ping("b", ok, 1);
        assert_eq!(membership.view(1).refused, None);
    }
    assert!(membership.view(NAMESAKE_TIMEOUT_MS + 1).refused.is_some());
    assert!(membership.suspects().is_empty());
}

#[test]
fn the_first_node_with_an_id_ignores_a_duplicate() {
    let mut membership = three();
    let newcomer = with_generation(200, GossipPeer { phase: Phase::Joining, ..node("b", 7) });
    membership.observe(&namesakes([newcomer.clone()]), 0);
    membership.ping("b", true, 1);
    assert_eq!(membership.view(60_000).refused, None);
    // A newcomer whose clock is behind remains the newcomer, even after it becomes ready.
    let mut membership = three();
    membership.observe(&namesakes([with_generation(50, newcomer.clone())]), 0);
    membership.observe(&namesakes([with_generation(50, GossipPeer { phase: Phase::Ready, ..newcomer })]), 1);
    assert_eq!(membership.view(60_000).refused, None);
    assert!(membership.suspects().iter().all(|suspect| suspect.node_id != "b"));
}

#[test]
fn of_two_duplicates_in_the_same_phase_the_older_stays() {
    let refused = |mine: Phase, theirs: Phase, generation: u64| {
        let mut membership = Membership::new(me("b"), true);
        membership.set_phase(mine);
        membership.observe(&namesakes([with_generation(generation, GossipPeer { phase: theirs, ..node("b", 7) })]), 0);
        membership.view(NAMESAKE_TIMEOUT_MS + 1).refused.is_some()
    };
    for phase in [Phase::Joining, Phase::Ready] {
        assert!(refused(phase, phase, GENERATION - 1));
        assert!(!refused(phase, phase, GENERATION + 1));
        assert!(!refused(phase, phase, GENERATION), "the lower address stays");
    }
    assert!(refused(Phase::Joining, Phase::Ready, GENERATION + 1));
}

#[test]
fn a_restart_is_not_a_duplicate_node_id() {
    let mut membership = Membership::new(me("b"), true);
    let same_address = with_origin(77, with_generation(50, node("b", 1)));
    let same_segment = with_origin(1, with_generation(50, node("b", 7)));
    membership.observe(&namesakes([same_address, same_segment]), 0);
    membership.ping("b", true, 1);
    assert_eq!(membership.view(60_000).refused, None);
    assert!(membership.suspects().is_empty());
}

#[test]
fn the_reply_time_of_a_quorum_is_that_of_its_oldest_reply() {
    // This node, "b", answers itself.
    fn answered_by_quorum(membership: &mut Membership, now_ms: u64, by: impl Fn(&str) -> Option<u64>) -> Option<u64> {
        membership.view(now_ms).voters.reached(|node_id| if node_id == "b" { Some(now_ms) } else { by(node_id) })
    }
    let mut membership = three();
    let answered = |a: Option<u64>, c: Option<u64>| {
        move |node_id: &str| match node_id {
            "a" => a,
            "c" => c,
            other => panic!("{other} is not asked"),
        }
    };
    assert_eq!(answered_by_quorum(&mut membership, 900, answered(Some(500), Some(700))), Some(700));
    assert_eq!(answered_by_quorum(&mut membership, 900, answered(Some(500), None)), Some(500));
    assert_eq!(answered_by_quorum(&mut membership, 900, answered(None, None)), None);
    // A member that is gone still counts: of four, half is enough only with the lowest node id.
    membership.resume(set(2, "abcd"));
    let both = |node_id: &str| if node_id == "a" { Some(500) } else { None };
    assert_eq!(answered_by_quorum(&mut membership, 1_100, both), Some(500));
    let other = |node_id: &str| if node_id == "c" { Some(500) } else { None };
    assert_eq!(answered_by_quorum(&mut membership, 1_100, other), None);
    let three = |node_id: &str| if node_id == "a" { Some(100) } else { Some(500) };
    assert_eq!(answered_by_quorum(&mut membership, 1_100, three), Some(500));
    // Alone in its cluster.
    let mut alone = member_of("b");
    assert_eq!(answered_by_quorum(&mut alone, 700, |_| None), Some(700));
}

fn joiner(node_id: &str, port: u16, generation: u64) -> GossipPeer {
    GossipPeer { phase: Phase::Joining, ..with_generation(generation, node(node_id, port)) }
}

#[test]
fn a_full_cluster_ignores_its_newest_joiner_until_there_is_room() {
    let mut membership = Membership { nodes_max: 3, ..member_of("ab") };
    membership.observe(&seen([node("a", 2), joiner("c", 3, 300), joiner("d", 4, 200)]), 0);
    assert_eq!(ids(&membership.view(0)), ["a", "b", "d"]);
    assert_eq!(membership.view(0).refused, None);
    membership.observe(&seen([dead(node("a", 2)), joiner("c", 3, 300), joiner("d", 4, 200)]), 0);
    assert!(membership.view(0).member("c").is_some());
}

#[test]
fn a_full_cluster_keeps_its_ready_members_and_a_voter_that_restarts() {
    let mut membership = Membership { nodes_max: 3, ..member_of("ab") };
    membership.observe(&seen([joiner("a", 2, 900), with_generation(800, node("c", 3)), joiner("d", 4, 200)]), 0);
    assert_eq!(ids(&membership.view(0)), ["a", "b", "c"]);
}

#[test]
fn the_joiner_of_a_full_cluster_says_why_it_waits() {
    let mut membership = Membership { nodes_max: 2, ..Membership::new(me("b"), true) };
    membership.observe(&seen([node("a", 2), as_client(node("c", 3))]), 0);
    assert!(membership.view(0).refused.as_ref().is_some_and(|why| why.contains("full with 2 hosts")));
    membership.observe(&seen([node("a", 2)]), 0);
    assert_eq!(membership.view(0).refused, None);
}
