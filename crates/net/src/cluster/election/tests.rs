//! Tests the agreement on the voter set: under random delays and partitions, and beside namesakes.

use std::collections::{BTreeMap, BTreeSet};

use kv_store::zone::Zone;

use super::*;
use crate::cluster::new_voter_id;

const NAMES: [&str; 6] = ["a", "b", "c", "d", "e", "f"];

/// Votes arrive late and partitions change at random, so that ballots compete.
#[test]
fn partitions_yield_one_set_per_number_and_no_disjoint_quorums() {
    let mut changes = 0;
    let seeds = crate::load::size(6, 60);
    for seed in 0..seeds as u64 {
        let mut count = 0_u64;
        let mut below = |limit: usize| {
            count += 1;
            xxhash_rust::xxh3::xxh3_64_with_seed(&count.to_le_bytes(), seed) as usize % limit
        };
        let voters = NAMES.map(|name| Voter { node_id: name.into(), id: 1 });
        let first = Vote::new(1, voters[..3].iter().cloned().collect());
        let mut nodes = NAMES.map(|_| Election { vote: first.clone(), ..Election::default() });
        let mut heard = NAMES.map(|_| NAMES.map(|_| first.clone()));
        let (mut sees, mut chosen) = ([[true; 6]; 6], BTreeMap::new());
        for step in 0..3_000 {
            if step % 250 == 0 {
                let sides = NAMES.map(|_| below(3) == 0);
                sees = sides.map(|mine| sides.map(|theirs| (mine == theirs) != (below(8) == 0)));
            }
            let (me, from) = (below(6), below(6));
            if sees[me][from] {
                heard[me][from] = Vote::parse(&nodes[from].vote.to_string()).expect("its own text");
            }
            let elector = |at: usize| Elector {
                voter: &voters[at],
                phase: Phase::Ready,
                present: sees[me][at],
                vote: &heard[me][at],
            };
            let others: Vec<Elector<'_>> = (0..6).filter(|at| *at != me).map(elector).collect();
            let (now_ms, before) = (step * 100, nodes[me].vote.clone());
            let facts = Facts {
                voter: &voters[me],
                phase: Phase::Ready,
                in_sync_ms: Some(now_ms),
                has_lease: true,
                slots_are_owned: &|| true,
                knows_the_dead: false,
                now_ms,
            };
            nodes[me].follow(Some(&voters[me]), &others, BTreeSet::new());
            nodes[me].take_part(facts, &others);
            let Vote { number, voters, .. } = &nodes[me].vote;
            assert_eq!(chosen.entry(*number).or_insert_with(|| voters.clone()), voters, "seed {seed}, set {number}");
            if nodes[me].vote != before {
                let has_quorum = |side: u8| (0..6).any(|at| side & 1 << at != 0 && is_quorum_for(&nodes, at, side));
                assert!(!(1..32).any(|side| has_quorum(side) && has_quorum(!side)), "seed {seed}: {nodes:#?}");
            }
        }
        for (number, voters) in &chosen {
            assert!(chosen.get(&(number + 1)).is_none_or(|next| voters.toggled(next).len() == 1), "seed {seed}");
        }
        changes += chosen.len();
    }
    assert!(changes > 5 * seeds, "only {changes} sets were chosen");
}

/// The voter that has begun at this port in this generation.
fn voter(node_id: &str, port: u16, generation: u64) -> Voter {
    Voter { node_id: node_id.into(), id: new_voter_id(Zone::NONE, ([10, 0, 0, 1], port).into(), generation) }
}

/// The set on which the ready `nodes` agree, when they see only each other and begin with the set `first`.
fn set_after<const N: usize>(first: &[&Voter], nodes: [&Voter; N]) -> Vec<Voter> {
    let vote = Vote::new(1, first.iter().copied().cloned().collect());
    let mut elections = nodes.map(|_| Election { vote: vote.clone(), ..Election::default() });
    for step in 0..50 * N {
        let (me, now_ms, votes) = (step % N, step as u64 * 100, elections.clone().map(|it| it.vote));
        let elector = |at: usize| Elector { voter: nodes[at], phase: Phase::Ready, present: true, vote: &votes[at] };
        let others: Vec<Elector<'_>> = (0..N).filter(|at| *at != me).map(elector).collect();
        let facts = Facts {
            voter: nodes[me],
            phase: Phase::Ready,
            in_sync_ms: Some(now_ms),
            has_lease: true,
            slots_are_owned: &|| true,
            knows_the_dead: false,
            now_ms,
        };
        elections[me].follow(Some(nodes[me]), &others, nodes.into_iter().cloned().collect());
        elections[me].take_part(facts, &others);
    }
    assert!(elections.iter().all(|it| it.vote == elections[0].vote), "{elections:?}");
    elections[0].vote.voters.iter().cloned().collect()
}

#[test]
fn only_a_quorum_removes_a_voter_whose_namesake_has_another_address() {
    let (a, b, c) = (&voter("a", 1, 1), &voter("b", 2, 1), &voter("c", 3, 1));
    let (restarted, elsewhere, new_b) = (&voter("a", 1, 2), &voter("a", 4, 2), &voter("b", 5, 2));
    assert!(set_after(&[a, b], [elsewhere, b]).iter().eq([a, b]), "a may be a quorum behind a cut");
    assert!(set_after(&[a, b, c], [restarted, new_b, c]).iter().eq([a, b, c]), "b may still vote");
    assert!(set_after(&[a, b], [restarted, b]).iter().eq([restarted, b]));
    assert!(set_after(&[a, b, c], [elsewhere, b, c]).iter().eq([elsewhere, b, c]));
    assert!(set_after(&[a, b], [elsewhere, new_b]).iter().eq([elsewhere, new_b]), "all hosts have started again");
}

/// Whether node `at` has a quorum among the nodes of `side` (a bit mask) that vouch for it.
fn is_quorum_for(nodes: &[Election], at: usize, side: u8) -> bool {
    let vouches = |other: usize| side & 1 << other != 0 && (other == at || !nodes[other].is_outdated(&nodes[at].vote));
    nodes[at]
        .voters(|_| Some(1))
        .is_quorum(|node_id| NAMES.iter().position(|name| *name == node_id).is_some_and(vouches))
}
