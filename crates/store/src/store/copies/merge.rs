//! Merges two states of a key. `docs/design/store.md` has the decision table.
//!
//! Shares *join*: of each one the later reading wins. For everything else the larger (term, stamp)
//! wins. A diverged write keeps the stamp of its base until `replay` applies it at the owner. A clean (not diverged)
//! state with that stamp does not replace it, in any term. A state that was written later does.
//!
//! A share does not count if its incarnation is known to have ended:
//!
//! - The current incarnation has the same origin and is newer.
//! - A tombstone lists the incarnation.
//! - An end marker covers it. An owner leaves one when a new incarnation follows one of another origin. A merge accepts
//!   end markers only from the winning state.
//! - The owner that began it has written another incarnation since, in the same term.
//!
//! Values with the same incarnation and length have the same bytes. So a placeholder never replaces its own bytes, and
//! the bytes complete their placeholder, whichever state is newer.

use std::sync::atomic::Ordering;

use super::reset::UNCONFIRMED;
use crate::error::Refusal;
use crate::kind::Kind;
use crate::record::{Body, Diverged, Incarnation, Key, KeyState, Share, Shares, Stamp, State, Term};
use crate::store::memory::item::{Content, Form, Item, clamped};
use crate::store::memory::layout::{Meta, shard_of};
use crate::store::memory::room::Room;
use crate::store::memory::shard::Locked;
use crate::store::ops::kinds::Write;
use crate::store::ops::session::{is_version, kind_after_use};
use crate::store::{Applied, Fail, Joined, Store, WriteRole};

/// Normal transit time can make two expiries of one state differ by this much.
pub(super) const TRANSIT_TOLERANCE_MS: u64 = 100;

/// Whether `incarnation` has ended, as far as `item` knows.
pub(crate) fn ended(item: &Item, incarnation: Incarnation) -> bool {
    let ends = |deleted: Incarnation| deleted == incarnation || deleted.follows(incarnation);
    item.incarnation.follows(incarnation)
        || item.shares.mark_end_of(incarnation)
        || item.form == Form::Tombstone && (ends(item.incarnation) || item.shares.iter().any(|it| ends(it.incarnation)))
}

/// Whether an owner began the incarnation of `earlier` and has ended it, because it wrote `later` in the same term. No
/// end marker says so if the owner had swept the entry in between.
fn is_superseded(earlier: &Item, later: &Item) -> bool {
    // The lower half of a term names its owner. A degraded incarnation is newer than the stamp of its base.
    let Item { incarnation, term, stamp, diverged, .. } = *earlier;
    let is_owners =
        term.is_claimed_by(incarnation.origin) && incarnation.stamp <= stamp && !diverged.is_some_and(|it| it.sets);
    is_owners && term == later.term && stamp < later.stamp && incarnation != later.incarnation
}

/// Whether `item` knows that the incarnation of `state`, which is not its own, has ended.
pub(super) fn ends_state(item: &Item, state: &State) -> bool {
    ended(item, state.incarnation) || is_superseded(&read(state), item)
}

/// The stamp of the tombstone with which an owner answers `sent`, if its own entry has `expired` or is gone.
///
/// The owner does not store that tombstone, and its next write may keep an old stamp. The present would outrank it.
pub(super) fn stamp_of_end(expired: Option<&Item>, sent: &State) -> Stamp {
    // Release 0.4.0 ignores a tombstone with the stamp of its copy, and that copy may have no expiry.
    expired.map_or(sent.stamp.max(UNCONFIRMED).next(), |item| item.stamp.max(sent.stamp))
}

/// `write` in the term of `local`, if that is its base and a takeover has raised it since.
///
/// The host of a clean write replays it when it gets the raised state. But no host gets one that has expired.
fn in_term_of_base(key: Key<'_>, write: &State, local: &Item, now_ms: u64) -> Option<State> {
    let is_base = match write.diverged {
        Some(_) => local.diverged.is_none() && local.stamp == write.stamp,
        None => local.has_expired(now_ms) && read(write).missed_by(key, local).is_some(),
    };
    (is_base && local.term > write.term).then(|| State { term: local.term, ..write.clone() })
}

/// Whether both states stand for the same bytes. Either may be a placeholder.
fn same_bytes(local: &Item, state: &State) -> bool {
    local.incarnation == state.incarnation && state.byte_len().is_some_and(|len| local.form.len() == Some(len))
}

enum Verdict<'a> {
    Stale,
    Write(Item, Content<'a>),
    /// Only the times of readings have risen. They are stored, or a late copy with an amount from in between would win.
    Confirm(Item),
}

/// The verdict on a state that has changed no amount of `local`. `joined` is their join.
fn without_news<'a>(local: &Item, joined: Item) -> Verdict<'a> {
    if joined.shares == local.shares { Verdict::Stale } else { Verdict::Confirm(joined) }
}

/// Merges two states of the same bytes: the newer one gives the expiry and stamp, and either gives the bytes.
fn merge_same_bytes<'a>(local: &Item, theirs: Item, newer: bool, content: Content<'a>, now_ms: u64) -> Verdict<'a> {
    let brings = matches!(local.form, Form::Placeholder(_)) && matches!(content, Content::Bytes(_));
    if !(newer || brings && local.is_live(now_ms)) {
        return Verdict::Stale;
    }
    let (form, flags) = (if brings { theirs.form } else { local.form }, theirs.flags | local.flags);
    let head = if newer { &theirs } else { local };
    let item = Item { form, flags, shares: local.shares.clone(), ..head.clone() };
    Verdict::Write(item, if brings { content } else { Content::Keep })
}

/// The content to save for a state.
fn content_of(state: &State) -> Content<'_> {
    if let Body::Bytes(bytes) = &state.body { Content::Bytes(bytes) } else { Content::Shares }
}

/// Converts a state to an item. The caller sets the expiry.
pub(crate) fn read(state: &State) -> Item {
    let form = match &state.body {
        Body::Counter(_) => Form::Counter,
        Body::Bytes(bytes) => Form::Bytes(bytes.len() as u32),
        Body::Tombstone(_) => Form::Tombstone,
        Body::Placeholder { len } => Form::Placeholder(*len),
    };
    // Every host that holds a diverged write replays it, because the host that made it may be gone.
    let flags = if state.diverged.is_some() { Meta::PENDING | Meta::DIRTY } else { 0 };
    let shares = state.body.shares().clone();
    let State { term, stamp, incarnation, diverged, .. } = *state;
    let kind = match &state.body {
        Body::Bytes(bytes) if state.kind.is_none() => Kind::of_write(Write::Set, None, bytes),
        body => state.kind.unwrap_or(body.usual_kind()),
    };
    Item { form, kind, uses: 0, flags, diverged, expires_at: 0, incarnation, stamp, term, shares }
}

/// Completes the kind and the uses of `item`, the merge of `state` and the live entry `local`.
fn rank(item: &mut Item, local: &Item, state: &State) {
    let is_same = item.incarnation == local.incarnation && item.incarnation == state.incarnation;
    // A release that knows no kinds gives a session a new stamp with each request.
    let is_used_again = state.kind.is_none() && state.stamp != local.stamp;
    item.kind = match (local.kind, state.kind) {
        _ if item.form == Form::Tombstone => return,
        (Kind::Session, _) | (_, Some(Kind::Session)) => Kind::Session,
        (Kind::NewSession, _) if is_used_again => kind_after_use(local),
        _ if !is_same => item.kind,
        // One of the hosts has incremented the integer.
        (kind, None) | (Kind::Counter, Some(kind)) if kind.is_uncounted() && item.form == Form::Counter => {
            Kind::Counter
        }
        (kind, None) | (_, Some(kind)) => kind,
    };
    item.uses = local.uses.max(u8::from(item.kind == Kind::Limit));
}

/// The value as a script reads it; `None` for a tombstone and a placeholder.
pub fn text_of(state: &State) -> Option<bytes::Bytes> {
    match &state.body {
        Body::Bytes(bytes) => Some(bytes.clone()),
        _ => counter_value(state).map(|value| value.to_string().into()),
    }
}

/// The total of a counter's state; `None` for any other state.
pub fn counter_value(state: &State) -> Option<i64> {
    Some(clamped(state.counted()?.sum() + state.diverged.map_or(0, |write| i128::from(write.amount))))
}

impl Locked<'_> {
    /// The item for `state` on a host that has no entry for the key.
    pub(super) fn item_of(&self, state: &State, now_ms: u64, sender_owns: bool) -> Item {
        let mut item = read(state);
        item.expires_at = match item.form {
            Form::Tombstone => self.inner.tombstone_expiry(now_ms),
            Form::Counter | Form::Bytes(_) | Form::Placeholder(_) => self.inner.expiry_after(now_ms, state.ttl_ms),
        };
        item.flags |= if sender_owns { 0 } else { Meta::DIRTY };
        item
    }

    /// The expiry of `state`, if it is clearly earlier than that of `local`, a copy of the same state. In that case the
    /// local copy was delayed in transit for an unknown time.
    fn earlier_expiry(&self, local: &Item, state: &State, now_ms: u64) -> Option<u64> {
        let expires_at = self.inner.expiry_after(now_ms, state.ttl_ms);
        (expires_at != 0 && expires_at + TRANSIT_TOLERANCE_MS < local.expires_at).then_some(expires_at)
    }

    /// Decides a merge. The table in `docs/design/store.md` follows this function row by row: keep the two in step.
    fn verdict<'a>(
        &self,
        key: Key<'_>,
        found: Option<(u32, &Item)>,
        state: &'a State,
        now_ms: u64,
        sender_owns: bool,
    ) -> Verdict<'a> {
        let (reference, local) = found.unzip();
        // A state that expired in transit still ends older states. It leaves a pending entry of another incarnation
        // alone.
        let over = state.ttl_ms == Some(0) && !matches!(state.body, Body::Tombstone(_));
        let ends = |local: &Item| local.incarnation == state.incarnation || !local.has(Meta::PENDING);
        let is_owed = || sender_owns && matches!(state.body, Body::Counter(_)) && self.inner.is_covered(key);
        if over && !local.map_or_else(is_owed, ends) {
            return Verdict::Stale;
        }
        // The host of a key that may have been deleted delivers it once it knows better. An isolated one finds out too.
        let received = read(state);
        let can_tell = || {
            local.is_some_and(|it| it.has_incarnation(state.incarnation)) || self.area.segment().table().is_isolated()
        };
        if received.may_be_deleted() && !sender_owns && (received.is_remnant() || !can_tell()) {
            return Verdict::Stale;
        }
        let (theirs, content) = (state.body.shares(), content_of(state));
        let fresh = || self.item_of(state, now_ms, sender_owns);
        // An expired diverged write without a base is treated as already swept.
        let expired = local.is_some_and(|local| local.has_expired(now_ms));
        let Some(local) = local.filter(|local| !(expired && local.diverged.is_some())) else {
            return Verdict::Write(fresh(), content);
        };
        let same = local.incarnation == state.incarnation;
        let at = |diverged: Option<Diverged>| diverged.map_or(Stamp::NONE, |diverged| diverged.at);
        // An expired entry that is pending stands for its tombstone.
        let is_known = !expired || local.has(Meta::PENDING);
        if let Some(write) = local.missed_by(key, &received).filter(|_| is_known) {
            return self.merge_with_base(local, Item { diverged: Some(write), ..local.clone() }, state);
        }
        if local.builds_on(&received) {
            return self.merge_with_base(local, local.clone(), state);
        }
        if received.builds_on(local) && (received.stamp != local.stamp || local.diverged.is_some()) && !key.is_session()
        {
            let mut item = fresh();
            item.rebase(local, self.inner.hlc());
            return Verdict::Write(self.merge_newer(key, local, item, now_ms), content);
        }
        // A new owner pulls the diverged writes of all hosts. It could not replay or adopt one without its bytes.
        let lacks_bytes = matches!(state.body, Body::Placeholder { .. }) && !is_version(state.incarnation);
        let is_rival = state.diverged.is_some() && state.stamp == local.stamp && !same;
        if lacks_bytes
            && is_rival
            && !sender_owns
            && local.diverged.is_some_and(|write| write.sets)
            && !matches!(local.form, Form::Placeholder(_))
        {
            return Verdict::Stale;
        }
        let order = (state.term, state.stamp, at(state.diverged)).cmp(&(local.term, local.stamp, at(local.diverged)));
        // The tombstone of an expiry has the order of its state. A host that has joined since leaves none by itself.
        let is_its_end = state.is_tombstone() && local.form != Form::Tombstone;
        let newer = order.is_gt() || order.is_eq() && sender_owns && (!same || is_its_end);
        let clean = local.diverged.is_none() && state.diverged.is_none();
        let earlier =
            self.earlier_expiry(local, state, now_ms).filter(|_| sender_owns && order.is_eq() && same && clean);
        if clean && same_bytes(local, state) {
            return merge_same_bytes(local, fresh(), newer || earlier.is_some(), content, now_ms);
        }
        if newer {
            return Verdict::Write(self.merge_newer(key, local, fresh(), now_ms), content);
        }
        // The state is not newer. It can only contribute shares, and only to a counter.
        let are_counters = matches!(state.body, Body::Counter(_)) && local.form == Form::Counter;
        // A replay keeps its stamp, which may be below that of a state that has expired since.
        let is_replayed = expired && !same && sender_owns && clean && !state.is_tombstone() && state.term == local.term;
        if !(is_replayed || are_counters && (same || !ends_state(local, state))) {
            return Verdict::Stale;
        }
        if expired && !same {
            // It waits for hinted handoff, and stands for its tombstone meanwhile.
            if reference.is_some_and(|reference| self.needs_tombstone(reference)) {
                return Verdict::Stale;
            }
            let mut item = fresh();
            item.shares.ends.clear();
            return Verdict::Write(item, content);
        }
        let mut item = Item { expires_at: earlier.unwrap_or(local.expires_at), ..local.clone() };
        // The owner may have acknowledged an earlier reading with today's amount, and then have got one from in between.
        let differs =
            |own: &Share| own.name.is_of(self.inner.origin()) && theirs.find(own).is_some() && theirs.lacks(own);
        if sender_owns && !local.has(Meta::PENDING) && local.shares.iter().any(differs) {
            item.flags |= Meta::PENDING | Meta::DIRTY;
        }
        if !self.join_into(&mut item, theirs.iter()) && earlier.is_none() && item.flags == local.flags {
            return without_news(local, item);
        }
        if !sender_owns {
            item.flags |= Meta::DIRTY;
        }
        Verdict::Write(item, Content::Shares)
    }

    /// Merges `local` with `state`, on which its diverged write `item` builds. The write stays.
    fn merge_with_base<'a>(&self, local: &Item, mut item: Item, state: &'a State) -> Verdict<'a> {
        let base = read(state);
        item.rebase(&base, self.inner.hlc());
        item.term = item.term.max(base.term);
        let is_same = item.form == Form::Counter && base.is_same_counter(&item);
        let joined = is_same && self.join_into(&mut item, state.body.shares().iter());
        if (item.term, item.stamp) == (local.term, local.stamp) && !joined {
            return without_news(local, item);
        }
        // The owner may have changed, so send the write again at once.
        item.flags |= Meta::PENDING | Meta::DIRTY;
        let content = if is_same || (item.diverged, &item.shares) != (local.diverged, &local.shares) {
            Content::Shares
        } else {
            Content::Keep
        };
        Verdict::Write(item, content)
    }

    /// Makes the owner's `copy` the base of the diverged write in the pinned entry.
    pub fn rebase(&mut self, copy: &KeyState, hash: u64, reference: u32, local: &Item) -> Result<(), Fail> {
        if let Verdict::Write(item, ..) = self.merge_with_base(local, local.clone(), &copy.state) {
            let mut bytes = Vec::new();
            let content = self.content_of(reference, &item, &mut bytes);
            self.save_merged(copy, hash, Some((reference, local)), &item, content)?;
        }
        self.unpin();
        Ok(())
    }

    /// Joins the shares whose incarnation has not ended. Returns whether any had a new amount.
    pub fn join_into<'a>(&self, item: &mut Item, shares: impl Iterator<Item = &'a Share>) -> bool {
        let mut live: Shares =
            shares.copied().filter(|it| it.incarnation == item.incarnation || !ended(item, it.incarnation)).collect();
        if live.open_share().is_some_and(|own| own.incarnation != item.incarnation) {
            live.close(|| self.inner.hlc());
        }
        let has_news = live.iter().any(|share| item.shares.lacks(share));
        item.shares.join(live.iter());
        has_news
    }

    /// Replaces `local` with the newer `item`. The local shares stay, unless their incarnation has ended or `item` is a
    /// byte value.
    fn merge_newer(&self, key: Key<'_>, local: &Item, mut item: Item, now_ms: u64) -> Item {
        let is_own = |share: &Share| share.name.is_of(self.inner.origin());
        let (same, pending) = (local.incarnation == item.incarnation, local.has(Meta::PENDING));
        // A counter that may be deleted has ended, unless `item` has it. Only amounts that no owner has seen go on.
        let may_live = local.is_remnant() && same && item.form == Form::Counter || self.inner.is_in_doubt(local);
        let has_ended = |share: &Share| match may_live {
            true => !share.name.is_detached(),
            false => local.may_be_deleted() && (share.confirmed != 0 || share.is_first()),
        };
        if item.form.len().is_some() {
            return item;
        }
        if item.form == Form::Tombstone {
            let is_owed = |it: &&Share| is_own(it) || pending && (it.name.is_detached() || it.unconfirmed() != 0);
            let owed = local.shares.iter().filter(is_owed).filter(|it| !ended(&item, it.incarnation) && !has_ended(it));
            let (shares, Item { term, stamp, diverged, .. }) = (owed.copied().collect(), &item);
            let mut kept = Item {
                term: *term,
                stamp: *stamp,
                diverged: *diverged,
                flags: Meta::PENDING | Meta::DIRTY,
                shares,
                ..*local
            };
            if local.is_live(now_ms) && kept.shares.of(local.incarnation).next().is_some() {
                // The delete has not seen this incarnation. The owner takes it with a reading from after the delete.
                self.inner.own_share(key, &mut kept, WriteRole::Degraded);
                return kept;
            }
            if same {
                item.shares.join(local.shares.iter());
                item.shares.join_ends(&local.shares);
            }
            return item;
        }
        let theirs = item.clone();
        let counts = same || local.is_live(now_ms) && local.form == Form::Counter;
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
        self.join_into(&mut item, kept);
        // This host may have counted as the owner, or have the only copy of what an earlier owner has acknowledged.
        let is_owed =
            |it: &Share| pending || is_own(it) || it.incarnation == item.incarnation && item.term > local.term;
        let is_unacknowledged = same && pending && item.shares.iter().any(is_own);
        if item.shares.iter().any(|share| theirs.shares.lacks(share) && is_owed(share)) {
            item.flags |= Meta::PENDING | Meta::DIRTY;
        }
        item.flags |=
            if is_unacknowledged { Meta::PENDING } else { 0 } | if same { local.flags & Meta::DIRTY } else { 0 };
        item
    }

    /// Saves `item`, the merge of `copy` and the entry `local`, and reports what that has lost.
    fn save_merged(
        &mut self,
        copy: &KeyState,
        hash: u64,
        local: Option<(u32, &Item)>,
        item: &Item,
        content: Content<'_>,
    ) -> Result<(), Fail> {
        self.save_received(copy.key.as_key(), hash, local, item, content)?;
        if let Some((_, local)) = local.filter(|(_, local)| local.shares.iter().any(|it| it.unconfirmed() != 0)) {
            // A tombstone lists what the owner had. That part was deleted, not lost.
            let mut before = local.clone();
            before.shares.confirm(&copy.state.body.shares().list);
            self.inner.report_losses(&before, Some(item));
        }
        Ok(())
    }

    /// Replaces a diverged write with the owner's state, regardless of their order.
    pub fn overrule(&mut self, copy: &KeyState, hash: u64, reference: u32, local: &Item) -> Result<(), Fail> {
        let now_ms = self.inner.clock.now_ms();
        let item = self.merge_newer(copy.key.as_key(), local, self.item_of(&copy.state, now_ms, true), now_ms);
        self.save_merged(copy, hash, Some((reference, local)), &item, content_of(&copy.state))
    }

    /// With `bare`, a tombstone does not list the shares that it ended. Then it needs no memory beyond its entry.
    pub fn apply(&mut self, copy: &KeyState, hash: u64, sender_owns: bool, bare: bool) -> Result<Applied, Fail> {
        let found = self.find(copy.key.as_key(), hash);
        if sender_owns
            && let Some(applied) = found.and_then(|reference| self.follow_owners_share(copy, hash, reference))
        {
            return Ok(applied);
        }
        self.merge_fully(copy, hash, found, sender_owns, bare)
    }

    pub(super) fn merge_fully(
        &mut self,
        copy: &KeyState,
        hash: u64,
        found: Option<u32>,
        sender_owns: bool,
        bare: bool,
    ) -> Result<Applied, Fail> {
        let (key, state) = (copy.key.as_key(), &copy.state);
        if let Some(reference) = found.filter(|reference| self.is_due_for_tombstone(*reference)) {
            self.leave_tombstone(reference)?;
        }
        let local = found.map(|reference| {
            self.pin(reference);
            self.load(reference)
        });
        if self.merge_fork((key, hash, found), local.as_ref(), state)? {
            return Ok(Applied::Stored);
        }
        let is_confirmed = |(_, it): &(u32, &Item)| it.may_be_deleted() && read(state).closes_gap_of(it);
        if let Some((at, local)) = found.zip(local.as_ref()).filter(is_confirmed) {
            let at = self.save_gap((key, hash, at), local.clone(), false)?;
            return self.merge_fully(copy, hash, Some(at), sender_owns, bare);
        }
        let now_ms = self.inner.clock.now_ms();
        let raised =
            local.as_ref().filter(|_| !sender_owns).and_then(|local| in_term_of_base(key, state, local, now_ms));
        let state = raised.as_ref().unwrap_or(state);
        let kept = found.zip(local.as_ref()).and_then(|(at, item)| self.rescue(key, at, item, state, false));
        let state = kept.as_ref().unwrap_or(state);
        match self.verdict(key, found.zip(local.as_ref()), state, now_ms, sender_owns) {
            Verdict::Stale => {
                self.unpin();
                Ok(Applied::Stale)
            }
            Verdict::Confirm(item) => self.save(key, hash, found, &item, Content::Shares, None).map(|_| Applied::Stale),
            Verdict::Write(mut item, content) => {
                if let Some(local) = local.as_ref().filter(|local| local.is_live(now_ms)) {
                    rank(&mut item, local, state);
                    let is_closed = local.closes_gap_of(&item);
                    item.diverged.iter_mut().for_each(|write| write.series.follows_gap &= !is_closed);
                }
                let mut bytes = Vec::new();
                let content = match (content, found) {
                    _ if bare && item.form == Form::Tombstone => Content::Drop,
                    (Content::Shares, Some(reference)) => self.content_of(reference, &item, &mut bytes),
                    _ => content,
                };
                self.save_merged(copy, hash, found.zip(local.as_ref()), &item, content)?;
                Ok(Applied::Stored)
            }
        }
    }

    /// Replies with a tombstone to a share of a counter that this owner has swept.
    fn end_swept(&mut self, copy: &KeyState, hash: u64, term: Term) -> Result<Joined, Fail> {
        let body = Body::Tombstone(Shares::default());
        let state = State { term, ttl_ms: None, diverged: None, kind: None, body, ..copy.state.clone() };
        // Store the tombstone, too. Otherwise this host would accept an older copy from another host as new. It
        // is no write, so it keeps the stamp on which the sender's next write builds.
        let tombstone = KeyState { key: copy.key.clone(), state };
        self.apply(&tombstone, hash, false, false)?;
        Ok(Joined::Ended(Some(State { stamp: stamp_of_end(None, &copy.state), ..tombstone.state })))
    }

    /// The state that tells the sender of a share that `item`, the pinned entry, has ended its incarnation.
    fn ending_state(
        &mut self,
        sent: &KeyState,
        hash: u64,
        reference: u32,
        mut item: Item,
        term: Term,
        now_ms: u64,
    ) -> Result<Option<State>, Fail> {
        if !item.has_expired(now_ms) {
            self.unpin();
            return Ok(self.state_of(reference, &item, now_ms));
        }
        // The reply reports an expired key as a tombstone. In a higher term it would outrank this owner's later writes.
        if item.diverged.take().is_none() {
            self.unpin();
            item.stamp = stamp_of_end(Some(&item), &sent.state);
            (item.form, item.expires_at, item.term) = (Form::Tombstone, 0, term);
            return Ok(self.state_of(reference, &item, now_ms));
        }
        // For an expired diverged write this host also stores the tombstone, because the base may live on elsewhere.
        (item.term, item.stamp) = (item.term.max(term), self.inner.hlc());
        let pending = item.has(Meta::PENDING);
        let reference = self.end_entry(sent.key.as_key(), hash, reference, item, pending, Meta::DIRTY)?;
        Ok(self.state_of(reference, &self.load(reference), now_ms))
    }

    /// Joins another host's shares into the key's entry, as its owner in `term`.
    fn merge_handoff(&mut self, copy: &KeyState, hash: u64, term: Term) -> Result<Joined, Fail> {
        let (key, state) = (copy.key.as_key(), &copy.state);
        let is_provisional = self.inner.is_provisional(key);
        // An owner without a lease, or after a failover, may have missed a write. The sender would ignore its answer.
        let has_missed = |item: Item| {
            let is_same = item.form == Form::Counter && item.incarnation == state.incarnation;
            is_same && state.diverged.is_none() && item.stamp < state.stamp
                || self.inner.is_lease_status_lost() && (item.term, item.stamp) < (state.term, state.stamp)
        };
        if self.find(key, hash).is_some_and(|at| has_missed(self.load(at))) {
            self.apply(copy, hash, false, false)?;
        }
        let found = self.find(key, hash);
        let local = found.map(|reference| {
            self.pin(reference);
            self.load(reference)
        });
        let now_ms = self.inner.clock.now_ms();
        let Body::Counter(theirs) = &state.body else { return Ok(Joined::Ended(None)) };
        let expired = local.as_ref().is_some_and(|item| item.has_expired(now_ms));
        let over = local.as_ref().is_some_and(|item| {
            let same = item.incarnation == state.incarnation;
            if same { expired || item.form != Form::Counter } else { ends_state(item, state) }
        });
        let bytes = local.as_ref().is_some_and(|item| item.form.len().is_some() && !expired);
        // If this segment began the incarnation and has no entry, it has expired, or was deleted or evicted.
        let is_swept = local.is_none() && state.diverged.is_none() && state.incarnation.origin == self.inner.origin();
        let has_ended = over || bytes || state.ttl_ms == Some(0);
        // A provisional owner has no term for a tombstone. The sender asks again.
        if is_provisional && (is_swept || has_ended && expired) {
            self.unpin();
            return Ok(Joined::Ended(None));
        }
        if is_swept {
            return self.end_swept(copy, hash, term);
        }
        if has_ended {
            let Some((reference, item)) = found.zip(local) else { return Ok(Joined::Ended(None)) };
            return self.ending_state(copy, hash, reference, item, term, now_ms).map(Joined::Ended);
        }
        let (live, before) = match local {
            Some(item) if item.form == Form::Counter && !expired => (Some(item), None),
            other => (None, other),
        };
        let sent_at = theirs.of(state.incarnation).map(|share| share.read_at).max().unwrap_or(Stamp::NONE);
        if before.as_ref().is_some_and(|item| item.form == Form::Tombstone && sent_at < item.stamp) {
            // The share was sent before the delete, and its host may have ended the incarnation since. If not, that
            // host sends the share again, and knows of the delete by then.
            self.unpin();
            return Ok(Joined::Early);
        }
        if is_provisional && !expired && before.as_ref().is_some_and(|item| item.diverged.is_some()) {
            // Other hosts would take a counter in the rank of this delete for its base.
            self.unpin();
            return Ok(Joined::Ended(None));
        }
        if live.is_none() && state.diverged.is_some() {
            // The diverged write must be replayed first. Shares alone would begin its incarnation without the integer
            // that it set. That would change the stamp, and the replay would fail.
            self.unpin();
            return Ok(Joined::Ended(None));
        }
        let mut item = match &live {
            Some(item) => item.clone(),
            None => {
                // The sender's next write builds on this stamp.
                let now = self.stamp_for(key, state.stamp.max(state.incarnation.stamp), before.as_ref());
                let known = before.as_ref().map_or((Term::NONE, Stamp::NONE), |item| (item.term, item.stamp));
                let (term, stamp) = if is_provisional { known.max((state.term, state.stamp)) } else { (term, now) };
                Item {
                    form: Form::Counter,
                    kind: state.kind.unwrap_or(Kind::Counter),
                    uses: 0,
                    flags: 0,
                    diverged: None,
                    expires_at: self.inner.expiry_after(now_ms, state.ttl_ms),
                    incarnation: state.incarnation,
                    stamp,
                    term,
                    shares: before
                        .map_or_else(Shares::default, |item| self.inner.end_markers(&item, state.incarnation, now)),
                }
            }
        };
        if live.is_none() {
            // Another host may still have the counter that the sender has ended.
            item.shares.join_ends(theirs);
        }
        self.join_into(&mut item, theirs.iter());
        if found.is_none() && state.stamp <= state.incarnation.stamp {
            item.note_written_at(key, state.incarnation.stamp);
        }
        let kind = self.kind_after_count(found, item.kind);
        let pending = if theirs.iter().any(|it| it.unconfirmed() != 0) { Meta::PENDING } else { 0 };
        let item = Item { kind, flags: item.flags | Meta::DIRTY | pending, ..item };
        let reference = self.save(key, hash, found, &item, Content::Shares, None)?;
        live.inspect(|before| self.inner.report_losses(before, Some(&item)));
        self.area.segment().metrics().shares_merged.fetch_add(1, Ordering::Relaxed);
        let merged = self.load(reference);
        Ok(self.state_of(reference, &merged, now_ms).map_or(Joined::Ended(None), Joined::Merged))
    }
}

impl Store {
    pub(crate) fn observe(&self, state: &State) {
        let (segment, clock) = (self.segment(), self.clock());
        segment.hlc_observe(state.stamp, clock);
        segment.hlc_observe(state.incarnation.stamp, clock);
        state.diverged.inspect(|write| segment.hlc_observe(write.at, clock));
        state.body.shares().iter().for_each(|share| segment.hlc_observe(share.read_at, clock));
    }

    /// Merges a copy into the store, by the table in `docs/design/store.md`. `sender_owns` is false for a copy from a
    /// host that does not own the key; the merged entry is then marked as dirty.
    pub fn apply_copy(&self, copy: &KeyState, sender_owns: bool) -> Applied {
        self.observe(&copy.state);
        let key = copy.key.as_key();
        let hash = self.inner.area.hash(key);
        self.forget_denied_at(key, hash);
        let apply = |room, bare| self.attempt_for(hash, room, |locked| locked.apply(copy, hash, sender_owns, bare));
        match apply(Room::Copy, false) {
            // A copy that outlives its delete would bring the key back at a takeover.
            Err(_) if copy.state.is_tombstone() => apply(Room::Free, true),
            applied => applied,
        }
        .unwrap_or_else(|fail| if fail == Fail::Refused(Refusal::Busy) { Applied::Busy } else { Applied::Full })
    }

    /// Hinted handoff: as the owner in `term`, merges the shares of another host's state.
    pub fn merge_handoff(&self, copy: &KeyState, term: Term) -> Joined {
        self.observe(&copy.state);
        let hash = self.inner.area.hash(copy.key.as_key());
        self.attempt_for(hash, Room::Copy, |locked| locked.merge_handoff(copy, hash, term)).unwrap_or(Joined::Full)
    }

    /// Merges the `answer` of an owner that has joined the shares `sent`. The entry stops being pending, unless this host
    /// has counted more since. The owner has ended the other incarnations that its answer lacks.
    pub fn acknowledge_shares(&self, sent: &Shares, answer: &KeyState) {
        self.apply_copy(answer, true);
        let Some(theirs) = answer.state.counted() else { return };
        let mut change = None;
        // On failure the entry stays pending, and is sent and acknowledged again.
        let saved = self.edit_shares(answer.key.as_key(), |item| {
            if item.form != Form::Counter {
                return;
            }
            let before = item.clone();
            let has_ended = |it: Incarnation| sent.of(it).next().is_some() && theirs.of(it).next().is_none();
            item.shares.list.retain(|it| it.incarnation == before.incarnation || !has_ended(it.incarnation));
            item.shares.confirm(&theirs.list);
            let is_owed = |it: &&Share| it.name.is_of(self.inner.origin()) || sent.find(it) == Some(it);
            if item.diverged.is_none() && !item.shares.iter().filter(is_owed).any(|share| theirs.lacks(share)) {
                item.flags &= !Meta::PENDING;
            }
            change = Some((before, item.clone()));
        });
        saved.ok().and(change).inspect(|(before, after)| self.inner.report_losses(before, Some(after)));
    }

    /// Makes the local entry the owner's state, now that this segment owns the slot in `term`. Returns whether the key has an entry.
    ///
    /// With `raise` (the node holds the lease), the entry takes `term` and so outranks every copy. A diverged write
    /// becomes the owner's write, with its own stamp. So does the begin of a counter, as in a handoff. Other entries keep
    /// their stamp: a takeover is not a write. The own share needs no more hinted handoff.
    ///
    /// Without `raise` (a takeover by a minority), term and diverged write stay as they are. The majority's writes must
    /// not lose to this entry. A pending share stays pending, so that it is kept if this host drops its copies.
    pub fn adopt_as_owner(&self, key: Key<'_>, term: Term, raise: bool) -> bool {
        let hash = self.inner.area.hash(key);
        let settled = self.attempt_for(hash, Room::Copy, |locked| {
            debug_assert_eq!(shard_of(hash), locked.index);
            let Some(reference) = locked.find(key, hash) else { return Ok(false) };
            locked.pin(reference);
            let mut item = locked.load(reference);
            item.flags |= Meta::DIRTY;
            let converges = raise && item.diverged.is_some();
            let wanted = item.diverged.map_or(item.incarnation.stamp, |write| write.series.last());
            if raise && (item.term < term || item.term == term && converges) {
                // Also a diverged write: the former owner may have replayed it with the same stamp, and written again since.
                item.term = if item.term < term { term.raised() } else { term };
            }
            if converges || raise && item.has_begun_without_owner() {
                item.stamp = locked.stamp_for(key, wanted, Some(&item));
            }
            if converges {
                item.converge();
                item.note_written_at(key, wanted);
            }
            if raise {
                item.flags &= !Meta::PENDING;
            }
            // A byte value keeps its chain, including the obsolete record of the diverged write. Rewriting the chain
            // needs memory, which a host that is full of diverged values does not have.
            let content = if converges && item.form.len().is_none() { Content::Shares } else { Content::Keep };
            locked.save(key, hash, Some(reference), &item, content, None)?;
            Ok(true)
        });
        settled.unwrap_or(false)
    }
}
