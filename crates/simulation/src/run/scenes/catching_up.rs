//! A host falls behind or joins. These scenes count the bytes that it is sent.

use std::ops::Range;

use kv_store::record::KeyBuf;

use super::stage::{Stage, is_placed};
use super::*;

const PAGE_LEN: usize = 20_000;
const PAGES: usize = 400;

/// Pings, digests and the heads of states take at most so many bytes of one line during a scene.
const CHATTER: usize = 400_000;

/// The bytes of large values that can be on their way to a peer: the window, and one batch.
const WINDOW: usize = 800_000;

/// Three hosts that all have the bytes of some pages. n0 owns the pages, whichever hosts join.
struct Site {
    stage: Stage,
    pages: Vec<KeyBuf>,
}

/// Keys of n0, with names of `len` bytes.
fn keys(len: usize) -> impl Iterator<Item = KeyBuf> {
    let names = (0..).map(move |number: u32| format!("{number:x>len$}"));
    let own = names.filter(|name| is_placed(placement::slot(name.as_bytes()), &[0]));
    own.map(|name| KeyBuf::new(Key { namespace: b"", name: name.as_bytes() }))
}

impl Site {
    fn new() -> Self {
        Self::on(Stage::empty(3))
    }

    fn on(mut stage: Stage) -> Self {
        stage.run.memory = 32 << 20;
        stage.run.world.config.replicas = 2;
        stage.bring_up(&[0, 1, 2]);
        let mut site = Self { stage, pages: keys(8).take(PAGES).collect() };
        site.write(0..PAGES, b'a');
        site.until_has(1, 0..PAGES, b'a');
        site.until_has(2, 0..PAGES, b'a');
        site.stage.until("all read their copies", |it| (0..3).all(|place| it.table(place).is_complete()));
        site
    }

    fn role(&self, key: &KeyBuf) -> WriteRole {
        let term = self.stage.table(0).own_term(placement::slot(key.as_key().name));
        WriteRole::Owner { term: term.expect("a slot of n0") }
    }

    fn set(&self, key: &KeyBuf, value: &[u8]) {
        self.stage.store(0).set(key.as_key(), value, None, self.role(key)).expect("room");
    }

    fn write(&self, pages: Range<usize>, letter: u8) {
        self.pages[pages].iter().for_each(|key| self.set(key, &[letter; PAGE_LEN]));
    }

    #[track_caller]
    fn until_has(&mut self, place: HostIndex, pages: Range<usize>, letter: u8) {
        for key in &self.pages[pages] {
            let has_come = self.stage.comes_within(10_000, |it| letter_of(it, place, key) == Some(letter));
            assert!(has_come, "n{place} lacks {key:?}");
        }
    }

    /// The bytes that n0 has sent to a host.
    fn sent(&self, to: HostIndex) -> usize {
        self.stage.run.world.network.lock().bytes(0, to) as usize
    }

    /// Lets a needless pull happen first.
    #[track_caller]
    fn assert_sent_at_most(&mut self, to: HostIndex, before: usize, bytes: usize) {
        self.stage.run.pass(500);
        let sent = self.sent(to) - before;
        assert!(sent <= bytes + CHATTER, "n{to} was sent {sent} bytes, and needed {bytes}");
        self.stage.run.assert_invariants_held();
    }

    fn pause(&mut self, place: HostIndex, ms: u64) {
        let until = self.stage.run.now + ms;
        self.stage.run.play(Fault::StopHost { place, until });
    }

    /// Lets n0 send its changes to n2, and loses them with the connection.
    fn lose_batches(&mut self) {
        self.stage.hold_back(0, 2);
        self.stage.run.pass(IN_FLIGHT_MS);
        self.stage.run.play(Fault::Break(0, 2));
    }
}

/// The first byte of a value whose bytes this host has.
fn letter_of(stage: &Stage, place: HostIndex, key: &KeyBuf) -> Option<u8> {
    let state = stage.store(place).state(key.as_key()).expect("a free shard")?;
    kv_store::store::text_of(&state).map(|text| text[0])
}

#[test]
fn a_paused_host_gets_each_changed_value_once() {
    let mut site = Site::new();
    let before = site.sent(2);
    site.pause(2, 400);
    for letter in b'b'..=b'k' {
        site.write(0..100, letter);
        site.stage.run.pass(IN_FLIGHT_MS);
    }
    assert!(site.sent(2) - before <= WINDOW + CHATTER, "a call would wait behind all this");
    site.until_has(2, 0..100, b'k');
    site.assert_sent_at_most(2, before, WINDOW + 100 * PAGE_LEN);
}

#[test]
fn a_lost_connection_costs_only_its_batches() {
    let mut site = Site::new();
    let before = site.sent(2);
    site.write(0..10, b'b');
    site.lose_batches();
    site.stage.mend(&[0], &[2]);
    site.until_has(2, 0..10, b'b');
    site.assert_sent_at_most(2, before, 20 * PAGE_LEN);
}

/// n2 has stored a batch that n0 takes for lost.
#[test]
fn a_lost_acknowledgement_costs_only_its_batch() {
    let mut site = Site::new();
    let before = site.sent(2);
    site.stage.hold_back(2, 0);
    site.write(0..10, b'b');
    site.until_has(2, 0..10, b'b');
    site.stage.run.play(Fault::Break(0, 2));
    site.stage.mend(&[0], &[2]);
    site.assert_sent_at_most(2, before, 20 * PAGE_LEN);
}

/// The first batches are too old when they arrive. The later ones are in time, and follow a hole.
#[test]
fn late_batches_start_no_pull() {
    let mut site = Site::new();
    let before = site.sent(2);
    site.stage.run.world.network.lock().slow(0, 2, (1_200, 1_200));
    for page in 0..10 {
        site.write(page..page + 1, b'b');
        site.stage.run.pass(100);
        site.stage.run.world.network.lock().slow(0, 2, crate::faults::DELAY_MS);
    }
    site.until_has(2, 0..10, b'b');
    site.assert_sent_at_most(2, before, 20 * PAGE_LEN);
}

#[test]
fn a_delete_arrives_although_the_owner_has_freed_its_tombstone() {
    let mut site = Site::new();
    let key = site.pages[0].clone();
    assert_eq!(site.stage.store(0).del(key.as_key(), site.role(&key)), Ok(true));
    site.lose_batches();
    site.stage.store(0).drop_copy(key.as_key());
    assert_eq!(site.stage.store(0).state(key.as_key()), Ok(None));
    site.stage.mend(&[0], &[2]);
    // Anti-entropy would leave no tombstone.
    let has_tombstone =
        |it: &Stage| it.store(2).state(key.as_key()).is_ok_and(|it| it.is_some_and(|it| it.is_tombstone()));
    site.stage.until("n2 has the delete", has_tombstone);
}

#[test]
fn the_request_ids_of_a_lost_batch_follow_its_states() {
    let mut site = Site::new();
    site.stage.hold_back(0, 2);
    site.stage.count(1, 7);
    let ids_at = |it: &Stage, place| it.store(place).applied_lately(64).expect("a free lock");
    let ids = ids_at(&site.stage, 0);
    let has_ids = |it: &Stage| ids.iter().all(|of_stream| ids_at(it, 2).contains(of_stream));
    site.write(0..PAGES, b'b');
    site.lose_batches();
    assert!(!has_ids(&site.stage));
    site.stage.mend(&[0], &[2]);
    site.stage.until("n2 has the ids", has_ids);
    assert!(site.stage.has(2, b"7"));
}

#[test]
fn a_lock_passes_the_backlog_and_reads_go_to_the_owner_meanwhile() {
    let mut site = Site::new();
    site.stage.run.play(Fault::Slow { place: 0, delay_ms: (12, 12) });
    site.write(0..PAGES, b'b');
    site.stage.run.pass(IN_FLIGHT_MS);
    assert!(site.stage.lock(0, "first"));
    assert!(site.stage.has(1, b"first") || site.stage.has(2, b"first"));
    site.stage.until("n2 asks the owners", |it| !it.table(2).is_complete());
    for place in [1, 2] {
        assert!(site.pages.iter().any(|key| letter_of(&site.stage, place, key) == Some(b'a')));
    }
    site.stage.until("n2 reads its copies", |it| it.table(2).is_complete());
    assert!(site.pages.iter().all(|key| letter_of(&site.stage, 2, key) == Some(b'b')));
}

/// Small keys fill the whole window, so the lock goes to the backlog too.
#[test]
fn a_lock_in_the_backlog_takes_one_round_trip() {
    let mut site = Site::new();
    site.stage.run.play(Fault::Slow { place: 0, delay_ms: (12, 12) });
    keys(1_000).take(5_000).for_each(|key| site.set(&key, b"b"));
    assert!(site.stage.lock(0, "first"));
    assert!(site.stage.has(1, b"first") || site.stage.has(2, b"first"));
    site.stage.heal();
}

#[test]
fn a_host_pulls_all_keys_if_its_backlog_is_too_long() {
    let mut site = Site::new();
    let before = site.sent(2);
    site.pause(2, 400);
    for key in keys(1_000).take(14_000) {
        site.set(&key, b"b");
        site.pages.push(key);
    }
    site.until_has(2, PAGES..PAGES + 14_000, b'b');
    assert!(site.sent(2) - before > PAGES * PAGE_LEN + 14_000 * 1_000, "the backlog has no bound");
}

#[test]
fn only_the_joining_host_gets_values_and_each_of_them_once() {
    let mut site = Site::new();
    let before = [1, 2].map(|place| site.sent(place));
    site.stage.bring_up(&[3]);
    for key in &site.pages {
        let order = ranking(placement::slot(key.as_key().name), &["n0", "n1", "n2", "n3"]);
        let is_in_place = |it: &Stage| (0..4).all(|rank| letter_of(it, order[rank], key).is_some() == (rank < 3));
        assert!(site.stage.comes_within(15_000, is_in_place), "{key:?} is not on just its owner and replicas");
    }
    let kept = site.pages.iter().filter(|key| letter_of(&site.stage, 3, key).is_some()).count();
    site.assert_sent_at_most(3, 0, kept * PAGE_LEN + CHATTER);
    site.assert_sent_at_most(1, before[0], CHATTER);
    site.assert_sent_at_most(2, before[1], CHATTER);
}
