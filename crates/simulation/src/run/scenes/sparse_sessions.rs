//! Above `copy_all_max`, a request runs on a host that has no copy of its session.

use kv_store::error::SessionRefusal;
use kv_store::record::{KeyBuf, KeyState};

use super::stage::{GOES_ON_MS, Stage, Traffic, is_placed};
use super::*;
use crate::history::Ret;
use crate::visitors::Data;

impl Stage {
    /// No host runs yet. The key is the session of the one visitor.
    pub fn with_a_visitor() -> Self {
        Self::with_a_visitor_among(&[0, 1, 2])
    }

    /// The same for these hosts, in the placement order of the session.
    fn with_a_visitor_among(order: &[HostIndex]) -> Self {
        let mut stage = Self::empty(order.len());
        let mut visitors = (0..10_000).map(|seed| Visitor::new(Random::new(seed)));
        let visitor = visitors.find(|it| is_placed(it.session(Use::Value).slot, order)).expect("a session of n0");
        stage.run.workload.keys[0] = visitor.session(Use::Value);
        stage.run.visitors.push(visitor);
        stage
    }

    /// Of three hosts, only n0 and n1 keep the session.
    fn with_a_session_that_n2_lacks() -> Self {
        let mut stage = Self::with_a_visitor();
        stage.run.world.config.copy_all_max = 2;
        stage.bring_up(&[0, 1, 2]);
        assert_eq!(stage.visit(0), Ok(None));
        stage.until("n1 has the session", |it| it.state(1).is_some());
        stage.until("n2 lacks the session", |it| it.state(2).is_none());
        stage
    }

    fn begin_visit(&mut self, place: HostIndex) {
        // A visitor pauses between its requests.
        self.run.pass(120);
        let Run { visitors, hosts, world, now, .. } = &mut self.run;
        visitors[0].begin(*now, &hosts[place..=place], &world.config, Injection::Nothing);
        assert!(visitors[0].is_busy());
    }

    /// What a request on this host reads.
    pub fn visit(&mut self, place: HostIndex) -> Result<Option<Data>, SessionRefusal> {
        self.begin_visit(place);
        self.until("the request has ended", |it| !it.run.visitors[0].is_busy());
        self.run.visitors[0].visits.last().and_then(|visit| visit.opened).expect("a request").1
    }
}

/// The owner falls silent between the read and the write. The write must not begin a new lineage.
#[test]
fn a_session_write_without_a_copy_counts_on_from_the_version_that_was_read() {
    let mut stage = Stage::with_a_session_that_n2_lacks();
    let over = stage.state(0).map(|state| state.incarnation);
    stage.cut(&[2], &[0, 1], Traffic::All);
    stage.call(2, Op::Set { value: "book".into(), ttl_ms: Some(60_000), kind: None, over });
    stage.heal();
    stage.until("the owner has the write", |it| it.has(0, b"book"));
}

#[test]
fn a_host_that_reaches_no_keeper_does_not_open_the_session_empty() {
    let mut stage = Stage::with_a_session_that_n2_lacks();
    stage.cut(&[2], &[0, 1], Traffic::All);
    assert_eq!(stage.visit(2), Err(SessionRefusal::Unreachable));
    stage.until("n2 has taken the slot over", |it| it.holds(2));
    assert_eq!(stage.visit(2), Err(SessionRefusal::Unreachable));
    stage.heal();
    assert_eq!(stage.visit(2), Ok(Some(Data { writes: 1, request: 0 })));
}

#[test]
fn a_session_that_has_expired_opens_empty_while_a_replica_answers() {
    let mut stage = Stage::with_a_session_that_n2_lacks();
    (0..2).for_each(|place| assert!(stage.store(place).drop_copy(stage.key())));
    stage.play(Fault::KillHost, &[0]);
    assert_eq!(stage.visit(2), Ok(None));
}

#[test]
fn an_owner_that_has_restarted_empty_does_not_answer_for_a_silent_replica() {
    let mut stage = Stage::with_a_session_that_n2_lacks();
    stage.cut(&[1], &[0, 2], Traffic::All);
    stage.play(Fault::KillHost, &[0]);
    stage.play(Fault::Start, &[0]);
    let answers = |it: &Stage| it.table(2).index_of("n0").is_some_and(|index| it.table(2).member(index).answers());
    stage.until("n2 has lost n1", |it| it.sees(2, 1).is_none());
    stage.until("the new n0 answers", |it| it.sees(2, 0) == Some(Phase::Joining) && answers(it));
    assert_eq!(stage.visit(2), Err(SessionRefusal::Unreachable));
}

/// The first replica has only just fallen silent, so it is still asked.
#[test]
fn a_silent_replica_does_not_hide_the_session_of_the_next_one() {
    let mut stage = Stage::with_a_visitor_among(&[0, 1, 2, 3]);
    stage.run.world.config.copy_all_max = 3;
    stage.run.world.config.replicas = 2;
    stage.bring_up(&[0, 1, 2, 3]);
    assert_eq!(stage.visit(0), Ok(None));
    stage.until("n2 has the session", |it| it.state(2).is_some());
    stage.until("n3 lacks the session", |it| it.state(3).is_none());
    stage.cut(&[2, 3], &[0, 1], Traffic::All);
    assert_eq!(stage.call(3, Op::Get { bytes: true }), Ret::Done(true));
    assert_eq!(stage.visit(3), Ok(Some(Data { writes: 1, request: 0 })));
}

#[test]
fn a_login_outlasts_the_empty_session_that_its_request_has_left_at_the_owner() {
    // The later write follows a second read.
    for (work_ms, lock_ttl_s) in [(40, 30), (250, 30), (40, 0)] {
        let mut stage = Stage::with_a_visitor();
        stage.run.world.config.copy_all_max = 2;
        stage.run.world.config.session_lock_ttl_s = lock_ttl_s;
        stage.bring_up(&[0, 1, 2]);
        stage.run.visitors[0].work_ms = Some(work_ms);
        stage.begin_visit(2);
        stage.until("n0 has the empty session", |it| it.has(0, b""));
        stage.run.pass(10);
        stage.cut(&[2], &[0, 1], Traffic::All);
        stage.until("the request has ended", |it| !it.run.visitors[0].is_busy());
        stage.heal();
        assert_eq!(stage.visit(0), Ok(Some(Data { writes: 1, request: 0 })), "{work_ms} ms, {lock_ttl_s} s");
    }
}

#[test]
fn a_member_without_the_owner_reads_what_a_client_has_written() {
    let mut stage = Stage::with_a_visitor();
    stage.run.hosts[2].client = true;
    stage.bring_up(&[0, 1, 2]);
    stage.run.pass(GOES_ON_MS);
    assert_eq!(stage.visit(1), Ok(None));
    stage.hold_back(0, 1);
    // A request that notices the fault would offer its write by itself.
    let written = Data { writes: 2, request: 1 };
    let value = written.text(0);
    stage.call(2, Op::Set { value: value.clone(), ttl_ms: Some(60_000), kind: None, over: None });
    assert!(stage.has(2, &value) && !stage.has(1, &value));
    assert_eq!(stage.visit(1), Ok(Some(written)));
}

#[test]
fn a_host_without_a_copy_offers_a_write_whose_release_is_not_confirmed() {
    let mut stage = Stage::with_a_session_that_n2_lacks();
    stage.run.pass(GOES_ON_MS);
    stage.run.visitors[0].work_ms = Some(40);
    stage.begin_visit(2);
    stage.run.pass(30);
    stage.hold_back(0, 1);
    let written = Data { writes: 2, request: 1 };
    let text = written.text(stage.run.visitors[0].padding);
    stage.until("n0 has the write", |it| it.has(0, &text));
    stage.until("the request has ended", |it| !it.run.visitors[0].is_busy());
    stage.play(Fault::KillHost, &[0]);
    assert_eq!(stage.visit(1), Ok(Some(written)));
}

#[test]
fn a_host_that_is_cut_off_reads_its_last_write_in_place_of_a_leftover_copy() {
    let mut stage = Stage::with_a_session_that_n2_lacks();
    stage.run.pass(GOES_ON_MS);
    let leftover = KeyState { key: KeyBuf::new(stage.key()), state: stage.state(0).expect("the session") };
    stage.store(2).apply_copy(&leftover, true);
    assert_eq!(stage.visit(2), Ok(Some(Data { writes: 1, request: 0 })));
    stage.cut(&[2], &[0, 1], Traffic::All);
    assert_eq!(stage.visit(2), Ok(Some(Data { writes: 2, request: 1 })));
}
