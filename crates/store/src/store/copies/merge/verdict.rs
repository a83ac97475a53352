//! Decides the merge of a received state with the local entry. `docs/design/store.md` has the decision table.
//!
//! Shares *join*: of each one the later reading wins. For everything else the larger (term, stamp)
//! wins. A diverged write keeps the stamp of its base until `replay` applies it at the owner. A clean (not diverged)
//! state with that stamp does not replace it, in any term. A state that was written later does.
//!
//! Values with the same incarnation and length have the same bytes. So a placeholder never replaces its own bytes, and
//! the bytes complete their placeholder, whichever state is newer.

use super::states::{ended, ends_state, is_superseded, read};
use crate::kind::Kind;
use crate::record::{Body, Diverged, Key, Lane, Share, Shares, Stamp, State, UNREAD};
use crate::store::TOMBSTONE_GRACE_MS;
use crate::store::memory::item::{Absence, Content, Item, expiry_after, is_lasting};
use crate::store::memory::layout::Meta;
use crate::store::ops::session::{is_newer, is_version, kind_after_use};

/// Normal transit time can make two expiries of one state differ by this much.
pub(crate) const TRANSIT_TOLERANCE_MS: u64 = 100;

/// All that a decision knows beside the two states.
pub(super) struct Facts<'k> {
    pub key: Key<'k>,
    /// This host's segment.
    pub origin: u64,
    pub now_ms: u64,
    /// Gives a new stamp: the wanted one if the key allows it. All calls of a decision get the same. Most merges need
    /// none, and all processes of a host contend for the clock.
    pub stamp_for: &'k dyn Fn(Stamp) -> Stamp,
    /// No new share has an earlier round.
    pub first_opening: Stamp,
    pub absence: Absence,
    pub sender_owns: bool,
    pub is_isolated: bool,
    /// The received state has expired in transit, and a drain covers the key.
    pub is_owed_to_drain: bool,
    /// The local entry is a remnant that the cluster may never have had.
    pub is_in_doubt: bool,
    /// The local entry must leave a tombstone when it expires.
    pub needs_tombstone: bool,
}

pub(super) enum Verdict<'a> {
    Stale,
    Write(Item, Content<'a>),
    /// Only end markers or the times of readings have changed. Without the times, a late copy with an amount from in
    /// between would win.
    Confirm(Item),
}

/// The verdict on a state that has changed no amount of `local`. `joined` is their join.
fn without_news<'a>(local: &Item, joined: Item) -> Verdict<'a> {
    if joined.shares == local.shares { Verdict::Stale } else { Verdict::Confirm(joined) }
}

/// Merges two states of the same bytes: the newer one gives the expiry and stamp, and either gives the bytes.
fn merge_same_bytes<'a>(local: &Item, theirs: Item, newer: bool, content: Content<'a>, now_ms: u64) -> Verdict<'a> {
    let brings = local.is_placeholder() && matches!(content, Content::Bytes(_));
    if !(newer || brings && local.is_live(now_ms)) {
        return Verdict::Stale;
    }
    let form = if brings { theirs.form } else { local.form };
    let head = if newer { &theirs } else { local };
    let item = Item { form, flags: theirs.flags | local.flags, shares: local.shares.clone(), ..*head };
    Verdict::Write(item, if brings { content } else { Content::Keep })
}

/// `write` in the term of `local`, if that is its base and a takeover has raised it since.
///
/// The host of a clean write replays it when it gets the raised state. But no host gets one that has expired.
pub(super) fn in_term_of_base(key: Key<'_>, write: &State, local: &Item, now_ms: u64) -> Option<State> {
    let is_base = match write.diverged {
        Some(_) => local.diverged.is_none() && local.stamp == write.stamp,
        None => local.has_expired(now_ms) && read(write).missed_by(key, local).is_some(),
    };
    (is_base && local.term > write.term).then(|| State { term: local.term, ..write.clone() })
}

/// The state to merge instead of `theirs`, if the losing state has something that must stay: the newer version of a
/// session, or bytes that lose to their own placeholder when either state is diverged. A newer session becomes a diverged
/// write with the winner as its base, so that it is replayed. With `overrules`, `theirs` wins regardless of the order.
///
/// `ours` is the state of the entry `local`, and need not have its bytes. A placeholder in the result stands for them.
pub(super) fn rescue(key: Key<'_>, local: &Item, ours: &State, theirs: &State, overrules: bool) -> Option<State> {
    let order = read(theirs).order().cmp(&local.order());
    // A diverged write wins over its own base, in any term.
    let is_base = ours.diverged.is_some() && theirs.diverged.is_none() && theirs.stamp == ours.stamp;
    // Two hosts can give their writes the same time. In such a tie `merge` lets an owner's state replace the entry.
    let ties = order.is_eq() && key.is_session() && is_newer(ours, theirs);
    let replaces = overrules || ties || !is_base && order.is_gt();
    let (winner, loser) = if replaces { (theirs, ours) } else { (ours, theirs) };
    let loser_is_placeholder = if replaces { local.is_placeholder() } else { theirs.is_placeholder() };
    let is_later = key.is_session() && is_newer(loser, winner);
    let has_placeholder = local.is_placeholder() || theirs.is_placeholder();
    let completes = ours.diverged.or(theirs.diverged).is_some() && has_placeholder && winner.has_same_bytes(loser);
    if loser_is_placeholder || !(is_later || completes) {
        return None;
    }
    let changed_at = |state: &State| state.diverged.unwrap_or_default().at;
    let at = changed_at(winner).max(changed_at(loser)).next();
    Some(if is_later {
        let mut write = Diverged::new(at, 0, true);
        write.series.follows_gap = read(winner).may_be_deleted() && read(loser).may_be_deleted();
        State { term: winner.term, stamp: winner.stamp, diverged: Some(write), ..loser.clone() }
    } else {
        State {
            body: loser.body.clone(),
            diverged: winner.diverged.map(|change| Diverged { at, ..change }),
            ..winner.clone()
        }
    })
}

/// The content to save for a state.
pub(super) fn content_of(state: &State) -> Content<'_> {
    if let Body::Bytes(bytes) = &state.body { Content::Bytes(bytes) } else { Content::Shares }
}

/// Completes the kind and the uses of `item`, the merge of `state` and the live entry `local`.
fn rank(item: &mut Item, local: &Item, state: &State) {
    let is_same = item.incarnation == local.incarnation && item.incarnation == state.incarnation;
    // A release that knows no kinds gives a session a new stamp with each request.
    let is_used_again = state.kind.is_none() && state.stamp != local.stamp;
    item.kind = match (local.kind, state.kind) {
        _ if item.is_tombstone() => return,
        (Kind::Session, _) | (_, Some(Kind::Session)) => Kind::Session,
        (Kind::NewSession, _) if is_used_again => kind_after_use(local),
        _ if !is_same => item.kind,
        // One of the hosts has incremented the integer.
        (kind, None) | (Kind::Counter, Some(kind)) if kind.is_uncounted() && item.is_counter() => Kind::Counter,
        (kind, None) | (_, Some(kind)) => kind,
    };
    item.uses = local.uses.max(u8::from(item.kind == Kind::Limit));
}

/// The item for `state` on a host that has no entry for the key.
pub(crate) fn item_of(state: &State, now_ms: u64, sender_owns: bool) -> Item {
    let mut item = read(state);
    item.expires_at = expiry_after(now_ms, if state.is_tombstone() { Some(TOMBSTONE_GRACE_MS) } else { state.ttl_ms });
    item.flags |= if sender_owns { 0 } else { Meta::DIRTY };
    item
}

/// Joins the shares whose incarnation has not ended. Returns whether any had a new amount.
pub(super) fn join_into<'a>(
    item: &mut Item,
    shares: impl Iterator<Item = &'a Share>,
    stamp_for: &dyn Fn(Stamp) -> Stamp,
) -> bool {
    let counts = |it: &Share| it.incarnation == item.incarnation || !ended(item, it.incarnation);
    // An unread share of a set stands for the same integer, as an owner without an answer may have set it.
    let has_integer = item.diverged.is_some_and(|write| write.amount != 0);
    let is_same_set = |it: &Share| has_integer && item.shares.find(it).is_some_and(|own| own.read_at == UNREAD);
    let mut live: Shares = shares.copied().filter(|it| counts(it) && !is_same_set(it)).collect();
    if live.open_share().is_some_and(|own| own.incarnation != item.incarnation) {
        live.close(|| stamp_for(Stamp::NONE));
    }
    let has_news = live.iter().any(|share| item.shares.lacks(share));
    item.shares.join(live.iter());
    has_news
}

impl Facts<'_> {
    pub fn new_stamp(&self) -> Stamp {
        (self.stamp_for)(Stamp::NONE)
    }

    /// The verdict, with what a live entry passes on to any state that replaces it.
    pub fn merge<'a>(&self, local: Option<&Item>, state: &'a State) -> Verdict<'a> {
        let mut verdict = self.verdict(local, item_of(state, self.now_ms, self.sender_owns), content_of(state));
        if let (Verdict::Write(item, _), Some(local)) = (&mut verdict, local.filter(|it| it.is_live(self.now_ms))) {
            rank(item, local, state);
            let is_closed = local.closes_gap_of(item);
            item.diverged.iter_mut().for_each(|write| write.series.follows_gap &= !is_closed);
        }
        verdict
    }

    /// The table in `docs/design/store.md` follows this function row by row: keep the two in step.
    fn verdict<'a>(&self, local: Option<&Item>, mut theirs: Item, content: Content<'a>) -> Verdict<'a> {
        let Self { key, now_ms, sender_owns, .. } = *self;
        // A state that expired in transit still ends older states. It leaves a pending entry of another incarnation
        // alone.
        let ends = |local: &Item| local.incarnation == theirs.incarnation || !local.is_pending();
        let is_owed = sender_owns && theirs.is_counter() && self.is_owed_to_drain;
        if theirs.has_expired(now_ms) && !local.map_or(is_owed, ends) {
            return Verdict::Stale;
        }
        // The host of a key that may have been deleted delivers it once it knows better. An isolated one finds out too.
        let can_tell = || self.is_isolated || local.is_some_and(|it| it.knows(&theirs));
        if theirs.may_be_deleted() && !sender_owns && (theirs.is_remnant() || !can_tell()) {
            return Verdict::Stale;
        }
        // An expired diverged write without a base is treated as already swept.
        let expired = local.is_some_and(|local| local.has_expired(now_ms));
        let Some(local) = local.filter(|local| !(expired && local.diverged.is_some())) else {
            return Verdict::Write(theirs, content);
        };
        let same = local.incarnation == theirs.incarnation;
        // An expired entry that is pending stands for its tombstone.
        let is_known = !expired || local.is_pending();
        if let Some(write) = local.missed_by(key, &theirs).filter(|_| is_known) {
            return self.merge_with_base(local, Item { diverged: Some(write), ..local.clone() }, &theirs);
        }
        if local.builds_on(&theirs) {
            return self.merge_with_base(local, local.clone(), &theirs);
        }
        if theirs.builds_on(local) && (theirs.stamp != local.stamp || local.diverged.is_some()) && !key.is_session() {
            theirs.rebase(local, self.new_stamp());
            theirs.term = theirs.term.max(local.term);
            return Verdict::Write(self.merge_newer(local, theirs), content);
        }
        // A new owner pulls the diverged writes of all hosts. It could not replay or adopt one without its bytes.
        let lacks_bytes = theirs.is_placeholder() && !is_version(theirs.incarnation);
        let is_rival = theirs.diverged.is_some() && theirs.stamp == local.stamp && !same;
        let is_whole_set = local.diverged.is_some_and(|write| write.sets) && !local.is_placeholder();
        if lacks_bytes && is_rival && is_whole_set && !sender_owns {
            return Verdict::Stale;
        }
        let order = theirs.order().cmp(&local.order());
        // The tombstone of an expiry has the order of its state. A host that has joined since leaves none by itself.
        let is_its_end = theirs.is_tombstone() && !local.is_tombstone();
        let newer = order.is_gt() || order.is_eq() && sender_owns && (!same || is_its_end);
        let clean = local.diverged.is_none() && theirs.diverged.is_none();
        // If the owner repeats a state with a clearly earlier expiry, the local copy was delayed in transit.
        let is_repeated = sender_owns && order.is_eq() && same && clean && !theirs.is_tombstone();
        let is_earlier =
            is_repeated && theirs.expires_at != 0 && theirs.expires_at + TRANSIT_TOLERANCE_MS < local.expires_at;
        if clean && same && local.is_byte_value() && local.form.len() == theirs.form.len() {
            return merge_same_bytes(local, theirs, newer || is_earlier, content, now_ms);
        }
        if newer {
            return Verdict::Write(self.merge_newer(local, theirs), content);
        }
        // The state is not newer. It can only contribute shares, and only to a counter.
        let are_counters = theirs.is_counter() && local.is_counter();
        // A replay keeps its stamp, which may be below that of a state that has expired since.
        let is_replayed =
            expired && !same && sender_owns && clean && !theirs.is_tombstone() && theirs.term == local.term;
        if !(is_replayed || are_counters && (same || !ends_state(local, &theirs))) {
            return Verdict::Stale;
        }
        if expired && !same {
            theirs.shares.ends.clear();
            // An entry that waits for hinted handoff stands for its tombstone meanwhile.
            return if self.needs_tombstone { Verdict::Stale } else { Verdict::Write(theirs, content) };
        }
        let mut item =
            Item { expires_at: if is_earlier { theirs.expires_at } else { local.expires_at }, ..local.clone() };
        let theirs = &theirs.shares;
        // The owner may have acknowledged an earlier reading with today's amount, and then have got one from in between.
        let differs = |own: &Share| own.name.is_of(self.origin) && theirs.find(own).is_some() && theirs.lacks(own);
        if sender_owns && !local.is_pending() && local.shares.iter().any(differs) {
            item.mark_pending();
        }
        if !join_into(&mut item, theirs.iter(), self.stamp_for) && !is_earlier && item.flags == local.flags {
            return without_news(local, item);
        }
        item.flags |= if sender_owns { 0 } else { Meta::DIRTY };
        Verdict::Write(item, Content::Shares)
    }

    /// Merges `local` with `base`, on which its diverged write `item` builds. The write stays.
    pub fn merge_with_base(&self, local: &Item, mut item: Item, base: &Item) -> Verdict<'static> {
        item.rebase(base, self.new_stamp());
        item.term = item.term.max(base.term);
        let is_same = item.is_counter() && base.is_same_counter(&item);
        let joined = is_same && join_into(&mut item, base.shares.iter(), self.stamp_for);
        if (item.term, item.stamp) == (local.term, local.stamp) && !joined {
            return without_news(local, item);
        }
        // The owner may have changed, so send the write again at once.
        item.mark_pending();
        let has_new_rows = is_same || (item.diverged, &item.shares) != (local.diverged, &local.shares);
        Verdict::Write(item, if has_new_rows { Content::Shares } else { Content::Keep })
    }

    /// Replaces `local` with the newer `item`. The local shares stay, unless their incarnation has ended or `item` is a
    /// byte value.
    pub fn merge_newer(&self, local: &Item, mut item: Item) -> Item {
        let Self { key, origin, now_ms, .. } = *self;
        let is_own = |share: &Share| share.name.is_of(origin);
        let same = local.incarnation == item.incarnation;
        let pending = local.is_pending();
        // A counter that may be deleted has ended, unless `item` has it. Only amounts that no owner has seen go on.
        let may_live = local.is_remnant() && same && item.is_counter() || self.is_in_doubt;
        let has_ended = |share: &Share| match may_live {
            true => !share.name.is_detached(),
            false => local.may_be_deleted() && (share.confirmed != 0 || share.is_first()),
        };
        if item.is_byte_value() {
            return item;
        }
        if item.is_tombstone() {
            // An unread share names the counter that an owner may have begun for an unanswered increment.
            let is_unread = |it: &Share| it.read_at == UNREAD && it.incarnation != local.incarnation;
            let is_undelivered = |it: &Share| it.name.is_detached() || it.unconfirmed() != 0 || is_unread(it);
            let is_owed = |it: &Share| is_own(it) || pending && is_undelivered(it);
            let shares = local.shares.filtered(|it| is_owed(it) && !ended(&item, it.incarnation) && !has_ended(it));
            if local.is_live(now_ms) && shares.of(local.incarnation).next().is_some() {
                let Item { term, stamp, diverged, .. } = item;
                let mut kept = Item { term, stamp, diverged, flags: Meta::PENDING | Meta::DIRTY, shares, ..*local };
                // The delete has not seen this incarnation. The owner takes it with a reading from after the delete.
                let now = self.new_stamp();
                // This host may become the owner, and must then end the copies that have missed the delete.
                kept.shares.join_ends(&self.absence.end_markers(&item, local.incarnation, now));
                let is_named = is_lasting(key.is_limit(), local.ttl_ms(now_ms));
                kept.shares.open(
                    local.incarnation,
                    origin,
                    is_named.then_some((Lane::Detached, self.first_opening)),
                    || now,
                );
                return kept;
            }
            if same {
                item.shares.join(local.shares.iter());
                item.shares.join_ends(&local.shares);
            }
            return item;
        }
        let theirs = item.clone();
        let counts = same || local.is_live(now_ms) && local.is_counter();
        let superseded = is_superseded(local, &theirs);
        let stays = |share: &&Share| {
            // The owner has ended only what it knew of.
            let is_unsent = pending && is_own(share) && share.incarnation != local.incarnation;
            // An incarnation that has ended on this host may live on at the owner.
            theirs.has_incarnation(share.incarnation) || counts && !has_ended(share) && (!superseded || is_unsent)
        };
        // A remnant may lack the result of a fold by release 0.4.0, so it must not decide the epoch.
        let is_of_other_epoch = |share: &Share| {
            share.name.opening().is_none() && theirs.shares.of(share.incarnation).any(|it| it.epoch != share.epoch)
        };
        let kept = local.shares.iter().filter(stays).filter(|it| !(local.is_remnant() && is_of_other_epoch(it)));
        join_into(&mut item, kept, self.stamp_for);
        // This host may have counted as the owner, or have the only copy of what an earlier owner has acknowledged.
        let is_owed =
            |it: &Share| pending || is_own(it) || it.incarnation == item.incarnation && item.term > local.term;
        let is_unacknowledged = same && pending && item.shares.iter().any(is_own);
        if item.shares.iter().any(|share| theirs.shares.lacks(share) && is_owed(share)) {
            item.mark_pending();
        }
        item.flags |=
            if is_unacknowledged { Meta::PENDING } else { 0 } | if same { local.flags & Meta::DIRTY } else { 0 };
        item
    }
}
