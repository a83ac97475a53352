//! Scenes in which an owner goes, and has writes or terms that the others lack.

use super::*;

impl Deploy {
    /// The owner is ejected, and is about to give up its slots. It has just counted 7, and reaches no member.
    fn before_a_release(seed: u64) -> Self {
        let mut deploy = Self::new(seed);
        let [owner, successor, third] = deploy.order[..] else { panic!("three hosts") };
        let KeyUse { key, slot, .. } = deploy.run.workload.keys[0].clone();
        deploy.run.play(Fault::Slow { place: owner, delay_ms: (40, 60) });
        deploy.pass_until("ejection", |it| it.machine(owner).segment.annex().ejections.load(Ordering::Relaxed) != 0);
        deploy.cut(owner, successor, false);
        deploy.run.play(Fault::Slow { place: owner, delay_ms: (1, 3) });
        deploy.run.pass(950);
        deploy.run.play(Fault::Cut { lines: vec![(owner, third)], data: true, gossip: false });
        let term = deploy.machine(owner).segment.table().own_term(slot).expect("its slot");
        deploy.machine(owner).store.incr(key.as_key(), 7, None, WriteRole::Owner { term }).unwrap();
        deploy
    }

    fn state_at(&self, place: HostIndex) -> Option<State> {
        self.machine(place).store.state(self.run.workload.keys[0].key.as_key()).unwrap()
    }
}

/// Needs the wait for an acknowledgement before the release.
#[test]
fn an_ejected_owner_delivers_its_last_increments_before_it_gives_up_its_slots() {
    for mut deploy in crate::seeds(4).map(Deploy::before_a_release) {
        let [owner, successor, third] = deploy.order[..] else { panic!("three hosts") };
        deploy.run.pass(400);
        deploy.run.play(Fault::Mend { lines: vec![(owner, third)] });
        deploy.pass_until_it_holds(successor, deploy.run.workload.keys[0].slot);
        assert_eq!(deploy.state_at(successor).as_ref().and_then(counter_value), Some(7), "seed {}", deploy.run.seed);
    }
}

/// Needs an acknowledgement that says whether its sender has to pull.
#[test]
fn an_ejected_owner_keeps_its_slots_until_a_member_has_pulled_a_lost_batch() {
    for mut deploy in crate::seeds(2).map(Deploy::before_a_release) {
        let (owner, third, slot) = (deploy.order[0], deploy.order[2], deploy.run.workload.keys[0].slot);
        deploy.run.pass(100);
        deploy.run.play(Fault::Mend { lines: vec![(owner, third)] });
        deploy.run.play(Fault::Break(owner, third));
        deploy.run.play(Fault::PauseInShards { place: third, keys: 0..1 });
        deploy.run.pass(500);
        deploy.run.play(Fault::PauseInShards { place: third, keys: 0..0 });
        deploy.pass_until("release", |it| !it.machine(owner).segment.table().holds(slot));
        assert_eq!(deploy.state_at(third).as_ref().and_then(counter_value), Some(7), "seed {}", deploy.run.seed);
    }
}

/// Needs a vote that waits for the keys of a leaving owner.
#[test]
fn hosts_without_the_lock_of_a_leaving_owner_become_no_quorum() {
    for mut deploy in crate::seeds(2).map(Deploy::new) {
        let [owner, successor, third] = deploy.order[..] else { panic!("three hosts") };
        deploy.cut(owner, successor, false);
        deploy.cut(owner, 3, false);
        deploy.run.pass(100);
        assert!(deploy.lock(owner));
        deploy.run.play(Fault::Leave(owner));
        deploy.run.play(Fault::Start(3));
        for _ in 0..150 {
            deploy.run.pass(20);
            let view = deploy.run.hosts[third].process.as_ref().expect("a node").node.peers.view();
            let lacks_it = |voter: &str| {
                [successor, 3].iter().any(|it| voter == format!("n{it}") && deploy.state_at(*it).is_none())
            };
            assert!(!view.voters.is_quorum(lacks_it), "seed {}: {:?}", deploy.run.seed, view.voters);
        }
        deploy.assert_heals();
        assert!(!deploy.lock(successor));
    }
}

/// Needs a takeover that counts from the highest term of all slots. Behind a partition, the last owner may have handed
/// the slot to a host that has such a term.
#[test]
fn the_term_of_a_takeover_is_above_those_of_all_other_slots() {
    let mut deploy = Deploy::new(1);
    let [owner, successor, third] = deploy.order[..] else { panic!("three hosts") };
    for fault in [Fault::KillHost, Fault::Start, Fault::KillHost, Fault::Start] {
        deploy.run.play(fault(third));
        deploy.run.pass(4_000);
    }
    let term = |deploy: &Deploy, slot: u16| deploy.machine(successor).segment.table().term(slot);
    let highest = (0..placement::SLOTS as u16).map(|slot| term(&deploy, slot)).max();
    let slot = deploy.run.workload.keys[0].slot;
    deploy.run.play(Fault::KillHost(owner));
    deploy.pass_until_it_holds(successor, slot);
    assert!(Some(term(&deploy, slot)) > highest);
}

/// The new hosts cannot tell this from a first start, so they found a cluster.
#[test]
fn a_host_that_is_paused_while_all_others_come_back_empty_keeps_its_counts() {
    for mut deploy in crate::seeds(3).map(Deploy::new) {
        deploy.fill();
        deploy.run.play(Fault::StopNode { place: 2, until: deploy.run.now + 3_000 });
        [Fault::KillHost(0), Fault::KillHost(1), Fault::Start(0), Fault::Start(1)]
            .into_iter()
            .for_each(|fault| deploy.run.play(fault));
        deploy.fill();
        assert!(deploy.machine(0).holds_lease_at(deploy.run.now));
        deploy.run.pass(500 + AGREE_WITHIN_MS);
        assert_eq!(deploy.run.all_ready(), Ok(()));
        for (place, name) in (0..600).map(|at| (at % 3, format!("u{}", at / 3))) {
            let state = deploy.machine(place).store.state(Key { namespace: b"", name: name.as_bytes() }).unwrap();
            assert_eq!(state.as_ref().and_then(counter_value), Some(2), "seed {}: {name}", deploy.run.seed);
        }
    }
}
