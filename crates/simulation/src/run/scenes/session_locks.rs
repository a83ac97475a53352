//! A request finds its session locked, and cannot ask the holder.

use kv_store::record::SESSION_PREFIX;
use kv_store::segment::holder::Holder;

use super::stage::{Stage, Traffic, is_placed};
use super::*;

/// The longest wait of a request after a fault, in milliseconds.
const OPENS_WITHIN_MS: u64 = 1_200;

fn lock_of(visitor: &Visitor) -> KeyUse {
    let name = [SESSION_PREFIX, visitor.id.as_bytes(), b"}:lock"].concat();
    let key = KeyBuf::new(Key { namespace: b"", name: &name });
    KeyUse { key, slot: placement::slot(&name), usage: Use::Value }
}

impl Stage {
    fn add_visitor_of_n0(&mut self) {
        let mut visitors = (0..10_000).map(|seed| Visitor::new(Random::new(seed)));
        let visitor = visitors.find(|it| is_placed(lock_of(it).slot, &[0, 1, 2])).expect("a session of n0");
        self.run.workload.keys[0] = lock_of(&visitor);
        self.run.visitors.push(visitor);
    }

    /// Five hosts and one visitor. The key is the lock of its session, and a request on n4 holds it.
    fn with_a_locked_session(small_value_max: u32) -> Self {
        let mut stage = Self::empty(5);
        stage.run.world.config.small_value_max = small_value_max;
        stage.add_visitor_of_n0();
        stage.bring_up(&[0, 1, 2, 3, 4]);
        let token = Holder::token(stage.run.origin(4));
        stage.call(4, Op::Cas { expected: None, new: Some(token.into()), ttl_ms: Some(60_000), kind: None });
        stage.until("all hosts know the lock", |it| (0..5).all(|place| it.state(place).is_some()));
        stage
    }

    /// Raises the timeout of these hosts to a second.
    fn note_a_peak(&mut self, places: &[HostIndex]) {
        for _ in 0..5 {
            self.run.pass(100);
            for store in places.iter().map(|place| self.store(*place)) {
                store.segment().annex().delays.note(std::time::Duration::from_millis(900), store.clock().now_ms());
            }
        }
    }

    #[track_caller]
    fn assert_session_opens(&mut self, place: HostIndex) {
        let Run { visitors, hosts, world, now, .. } = &mut self.run;
        visitors[0].begin(*now, &hosts[place..=place], &world.config, Injection::Nothing);
        self.until("the request has ended", |it| !it.run.visitors[0].is_busy());
        let visit = &self.run.visitors[0].visits[0];
        assert!(matches!(visit.opened, Some((at, Ok(_))) if at < visit.at + OPENS_WITHIN_MS), "{visit:?}");
    }
}

/// With a small `ephpm_kv.small_value_max`, a lock is a large value. Its placeholder names no holder.
#[test]
fn no_request_waits_for_a_session_lock_whose_bytes_are_out_of_reach() {
    let mut stage = Stage::with_a_locked_session(10);
    stage.play(Fault::KillHost, &[4]);
    stage.bring_up(&[4]);
    stage.cut(&[0, 1], &[2, 3, 4], Traffic::All);
    stage.until("n2 has taken the slot over", |it| it.is_authority(2));
    assert!(stage.has_placeholder(2));
    stage.assert_session_opens(2);
}

/// Needs the node to end the lock: a request replaces it only under the lease.
#[test]
fn a_host_without_the_lease_does_not_wait_for_the_session_lock_of_a_dead_host() {
    let mut stage = Stage::with_a_locked_session(512);
    stage.play(Fault::KillHost, &[4]);
    stage.until("n3 knows of the death", |it| it.sees(3, 4).is_none());
    stage.heal();
    // n3 takes no new lease while a member is silent.
    stage.cut(&[3], &[2], Traffic::Tcp);
    stage.table(3).revoke_lease();
    stage.assert_session_opens(3);
    assert!(!stage.has_lease(3));
}

/// A waiter asks the new segment until its view shows the restart.
#[test]
fn a_restarted_host_gives_up_the_session_locks_of_its_previous_segment() {
    let mut stage = Stage::with_a_locked_session(512);
    let key = KeyBuf::new(stage.key());
    let token = stage.state(0).as_ref().and_then(kv_store::store::text_of).expect("the lock");
    assert!(!stage.node(4).router.is_orphan(&key, &token));
    stage.play(Fault::KillHost, &[4]);
    stage.play(Fault::Start, &[4]);
    assert!(stage.node(4).router.is_orphan(&key, &token));
}

/// Each call to the silent owner takes a second now, and a session makes several.
#[test]
fn a_request_waits_only_once_for_an_owner_that_falls_silent_after_a_peak() {
    let mut stage = Stage::empty(3);
    stage.run.world.config.timeout_max_ms = 1_000;
    stage.add_visitor_of_n0();
    stage.bring_up(&[0, 1, 2]);
    stage.note_a_peak(&[2]);
    stage.cut(&[0], &[1, 2], Traffic::Tcp);
    stage.assert_session_opens(2);
}

/// Above `copy_all_max`, the lock needs every replica.
#[test]
fn a_request_waits_only_once_for_a_replica_that_falls_silent_after_a_peak() {
    let mut stage = Stage::empty(3);
    stage.run.world.config.timeout_max_ms = 1_000;
    stage.run.world.config.copy_all_max = 2;
    stage.add_visitor_of_n0();
    stage.bring_up(&[0, 1, 2]);
    stage.note_a_peak(&[0, 2]);
    stage.cut(&[1], &[0, 2], Traffic::Tcp);
    stage.assert_session_opens(2);
}
