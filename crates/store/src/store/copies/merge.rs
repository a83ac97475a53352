//! Merges two states of a key. `docs/design/store.md` has the decision table.
//!
//! Shares *join*: per (origin, incarnation) the larger sequence wins. For everything else the larger (term, stamp)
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

use crate::error::Refusal;
use crate::kind::Kind;
use crate::record::{Body, Diverged, Incarnation, Key, KeyState, Share, Stamp, State, Term};
use crate::store::fold::records::{Epoch, is_floor, latest_share};
use crate::store::memory::item::{Content, Form, Item, is_end_marker};
use crate::store::memory::layout::{Meta, shard_of};
use crate::store::memory::room::Room;
use crate::store::memory::shard::Locked;
use crate::store::ops::kinds::Write;
use crate::store::ops::session::{is_version, kind_after_use};
use crate::store::{Applied, Fail, Joined, Store};

/// Normal transit time can make two expiries of one state differ by this much.
pub(super) const TRANSIT_TOLERANCE_MS: u64 = 100;

/// Joins one share and returns whether more than its sequence changed.
pub(crate) fn join(shares: &mut Vec<Share>, share: Share) -> bool {
    match shares.iter_mut().find(|have| have.origin == share.origin && have.incarnation == share.incarnation) {
        Some(have) if have.sequence < share.sequence => {
            let changed = have.amount != share.amount || is_end_marker(&share) != is_end_marker(have);
            *have = share;
            changed
        }
        Some(_) => false,
        None => {
            shares.push(share);
            true
        }
    }
}

pub(super) fn follows(later: Incarnation, incarnation: Incarnation) -> bool {
    incarnation.origin == later.origin && incarnation.stamp < later.stamp
}

fn listed(list: &[Share], incarnation: Incarnation) -> bool {
    list.iter().any(|share| incarnation == share.incarnation || follows(share.incarnation, incarnation))
}

fn under_end_marker(list: &[Share], incarnation: Incarnation) -> bool {
    list.iter()
        .filter(|share| is_end_marker(share))
        .any(|marker| incarnation == marker.incarnation || follows(marker.incarnation, incarnation))
}

/// Whether `incarnation` has ended, as far as `item` knows.
pub(crate) fn ended(item: &Item, incarnation: Incarnation) -> bool {
    follows(item.incarnation, incarnation)
        || under_end_marker(&item.shares, incarnation)
        || item.form == Form::Tombstone && (incarnation == item.incarnation || listed(&item.shares, incarnation))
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

/// Drops the shares of ended incarnations. Shares of the current incarnation stay.
fn drop_ended(item: &mut Item) {
    let end_markers: Vec<Share> = item.shares.iter().copied().filter(is_end_marker).collect();
    let incarnation = item.incarnation;
    item.shares.retain(|share| {
        is_end_marker(share)
            || share.incarnation == incarnation
            || !(follows(incarnation, share.incarnation) || under_end_marker(&end_markers, share.incarnation))
    });
}

/// Moves this segment's share of the current incarnation from `shares` to `own`. If `own` is set, it is newer and
/// stays.
pub(crate) fn adopt_own(item: &mut Item, origin: u64) {
    let mine = |share: &Share| share.origin == origin && share.incarnation == item.incarnation && !is_end_marker(share);
    if let Some(at) = item.shares.iter().position(mine) {
        let share = item.shares.remove(at);
        if !item.has(Meta::OWN) {
            item.own = share.amount;
            item.flags |= Meta::OWN;
        }
    }
    // An owner has absorbed this segment's share. Counting continues from that amount.
    if let Some(amount) = item.compacted_amount(origin).filter(|_| !item.has(Meta::OWN) && item.form == Form::Counter) {
        item.own = amount;
        item.flags |= Meta::OWN;
    }
}

/// Whether both states stand for the same bytes. Either may be a placeholder.
fn same_bytes(local: &Item, state: &State) -> bool {
    local.incarnation == state.incarnation && state.byte_len().is_some_and(|len| local.form.len() == Some(len))
}

enum Verdict<'a> {
    Stale,
    /// The item to write, its content, and the amount that counts as lost.
    Write(Item, Content<'a>, u64),
    /// Only sequences have risen. They are stored, or a late copy with an amount from in between would win.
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
    Verdict::Write(item, if brings { content } else { Content::Keep }, 0)
}

/// A state's shares, and the content to save for it.
fn shares_and_content(state: &State) -> (&[Share], Content<'_>) {
    match &state.body {
        Body::Counter(shares) | Body::Tombstone(shares) => (shares, Content::Shares),
        Body::Bytes(bytes) => (&[], Content::Bytes(bytes)),
        Body::Placeholder { .. } => (&[], Content::Shares),
    }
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
    let (shares, _) = shares_and_content(state);
    let (compactions, shares): (Vec<Share>, Vec<Share>) =
        shares.iter().copied().filter(|share| share.origin != 0 && !is_floor(share)).partition(Share::is_compaction);
    let State { term, stamp, incarnation, diverged, .. } = *state;
    let kind = match &state.body {
        Body::Bytes(bytes) if state.kind.is_none() => Kind::of_write(Write::Set, None, bytes),
        body => state.kind.unwrap_or(body.usual_kind()),
    };
    Item { form, kind, uses: 0, own: 0, flags, diverged, expires_at: 0, incarnation, stamp, term, shares, compactions }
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
    // No segment has origin 0, so no share is treated as the own one.
    matches!(state.body, Body::Counter(_)).then(|| read(state).total(0))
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
        let origin = self.inner.origin();
        let (theirs, content) = shares_and_content(state);
        let fresh = || self.item_of(state, now_ms, sender_owns);
        // An expired diverged write without a base is treated as already swept.
        let expired = local.is_some_and(|local| local.has_expired(now_ms));
        let Some(local) = local.filter(|local| !(expired && local.diverged.is_some())) else {
            let lost = local.filter(|local| local.has(Meta::PENDING)).map_or(0, |local| local.own_amount(origin));
            let mut item = fresh();
            adopt_own(&mut item, origin);
            return Verdict::Write(item, content, lost);
        };
        let same = local.incarnation == state.incarnation;
        let at = |diverged: Option<Diverged>| diverged.map_or(Stamp::NONE, |diverged| diverged.at);
        let received = read(state);
        if let Some(write) = local.missed_by(&received).filter(|_| !expired && !key.is_session()) {
            return self.merge_with_base(local, Item { diverged: Some(write), ..local.clone() }, state);
        }
        if local.builds_on(&received) {
            return self.merge_with_base(local, local.clone(), state);
        }
        if received.builds_on(local) && (received.stamp != local.stamp || local.diverged.is_some()) && !key.is_session()
        {
            let mut item = fresh();
            item.rebase(local, self.inner.hlc());
            return self.merge_newer(local, item, content, now_ms);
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
        let newer = order.is_gt() || order.is_eq() && sender_owns && !same;
        let clean = local.diverged.is_none() && state.diverged.is_none();
        let earlier =
            self.earlier_expiry(local, state, now_ms).filter(|_| sender_owns && order.is_eq() && same && clean);
        if clean && same_bytes(local, state) {
            return merge_same_bytes(local, fresh(), newer || earlier.is_some(), content, now_ms);
        }
        if newer {
            return self.merge_newer(local, fresh(), content, now_ms);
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
            item.shares.retain(|share| !is_end_marker(share));
            adopt_own(&mut item, origin);
            let lost = if local.has(Meta::PENDING) { local.own_amount(origin) } else { 0 };
            return Verdict::Write(item, content, lost);
        }
        let mut item = Item { expires_at: earlier.unwrap_or(local.expires_at), ..local.clone() };
        // A diverged write drops the own share. If that write yields, this host may go on from an older amount.
        let differs = || latest_share(theirs, origin, local.incarnation).is_some_and(|it| it.amount != local.own);
        if sender_owns && local.flags & (Meta::OWN | Meta::PENDING) == Meta::OWN && differs() {
            item.flags |= Meta::PENDING | Meta::DIRTY;
        }
        if !self.join_into(&mut item, theirs) && earlier.is_none() && item.flags == local.flags {
            return without_news(local, item);
        }
        if !sender_owns {
            item.flags |= Meta::DIRTY;
        }
        Verdict::Write(item, Content::Shares, 0)
    }

    /// Merges `local` with `state`, on which its diverged write `item` builds. The write stays.
    fn merge_with_base<'a>(&self, local: &Item, mut item: Item, state: &'a State) -> Verdict<'a> {
        let base = read(state);
        item.term = item.term.max(base.term);
        item.rebase(&base, self.inner.hlc());
        let is_same = item.form == Form::Counter && base.form == Form::Counter && item.incarnation == base.incarnation;
        let joined = is_same && self.join_into(&mut item, shares_and_content(state).0);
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
        Verdict::Write(item, content, 0)
    }

    /// Makes the owner's `copy` the base of the diverged write in the pinned entry.
    pub fn rebase(&mut self, copy: &KeyState, hash: u64, reference: u32, local: &Item) -> Result<(), Fail> {
        if let Verdict::Write(item, ..) = self.merge_with_base(local, local.clone(), &copy.state) {
            let mut bytes = Vec::new();
            let content = self.content_of(reference, &item, &mut bytes);
            self.save(copy.key.as_key(), hash, Some(reference), &item, content, None)?;
        }
        self.unpin();
        Ok(())
    }

    /// Joins another host's shares and compaction records, but not its end markers. Returns whether any was new.
    pub fn join_into(&self, item: &mut Item, theirs: &[Share]) -> bool {
        let origin = self.inner.origin();
        let mut changed = false;
        for compaction in theirs.iter().filter(|share| share.is_compaction() && !is_floor(share)) {
            changed |= item.join_compaction(*compaction);
        }
        for share in theirs.iter().filter(|share| share.origin != 0 && !is_end_marker(share) && !share.is_compaction())
        {
            if item.is_compacted(share) {
                continue;
            }
            let incarnation_is_live = share.incarnation == item.incarnation;
            let mine = share.origin == origin && incarnation_is_live;
            if (incarnation_is_live || !ended(item, share.incarnation)) && !(mine && item.has(Meta::OWN)) {
                changed |= join(&mut item.shares, *share);
            }
        }
        adopt_own(item, origin);
        item.tidy_compactions();
        changed
    }

    /// Replaces `local` with the newer `item`. This host's unacknowledged shares stay, unless their incarnation has
    /// ended or `item` is a byte value.
    fn merge_newer<'a>(&self, local: &Item, mut item: Item, content: Content<'a>, now_ms: u64) -> Verdict<'a> {
        let origin = self.inner.origin();
        let same = local.incarnation == item.incarnation;
        let pending = local.has(Meta::PENDING);
        let lost = if pending { local.own_amount(origin) } else { 0 };
        let dirty = local.flags & Meta::DIRTY;
        if item.form.len().is_some() {
            // A byte value cannot take shares.
            return Verdict::Write(item, content, lost);
        }
        let inline =
            Share { origin, incarnation: local.incarnation, sequence: self.inner.hlc().to_bits(), amount: local.own };
        if item.form == Form::Tombstone {
            let ends = |incarnation: Incarnation| {
                incarnation == item.incarnation
                    || follows(item.incarnation, incarnation)
                    || listed(&item.shares, incarnation)
            };
            if local.has(Meta::OWN) && local.is_live(now_ms) && !ends(local.incarnation) {
                // The tombstone does not cover this incarnation, so the own share still needs hinted handoff.
                let mut kept = local.clone();
                kept.shares.retain(|share| share.origin == origin && !is_end_marker(share) && !ends(share.incarnation));
                (kept.term, kept.stamp, kept.diverged) = (item.term, item.stamp, item.diverged);
                kept.flags |= Meta::PENDING | Meta::DIRTY;
                return Verdict::Write(kept, Content::Shares, 0);
            }
            // The tombstone lists the part of the own share that the owner knew. That part was deleted, not lost.
            let known = item.shares.iter().filter(|share| share.origin == origin && !is_end_marker(share));
            let known: u64 = known.map(|share| share.amount.unsigned_abs()).sum();
            if same {
                (item.own, item.flags) = (local.own, item.flags | local.flags & Meta::OWN);
                local.shares.iter().for_each(|share| {
                    join(&mut item.shares, *share);
                });
                local.compactions.iter().for_each(|compaction| _ = item.join_compaction(*compaction));
            }
            adopt_own(&mut item, origin);
            return Verdict::Write(item, content, if pending { lost.saturating_sub(known) } else { 0 });
        }
        if same {
            // PENDING may stem from a diverged write that is now replaced. Keep it only if there is an own share.
            let counted = local.has(Meta::OWN)
                || local.shares.iter().any(|share| share.origin == origin && !is_end_marker(share));
            let kept = Meta::OWN | if counted { Meta::PENDING } else { 0 };
            (item.own, item.flags) = (local.own, item.flags | local.flags & kept | dirty);
            let known = || latest_share(&item.sent_records(), origin, local.incarnation).map(|share| share.amount);
            if local.has(Meta::OWN) && known() != Some(local.own) {
                item.flags |= Meta::PENDING | Meta::DIRTY;
            }
            // An owner may have acknowledged the own share of a former incarnation, and died before another host had it.
            let is_unknown = |share: &&Share| {
                let is_it = |their: &Share| their.origin == origin && their.incarnation == share.incarnation;
                item.term > local.term
                    && share.origin == origin
                    && !is_end_marker(share)
                    && !item.shares.iter().any(is_it)
            };
            let unknown: Vec<Share> = local.shares.iter().filter(is_unknown).copied().collect();
            // The owner decides which incarnations have ended. Drop local end markers that its state lacks.
            local.shares.iter().filter(|share| !is_end_marker(share)).for_each(|share| {
                join(&mut item.shares, *share);
            });
            local.compactions.iter().for_each(|compaction| _ = item.join_compaction(*compaction));
            adopt_own(&mut item, origin);
            drop_ended(&mut item);
            item.tidy_compactions();
            if unknown.iter().any(|share| item.shares.contains(share)) {
                item.flags |= Meta::PENDING | Meta::DIRTY;
            }
            return Verdict::Write(item, content, 0);
        }
        let mut dropped = lost;
        let counts = local.is_live(now_ms) && local.form == Form::Counter;
        let counted = local.has(Meta::OWN).then_some(inline);
        let is_same_epoch = Epoch::of(&local.compactions, item.incarnation) == item.epoch();
        let superseded = is_superseded(local, &item);
        for share in local.shares.iter().copied().chain(counted) {
            // The owner has ended only what it knew of.
            let is_unsent = pending && share.origin == origin && share.incarnation != local.incarnation;
            let over = follows(item.incarnation, share.incarnation)
                || under_end_marker(&item.shares, share.incarnation)
                || superseded && !is_unsent;
            // If the incarnation ended on this host but lives on at the owner, the own share in it still counts.
            let revived = share.origin == origin && share.incarnation == item.incarnation && is_same_epoch;
            if is_end_marker(&share) || over || !(counts || revived) {
                continue;
            }
            if share.origin == origin {
                dropped = dropped.saturating_sub(share.amount.unsigned_abs());
                // If this host counted the share as the owner, it becomes pending only now, after the takeover.
                let known = item.shares.iter().any(|their| {
                    their.origin == origin && their.incarnation == share.incarnation && their.amount == share.amount
                });
                item.flags |= if known { 0 } else { Meta::PENDING | Meta::DIRTY };
            }
            join(&mut item.shares, share);
        }
        if counts {
            local.compactions.iter().for_each(|compaction| _ = item.join_compaction(*compaction));
        }
        adopt_own(&mut item, origin);
        drop_ended(&mut item);
        item.tidy_compactions();
        Verdict::Write(item, content, if pending { dropped } else { 0 })
    }

    /// Replaces a diverged write with the owner's state, regardless of their order.
    pub fn overrule(&mut self, copy: &KeyState, hash: u64, reference: u32, local: &Item) -> Result<(), Fail> {
        let now_ms = self.inner.clock.now_ms();
        let (_, content) = shares_and_content(&copy.state);
        let item = self.item_of(&copy.state, now_ms, true);
        if let Verdict::Write(item, content, lost) = self.merge_newer(local, item, content, now_ms) {
            self.save_received(copy.key.as_key(), hash, Some((reference, local)), &item, content)?;
            self.inner.lose(lost);
        }
        Ok(())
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
        // The merge of a snapshot compares totals, and a bare tombstone has no shares.
        let joins_shares = !bare && !found.is_some_and(|reference| self.is_due_for_fork(reference, &copy.state));
        let aligned = if joins_shares { self.align(copy, hash, found)? } else { None };
        let key = copy.key.as_key();
        let state = &aligned.as_ref().unwrap_or(copy).state;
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
        let now_ms = self.inner.clock.now_ms();
        let kept = found.zip(local.as_ref()).and_then(|(at, item)| self.rescue(key, at, item, state, false));
        let state = kept.as_ref().unwrap_or(state);
        match self.verdict(key, found.zip(local.as_ref()), state, now_ms, sender_owns) {
            Verdict::Stale => {
                self.unpin();
                Ok(Applied::Stale)
            }
            Verdict::Confirm(item) => self.save(key, hash, found, &item, Content::Shares, None).map(|_| Applied::Stale),
            Verdict::Write(mut item, content, lost) => {
                if let Some(local) = local.as_ref().filter(|local| local.is_live(now_ms)) {
                    rank(&mut item, local, state);
                }
                let mut bytes = Vec::new();
                let content = match (content, found) {
                    _ if bare && item.form == Form::Tombstone => Content::Drop,
                    (Content::Shares, Some(reference)) => self.content_of(reference, &item, &mut bytes),
                    _ => content,
                };
                self.save_received(key, hash, found.zip(local.as_ref()), &item, content)?;
                self.inner.lose(lost);
                Ok(Applied::Stored)
            }
        }
    }

    /// Replies with a tombstone to a share of a counter that this owner has swept.
    fn end_swept(&mut self, copy: &KeyState, hash: u64, term: Term) -> Result<Joined, Fail> {
        let (stamp, body) = (self.inner.hlc(), Body::Tombstone(Vec::new()));
        let state = State { term, stamp, ttl_ms: None, diverged: None, kind: None, body, ..copy.state.clone() };
        // Store the tombstone, too. Otherwise this host would accept an older copy from another host as new.
        let tombstone = KeyState { key: copy.key.clone(), state };
        self.apply(&tombstone, hash, false, false)?;
        Ok(Joined::Ended(Some(tombstone.state)))
    }

    /// The state that tells the sender of a share that `item`, the pinned entry, has ended its incarnation.
    fn ending_state(
        &mut self,
        key: Key<'_>,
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
            (item.form, item.expires_at, item.term, item.stamp) = (Form::Tombstone, 0, term, self.inner.hlc());
            return Ok(self.state_of(reference, &item, now_ms));
        }
        // For an expired diverged write this host also stores the tombstone, because the base may live on elsewhere.
        (item.term, item.stamp) = (item.term.max(term), self.inner.hlc());
        let pending = item.has(Meta::PENDING);
        let reference = self.end_entry(key, hash, reference, item, pending, Meta::DIRTY)?;
        Ok(self.state_of(reference, &self.load(reference), now_ms))
    }

    /// Joins another host's shares into the key's entry, as its owner in `term`.
    fn merge_handoff(&mut self, copy: &KeyState, hash: u64, term: Term) -> Result<Joined, Fail> {
        let (key, state) = (copy.key.as_key(), &copy.state);
        // The copies of a provisional owner may be old, and the sender would ignore a counter that ranks below its own.
        let is_provisional = self.inner.is_provisional(key);
        let is_older = |item: Item| (item.term, item.stamp) < (state.term, state.stamp);
        if is_provisional && self.find(key, hash).is_some_and(|reference| is_older(self.load(reference))) {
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
        let is_swept = local.is_none() && state.incarnation.origin == self.inner.origin();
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
            return self.ending_state(key, hash, reference, item, term, now_ms).map(Joined::Ended);
        }
        let (live, before) = match local {
            Some(item) if item.form == Form::Counter && !expired => (Some(item), None),
            other => (None, other),
        };
        let sent = theirs
            .iter()
            .filter(|share| share.incarnation == state.incarnation && !is_end_marker(share) && !share.is_compaction());
        let sent_at = sent.map(|share| share.read_at()).max().unwrap_or(Stamp::NONE);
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
        let item = match live {
            Some(mut item) => {
                self.join_into(&mut item, theirs);
                item
            }
            None => {
                // The sender's next write builds on this stamp.
                let now = self.stamp_for(key, state.stamp.max(state.incarnation.stamp), before.as_ref());
                let known = before.as_ref().map_or((Term::NONE, Stamp::NONE), |item| (item.term, item.stamp));
                let (term, stamp) = if is_provisional { known.max((state.term, state.stamp)) } else { (term, now) };
                let mut item = Item {
                    form: Form::Counter,
                    kind: state.kind.unwrap_or(Kind::Counter),
                    uses: 0,
                    own: 0,
                    flags: 0,
                    diverged: None,
                    expires_at: self.inner.expiry_after(now_ms, state.ttl_ms),
                    incarnation: state.incarnation,
                    stamp,
                    term,
                    shares: before.map_or(Vec::new(), |item| item.end_markers_for(state.incarnation.origin, now)),
                    compactions: Vec::new(),
                };
                self.join_into(&mut item, theirs);
                item
            }
        };
        let kind = self.kind_after_count(found, item.kind);
        let item = Item { kind, flags: item.flags | Meta::DIRTY, ..item };
        let reference = self.save(key, hash, found, &item, Content::Shares, None)?;
        self.area.segment().metrics().shares_merged.fetch_add(1, Ordering::Relaxed);
        let merged = self.load(reference);
        Ok(self.state_of(reference, &merged, now_ms).map_or(Joined::Ended(None), Joined::Merged))
    }

    /// Clears PENDING if `owner_shares` has every own share. Drops the sent share if it is of a former incarnation and
    /// the owner lacks it.
    fn acknowledge(&mut self, key: Key<'_>, hash: u64, sent: &Share, owner_shares: &[Share]) -> Result<(), Fail> {
        let Some(reference) = self.find(key, hash) else { return Ok(()) };
        self.pin(reference);
        let mut item = self.load(reference);
        if item.form != Form::Counter || !item.has(Meta::PENDING) || !item.is_aligned_with(owner_shares) {
            self.unpin();
            return Ok(());
        }
        let origin = self.inner.origin();
        let known = |incarnation: Incarnation| {
            owner_shares.iter().find(|share| share.origin == origin && share.incarnation == incarnation)
        };
        let mut lost = 0;
        let before = item.shares.len();
        let incarnation = item.incarnation;
        item.shares.retain(|share| {
            let gone = share.origin == origin
                && !is_end_marker(share)
                && share.incarnation == sent.incarnation
                && share.incarnation != incarnation
                && known(share.incarnation).is_none()
                && !Item::has_compacted(owner_shares, origin, share.incarnation, share.amount);
            lost += if gone { share.amount.unsigned_abs() } else { 0 };
            !gone
        });
        let inline = item.has(Meta::OWN).then_some((item.incarnation, item.own));
        let explicit = item.shares.iter().filter(|share| share.origin == origin && !is_end_marker(share));
        let acknowledged =
            explicit.map(|share| (share.incarnation, share.amount)).chain(inline).all(|(incarnation, amount)| {
                let said = known(incarnation).is_some_and(|share| {
                    share.amount == amount && (incarnation != sent.incarnation || share.sequence >= sent.sequence)
                });
                said || known(incarnation).is_none() && Item::has_compacted(owner_shares, origin, incarnation, amount)
            });
        let has_new_floor = item.move_floors(sent.incarnation, owner_shares);
        if acknowledged && item.diverged.is_none() {
            item.flags &= !Meta::PENDING;
        } else if lost == 0 && !has_new_floor {
            self.unpin();
            return Ok(());
        }
        let content = if item.shares.len() == before && !has_new_floor { Content::Keep } else { Content::Shares };
        self.save(key, hash, Some(reference), &item, content, None)?;
        self.inner.lose(lost);
        Ok(())
    }
}

impl Store {
    pub(crate) fn observe(&self, state: &State) {
        let (segment, clock) = (self.segment(), self.clock());
        segment.hlc_observe(state.stamp, clock);
        segment.hlc_observe(state.incarnation.stamp, clock);
        state.diverged.inspect(|write| segment.hlc_observe(write.at, clock));
        if let Body::Counter(shares) | Body::Tombstone(shares) = &state.body {
            for share in shares.iter().filter(|share| !is_end_marker(share) && !share.is_compaction()) {
                segment.hlc_observe(share.read_at(), clock);
            }
        }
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
        self.attempt_for(hash, Room::Copy, |locked| {
            let aligned = locked.align(copy, hash, locked.find(copy.key.as_key(), hash))?;
            locked.merge_handoff(aligned.as_ref().unwrap_or(copy), hash, term)
        })
        .unwrap_or(Joined::Full)
    }

    /// Merges the owner's reply to `sent`, the latest own share that was sent for this key. The share stops being
    /// pending, unless this host has counted more since. If the owner's state lacks a share of a former incarnation,
    /// that share is dropped and counted as lost.
    pub fn acknowledge_share(&self, key: Key<'_>, sent: &Share, owner_state: &State) {
        let copy = KeyState { key: crate::record::KeyBuf::new(key), state: owner_state.clone() };
        self.apply_copy(&copy, true);
        let owner_shares = match &owner_state.body {
            Body::Counter(shares) => shares.as_slice(),
            _ => return,
        };
        let hash = self.inner.area.hash(key);
        // On failure the share stays pending, and is sent and acknowledged again.
        let _ = self.attempt_for(hash, Room::Copy, |locked| locked.acknowledge(key, hash, sent, owner_shares));
    }

    /// Makes the local entry the owner's state, now that this segment owns the slot in `term`. Returns whether the key has an entry.
    ///
    /// With `raise` (the node holds the lease), the entry takes `term` and so outranks every copy. A diverged write
    /// becomes the owner's write, with its own stamp. Other entries keep their stamp: a takeover is not a write. The own
    /// share needs no more hinted handoff.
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
            let wanted = item.diverged.map_or(Stamp::NONE, |write| write.series.last());
            if raise && (item.term < term || item.term == term && converges) {
                item.term = if converges || item.term == Term::NONE { term } else { term.raised() };
            }
            if converges {
                item.stamp = locked.stamp_for(key, wanted, Some(&item));
                item.converge();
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
