//! A host leaves while one of its requests has a session open.

use kv_store::record::SESSION_PREFIX;
use kv_store::segment::table::NodeState;

use super::*;

impl Deploy {
    /// Begins a request on this host. All such requests have the same session.
    fn visit(&mut self, place: HostIndex) {
        let mut visitor = Visitor::new(Random::new(self.run.seed));
        visitor.begin(self.run.now, &self.run.hosts[place..=place], &self.run.world.config, Injection::Nothing);
        self.run.visitors.push(visitor);
    }

    /// Has a request of host 2 lock its session and never end. Returns when that host's node closes.
    fn closing_with_open_session(seed: u64) -> Self {
        let mut deploy = Self::new(seed);
        deploy.visit(2);
        let name = [SESSION_PREFIX, deploy.run.visitors[0].id.as_bytes(), b"}:lock"].concat();
        // At the start of a leave, a node frees the locks of its own process. In the simulation these are all locks.
        let paused = std::mem::take(&mut deploy.run.visitors);
        deploy.run.play(Fault::Leave(2));
        deploy.pass_until("leave", |it| it.machine(2).segment.table().state() == NodeState::Leaving);
        deploy.run.visitors = paused;
        deploy
            .pass_until("lock", |it| it.machine(2).store.state(Key { namespace: b"", name: &name }).unwrap().is_some());
        deploy.run.visitors.clear();
        deploy.pass_until("end of the lease", |it| !it.machine(2).holds_lease_at(it.run.now));
        deploy
    }

    fn assert_session_opens_soon(&mut self) {
        self.visit(0);
        self.pass_until("end of the request", |it| !it.run.visitors[0].is_busy());
        let visit = &self.run.visitors[0].visits[0];
        assert!(matches!(visit.opened, Some((at, Ok(_))) if at < visit.at + 300), "seed {}: {visit:?}", self.run.seed);
    }
}

#[test]
fn no_request_waits_for_the_session_lock_of_a_host_that_has_left() {
    for mut deploy in crate::seeds(4).map(Deploy::closing_with_open_session) {
        deploy.pass_until("end of the host", |it| it.run.hosts[2].machine.is_none());
        deploy.assert_session_opens_soon();
    }
}

#[test]
fn no_request_waits_for_the_session_lock_of_a_node_that_closes_slowly() {
    for mut deploy in crate::seeds(4).map(Deploy::closing_with_open_session) {
        // The cut must not hold back the reply that releases the slots.
        let is_taken = |it: &Deploy, slot| it.run.holds(0, slot) || it.run.holds(1, slot);
        deploy.pass_until("end of the handover", |it| (0..SLOTS as u16).all(|slot| is_taken(it, slot)));
        // The node stays for increments that it cannot deliver.
        deploy.cut(2, 1, false);
        for name in (0..20).map(|at| format!("u{at}")) {
            let key = Key { namespace: b"", name: name.as_bytes() };
            deploy.machine(2).store.incr(key, 1, None, WriteRole::Degraded).expect("an increment");
        }
        deploy.assert_session_opens_soon();
        assert!(deploy.run.hosts[2].machine.is_some(), "seed {}: it has left already", deploy.run.seed);
    }
}
