//! Delivers a few states of one key in all orders, each any number of times, and demands one result.

use bytes::Bytes;

use super::*;
use crate::record::{EndMarker, Lane, Name, Opening, Series, Stamp, round_of};
use crate::store::memory::item::{Absence, Form};

const KEY: Key<'static> = Key { namespace: b"", name: b"key" };
const NOW_MS: u64 = 1_000;

/// The origins. web1 is the first owner, and web3 takes over.
const WEB1: u64 = 0x11;
const WEB2: u64 = 0x21;
const WEB3: u64 = 0x31;
const WEB4: u64 = 0x41;
const FIRST: Term = Term::from_bits(1 << 32 | WEB1);
const SECOND: Term = Term::from_bits(2 << 32 | WEB3);

fn at(seconds: u64) -> Stamp {
    Stamp::at_ms(seconds * 1_000)
}

fn begun(origin: u64, seconds: u64) -> Incarnation {
    Incarnation { stamp: at(seconds), origin }
}

fn state(term: Term, seconds: u64, incarnation: Incarnation, body: Body) -> State {
    State { term, stamp: at(seconds), incarnation, ttl_ms: None, diverged: None, kind: None, body }
}

/// A set by the owner in `term`.
fn value(term: Term, seconds: u64, text: &'static str) -> State {
    state(term, seconds, begun(u64::from(term.to_bits() as u32), seconds), Body::Bytes(text.into()))
}

/// The state that an owner has begun with its first share.
fn counter(term: Term, incarnation: Incarnation, shares: &[Share]) -> State {
    state(term, incarnation.stamp.wall_ms() / 1_000, incarnation, Body::Counter(shares.iter().copied().collect()))
}

/// A counter that has begun without an owner.
fn degraded(share: Share) -> State {
    state(Term::NONE, 0, share.incarnation, Body::Counter(Shares::only(share)))
}

/// A reading of the share with which an owner has begun `incarnation`.
fn first(incarnation: Incarnation, seconds: u64, amount: i64) -> Share {
    Share::new(incarnation, Name::Plain(incarnation.origin), at(seconds), amount)
}

/// A reading of what `origin` has counted without the owner.
fn detached(incarnation: Incarnation, origin: u64, seconds: u64, amount: i64) -> Share {
    let name = Name::Opened(Lane::Detached, Opening::new(round_of(incarnation.stamp), origin));
    Share::new(incarnation, name, at(seconds), amount)
}

fn placeholder(of: &State) -> State {
    State { body: Body::Placeholder { len: of.byte_len().unwrap() }, ..of.clone() }
}

fn raised(of: &State) -> State {
    State { term: SECOND.raised(), ..of.clone() }
}

fn expiring(of: &State, term: Term, seconds: u64) -> State {
    State { term, stamp: at(seconds), ttl_ms: Some(60_000), ..of.clone() }
}

fn deleted(of: &State, term: Term, seconds: u64) -> State {
    state(term, seconds, of.incarnation, Body::Tombstone(of.body.shares().clone()))
}

/// `write` as a diverged write over `base`, which continues the series of that one.
fn diverged(write: State, base: &State, seconds: u64) -> State {
    let series = base.diverged.map_or(Series::default(), |it| it.series).next(at(seconds));
    let sets = write.incarnation != base.incarnation;
    let diverged = Some(Diverged { series, ..Diverged::new(at(seconds), 0, sets) });
    State { term: base.term, stamp: base.stamp, diverged, ..write }
}

fn diverged_set(base: &State, origin: u64, seconds: u64, text: &'static str) -> State {
    diverged(State { incarnation: begun(origin, seconds), ..value(FIRST, seconds, text) }, base, seconds)
}

#[derive(Clone, Debug)]
enum Message {
    FromOwner(State),
    FromPeer(State),
    /// The receiver is the owner in [`SECOND`].
    HandedOff(State),
}
use Message::{FromOwner, FromPeer, HandedOff};

/// A host that saves the decisions in a variable.
#[derive(Clone, Debug, PartialEq)]
struct Host {
    origin: u64,
    entry: Option<Item>,
    bytes: Bytes,
}

/// What a reader sees, and what later merges go by.
#[derive(Debug, Default, PartialEq)]
struct Outcome {
    text: Option<String>,
    ttl_ms: Option<u64>,
    order: (Term, Stamp),
    incarnation: Incarnation,
    is_diverged: bool,
    shares: Vec<(Incarnation, Name, i64)>,
}

impl Host {
    fn empty(origin: u64) -> Self {
        Self { origin, entry: None, bytes: Bytes::new() }
    }

    /// A host that has made `state` itself, and counts in its share.
    fn writer_of(origin: u64, state: &State, flags: u64) -> Self {
        let mut item = item_of(state, NOW_MS, true);
        item.flags |= flags;
        item.shares.list.iter_mut().for_each(|share| share.is_open = share.name.is_of(origin));
        Self { origin, entry: Some(item), bytes: text_of(state).unwrap_or_default() }
    }

    /// Every new stamp is the same, so that repetitions reach only finitely many entries.
    fn decide<T>(&self, sender_owns: bool, decision: impl FnOnce(&Facts<'_>) -> T) -> T {
        let stamp = OnceCell::new();
        let is_free = |wanted| wanted > self.entry.as_ref().map_or(Stamp::NONE, |it| it.stamp);
        decision(&Facts {
            key: KEY,
            origin: self.origin,
            now_ms: NOW_MS,
            stamp_for: &|wanted| *stamp.get_or_init(|| if is_free(wanted) { wanted } else { at(100) }),
            first_opening: Stamp::NONE,
            absence: Absence::default(),
            sender_owns,
            is_isolated: false,
            is_owed_to_drain: false,
            is_in_doubt: false,
            needs_tombstone: false,
        })
    }

    fn rescued(&self, theirs: &State) -> Option<State> {
        let item = self.entry.as_ref()?;
        let body = match item.form {
            Form::Bytes(_) => Body::Bytes(self.bytes.clone()),
            Form::Placeholder(len) => Body::Placeholder { len },
            Form::Counter | Form::Tombstone => return None,
        };
        let ours = state(item.term, 0, item.incarnation, body);
        let ours = State { stamp: item.stamp, ttl_ms: item.ttl_ms(NOW_MS), diverged: item.diverged, ..ours };
        rescue(KEY, item, &ours, theirs, false)
    }

    fn merge(&mut self, state: &State, sender_owns: bool) {
        let local = self.entry.as_ref();
        let raised = local.filter(|_| !sender_owns).and_then(|local| in_term_of_base(KEY, state, local, NOW_MS));
        let state = raised.as_ref().unwrap_or(state);
        let state = self.rescued(state).unwrap_or_else(|| state.clone());
        match self.decide(sender_owns, |facts| facts.merge(local, &state)) {
            Verdict::Stale => {}
            Verdict::Write(item, Content::Bytes(bytes)) => {
                (self.entry, self.bytes) = (Some(item), bytes.to_vec().into())
            }
            Verdict::Write(item, _) | Verdict::Confirm(item) => self.entry = Some(item),
        }
    }

    fn take_handoff(&mut self, state: &State) {
        if self.entry.as_ref().is_some_and(|local| has_missed(local, state, false)) {
            self.merge(state, false);
        }
        let owner = Ownership { term: SECOND, is_provisional: false, absence: Absence::default() };
        match self.decide(false, |facts| facts.merge_handoff(owner, self.entry.as_ref(), state)) {
            Handoff::Decline | Handoff::Early | Handoff::Ended(_) => {}
            Handoff::Join(item) => self.entry = Some(item),
            Handoff::End(item) => self.entry = Some(Item { form: Form::Tombstone, ..item }),
            Handoff::Swept(tombstone) => self.merge(&tombstone, false),
        }
    }

    fn after(mut self, message: &Message) -> Self {
        match message {
            FromOwner(state) => self.merge(state, true),
            FromPeer(state) => self.merge(state, false),
            HandedOff(state) => self.take_handoff(state),
        }
        self
    }

    fn outcome(&self) -> Outcome {
        let Some(item) = &self.entry else { return Outcome::default() };
        let text = match item.form {
            _ if !item.is_live(NOW_MS) => None,
            Form::Counter => Some(item.total().to_string()),
            Form::Bytes(_) => Some(String::from_utf8_lossy(&self.bytes).into()),
            _ => Some("a placeholder".into()),
        };
        let mut shares: Vec<_> = item.shares.iter().map(|it| (it.incarnation, it.name, it.amount)).collect();
        shares.sort_unstable();
        let (order, incarnation, is_diverged) = ((item.term, item.stamp), item.incarnation, item.diverged.is_some());
        let ttl_ms = item.ttl_ms(NOW_MS).filter(|_| text.is_some());
        Outcome { text, ttl_ms, order, incarnation, is_diverged, shares }
    }
}

/// Every host that `start` can become, with the set of the messages that it has got, and one way there.
fn reachable(start: Host, messages: &[Message]) -> Vec<(Host, u32, Vec<usize>)> {
    let (mut reached, mut done) = (vec![(start, 0, Vec::new())], 0);
    while let Some((host, got, path)) = reached.get(done).cloned() {
        assert!(path.len() < 20, "repetitions keep changing the entry: {path:?}");
        for (index, message) in messages.iter().enumerate() {
            let (host, got) = (host.clone().after(message), got | 1 << index);
            if !reached.iter().any(|it| it.1 == got && it.0 == host) {
                reached.push((host, got, [&path[..], &[index]].concat()));
            }
        }
        done += 1;
    }
    reached
}

/// Hosts that have got the same messages have one outcome. After all messages a reader sees `text`.
#[track_caller]
fn agree(start: Host, messages: &[Message], text: Option<&str>) {
    let reached = reachable(start, messages);
    for (host, got, path) in &reached {
        let (other, _, other_path) = reached.iter().find(|it| it.1 == *got).unwrap();
        assert_eq!(host.outcome(), other.outcome(), "after messages {path:?}, and after {other_path:?}");
        if got.count_ones() as usize == messages.len() {
            assert_eq!(host.outcome().text.as_deref(), text, "after messages {path:?}");
        }
    }
}

/// The states come from the owners, or from other hosts, as in the pulls of a new owner.
#[track_caller]
fn copies_agree(states: &[State], text: Option<&str>) {
    for sent in [FromOwner, FromPeer] {
        agree(Host::empty(WEB4), &states.iter().cloned().map(sent).collect::<Vec<_>>(), text);
    }
}

#[test]
fn values_and_deletes_of_two_owners() {
    let (red, blue) = (value(FIRST, 1, "red"), value(FIRST, 3, "blue"));
    let gone = deleted(&red, FIRST, 2);
    copies_agree(&[raised(&blue), value(SECOND, 5, "green"), red.clone(), gone.clone(), blue], Some("green"));
    copies_agree(&[raised(&red), deleted(&red, SECOND, 5), expiring(&red, SECOND, 4), red], None);
}

/// The first owner has replayed a write of a series, and given it a later stamp. The next one has replayed the delete.
#[test]
fn a_restamped_write_and_the_delete_that_followed_it() {
    let one = begun(WEB2, 5);
    let written = counter(FIRST, one, &[detached(one, WEB2, 5, 2), Share::new(one, Name::Restamped(at(2)), at(5), 0)]);
    copies_agree(&[raised(&deleted(&written, SECOND, 3)), written], None);
}

#[test]
fn bytes_and_their_placeholders() {
    let (red, blue) = (value(FIRST, 1, "red"), value(FIRST, 2, "blue"));
    let later = [expiring(&blue, FIRST, 3), raised(&expiring(&blue, FIRST, 3))].map(|it| placeholder(&it));
    copies_agree(&[&[placeholder(&red), placeholder(&blue), red, blue], &later[..]].concat(), Some("blue"));
}

#[test]
fn readings_of_the_shares_of_one_incarnation() {
    let one = begun(WEB1, 1);
    let early = counter(FIRST, one, &[first(one, 2, 5)]);
    let joined = counter(FIRST, one, &[first(one, 3, 7), detached(one, WEB2, 2, 1)]);
    // A decrement has brought the first amount back.
    let late = counter(FIRST, one, &[first(one, 4, 5), detached(one, WEB2, 2, 1)]);
    let other = expiring(&counter(FIRST, one, &[first(one, 2, 5), detached(one, WEB2, 5, 3)]), SECOND, 6);
    copies_agree(&[raised(&early), early, joined, late, other], Some("8"));
}

#[test]
fn two_incarnations_of_a_partition() {
    let (one, two) = (begun(WEB1, 1), begun(WEB2, 2));
    let owners = counter(FIRST, one, &[first(one, 3, 10)]);
    let joined = counter(FIRST, one, &[first(one, 5, 11), detached(two, WEB2, 3, 1)]);
    let apart = [(3, 1), (6, 3)].map(|(seconds, amount)| degraded(detached(two, WEB2, seconds, amount)));
    copies_agree(&[&[raised(&owners), owners, joined], &apart[..]].concat(), Some("14"));
}

#[test]
fn a_counter_that_is_deleted_and_begun_again() {
    let (one, again, successors) = (begun(WEB1, 1), begun(WEB1, 5), begun(WEB3, 5));
    let (early, old) = (counter(FIRST, one, &[first(one, 2, 4)]), counter(FIRST, one, &[first(one, 3, 9)]));
    let new = counter(FIRST, again, &[first(again, 6, 1)]);
    copies_agree(&[deleted(&old, FIRST, 4), early.clone(), old.clone(), new], Some("1"));
    let mut shares = Shares::only(first(successors, 6, 1));
    shares.add_end(EndMarker { incarnation: one, at: at(5), waits_for_absent: false });
    let new = state(SECOND, 5, successors, Body::Counter(shares));
    copies_agree(&[deleted(&old, SECOND, 4), raised(&old), early, old.clone(), new.clone()], Some("1"));
    copies_agree(&[old, value(SECOND, 4, "red"), new], Some("1"));
}

#[test]
fn a_diverged_write_and_its_raised_base() {
    let red = value(FIRST, 1, "red");
    let blue = diverged_set(&red, WEB2, 2, "blue");
    let green = diverged_set(&blue, WEB2, 3, "green");
    let pulled = [raised(&red), red.clone(), blue.clone(), green].map(FromPeer);
    agree(Host::empty(WEB4), &pulled, Some("green"));
    let copies = [raised(&red), red.clone()].map(FromOwner);
    agree(Host::writer_of(WEB2, &blue, 0), &copies, Some("blue"));
}

#[test]
fn a_diverged_write_and_a_later_write_of_the_owner() {
    let red = value(FIRST, 1, "red");
    let copies = [raised(&red), red.clone(), value(SECOND, 5, "green")].map(FromOwner);
    for write in [diverged_set(&red, WEB2, 7, "blue"), diverged(deleted(&red, FIRST, 7), &red, 7)] {
        agree(Host::writer_of(WEB2, &write, 0), &copies, Some("green"));
    }
}

#[test]
fn rival_diverged_writes() {
    let red = value(FIRST, 1, "red");
    let (blue, green) = (diverged_set(&red, WEB2, 2, "blue"), diverged_set(&red, WEB3, 4, "green"));
    let gone = diverged(deleted(&red, FIRST, 3), &red, 3);
    agree(Host::empty(WEB4), &[red, blue, gone, green].map(FromPeer), Some("green"));
}

#[test]
fn a_diverged_expiry_undoes_no_earlier_set_or_delete_of_its_base() {
    let red = value(FIRST, 1, "red");
    let extended = diverged(expiring(&red, FIRST, 4), &red, 4);
    let (blue, gone) = (diverged_set(&red, WEB2, 2, "blue"), diverged(deleted(&red, FIRST, 3), &red, 3));
    agree(Host::empty(WEB4), &[red.clone(), blue, extended.clone()].map(FromPeer), Some("blue"));
    agree(Host::empty(WEB4), &[red, gone, extended].map(FromPeer), None);
}

#[test]
fn a_diverged_expiry_and_its_bytes() {
    let red = value(FIRST, 1, "red");
    let extended = placeholder(&diverged(expiring(&red, FIRST, 2), &red, 2));
    agree(Host::empty(WEB4), &[placeholder(&red), red, extended].map(FromPeer), Some("red"));
}

#[test]
fn a_pending_share_and_the_owners_copies() {
    let (one, two) = (begun(WEB1, 1), begun(WEB2, 2));
    let owners = counter(FIRST, one, &[first(one, 3, 10)]);
    let joined = counter(FIRST, one, &[first(one, 5, 11), detached(two, WEB2, 3, 1)]);
    let host = Host::writer_of(WEB2, &degraded(detached(two, WEB2, 0, 3)), Meta::PENDING);
    agree(host, &[raised(&joined), owners, joined].map(FromOwner), Some("14"));
}

#[test]
fn handoffs_to_a_live_counter() {
    let (old, one, two) = (begun(WEB1, 1), begun(WEB1, 2), begun(WEB4, 3));
    let with = |share| counter(FIRST, one, &[first(one, 3, 10), share]);
    let sent = [
        with(detached(one, WEB2, 4, 1)),
        with(detached(one, WEB2, 6, 3)),
        degraded(detached(two, WEB4, 5, 100)),
        counter(FIRST, old, &[first(old, 1, 1_000), detached(old, WEB2, 2, 1_000)]),
    ];
    let owner = Host::writer_of(WEB3, &raised(&counter(FIRST, one, &[first(one, 4, 11)])), 0);
    agree(owner, &sent.map(HandedOff), Some("114"));
}

#[test]
fn handoffs_to_a_tombstone() {
    let (one, two) = (begun(WEB1, 1), begun(WEB2, 2));
    let old = counter(FIRST, one, &[first(one, 3, 10)]);
    let late = counter(FIRST, one, &[first(one, 3, 10), detached(one, WEB4, 7, 5)]);
    let owner = Host::writer_of(WEB3, &deleted(&old, SECOND, 5), 0);
    let apart = [(4, 1), (6, 2), (8, 3)].map(|(seconds, amount)| degraded(detached(two, WEB2, seconds, amount)));
    let sent: Vec<_> = apart.into_iter().chain([late]).map(HandedOff).collect();
    agree(owner, &sent, Some("3"));
}

#[test]
fn handoffs_of_a_counter_that_the_owner_has_swept() {
    let one = begun(WEB3, 1);
    let with = |share| HandedOff(counter(SECOND, one, &[first(one, 2, 10), share]));
    agree(Host::empty(WEB3), &[with(detached(one, WEB2, 3, 1)), with(detached(one, WEB4, 4, 2))], None);
}

#[test]
fn handoffs_to_an_owner_without_the_key() {
    let one = begun(WEB2, 1);
    let sent = [detached(one, WEB2, 3, 1), detached(one, WEB2, 5, 3), detached(one, WEB4, 4, 10)];
    agree(Host::empty(WEB3), &sent.map(degraded).map(HandedOff), Some("13"));
}
