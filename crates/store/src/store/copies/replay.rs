//! Replays diverged writes at the owner. The owner applies one only if the key was not written since the write's base.

use super::merge::follows;
use crate::kind::Kind;
use crate::record::{Body, Diverged, KeyBuf, KeyState, Share, Stamp, State, Term};
use crate::store::memory::item::{Content, Form, Item, is_end_marker};
use crate::store::memory::layout::Meta;
use crate::store::memory::room::Room;
use crate::store::memory::shard::Locked;
use crate::store::ops::change::Change;
use crate::store::{Fail, Replayed, Store, WriteRole};

impl Locked<'_> {
    /// Whether the owner's entry differs from the base of the diverged write.
    fn was_written(found: Option<&Item>, live: bool, state: &State, at: Stamp) -> bool {
        let Some(item) = found else { return false };
        // The writer had no entry for the key. That base matches a dead entry that was last written before `at`.
        let over_nothing = state.stamp == Stamp::NONE && !live && item.stamp < at;
        item.diverged.is_some() || item.stamp != state.stamp && !over_nothing
    }

    fn replay(&mut self, change: &Change<'_>, state: &State, made: Diverged) -> Result<Replayed, Fail> {
        let (found, now_ms) = self.open(change);
        let item = found.as_ref().map(|(_, item)| item);
        let live = item.is_some_and(|item| item.is_live(now_ms));
        let ended = matches!(state.body, Body::Tombstone(_)) || !made.sets;
        if Self::was_written(item, live, state, made.at) || state.ttl_ms == Some(0) || ended && !live {
            self.unpin();
            let lacks_base = item.is_none_or(|item| item.diverged.is_some() && item.has_expired(now_ms));
            let reply = self.owner_state(change, found, state, now_ms);
            if lacks_base
                && state.is_tombstone()
                && let Some(state) = reply.clone()
            {
                // The base of the delete may live on elsewhere. Without memory, anti-entropy ends it later.
                let _ = self.apply(&KeyState { key: KeyBuf::new(change.key), state }, change.hash, false, false);
            }
            return Ok(Replayed::Yielded(reply));
        }
        let reference = match &state.body {
            Body::Tombstone(_) => {
                self.unpin();
                self.remove(change)?.1
            }
            Body::Placeholder { .. } | Body::Bytes(_) | Body::Counter(_) if !made.sets => {
                if let (Body::Counter(theirs), Some((reference, item))) = (&state.body, &found) {
                    self.join_before(change, *reference, item, theirs)?;
                }
                self.unpin();
                self.set_expiry(change, state.ttl_ms)?.1
            }
            Body::Bytes(bytes) => {
                let expires_at = self.inner.expiry_after(now_ms, state.ttl_ms);
                // The write keeps its incarnation: it holds a session's version, and an undo finds the write by it.
                Some(self.replace_in(change, found, bytes, expires_at, Some(state.incarnation))?)
            }
            // A set cannot be replayed without its bytes. Another host may still have them.
            Body::Placeholder { .. } => {
                self.unpin();
                return Ok(Replayed::Yielded(self.owner_state(change, found, state, now_ms)));
            }
            Body::Counter(theirs) => Some(self.adopt(change, found, state, theirs, now_ms)?),
        };
        let applied = reference.and_then(|reference| self.answer_state(reference, self.inner.clock.now_ms()));
        Ok(applied.map_or(Replayed::Yielded(None), Replayed::Applied))
    }

    /// Joins the shares that arrive with a replayed expiry.
    fn join_before(&mut self, change: &Change<'_>, reference: u32, item: &Item, theirs: &[Share]) -> Result<(), Fail> {
        let mut joined = item.clone();
        if joined.form == Form::Counter && self.join_into(&mut joined, theirs) {
            joined.flags |= Meta::DIRTY;
            self.put_item(change, Some(reference), &joined, Content::Shares)?;
        }
        Ok(())
    }

    /// Replays a set to an integer. The owner adopts its incarnation and the shares that were counted on top of it.
    fn adopt(
        &mut self,
        change: &Change<'_>,
        found: Option<(u32, Item)>,
        state: &State,
        theirs: &[Share],
        now_ms: u64,
    ) -> Result<u32, Fail> {
        let WriteRole::Owner { term } = change.role else { return Err(Fail::Handled) };
        let stamp = self.inner.hlc();
        let mut shares =
            found.as_ref().map_or(Vec::new(), |(_, old)| old.end_markers_for(state.incarnation.origin, stamp));
        // Keep the shares of this incarnation that reached the owner before the set did.
        let is_early = |share: &&Share| share.incarnation == state.incarnation && !is_end_marker(share);
        shares.extend(found.iter().flat_map(|(_, old)| &old.shares).filter(is_early));
        let mut item = Item {
            form: Form::Counter,
            kind: state.kind.unwrap_or(Kind::Counter),
            uses: 0,
            own: state.diverged.map_or(0, |diverged| diverged.amount),
            flags: Meta::OWN | Meta::DIRTY,
            diverged: None,
            expires_at: self.inner.expiry_after(now_ms, state.ttl_ms),
            incarnation: state.incarnation,
            stamp,
            term,
            shares,
            compactions: Vec::new(),
        };
        self.join_into(&mut item, theirs);
        self.put_item(change, found.map(|(reference, _)| reference), &item, Content::Shares)
    }

    /// The owner's state for the reply to a discarded write. A missing or expired key is reported as a fresh tombstone.
    fn owner_state(&self, change: &Change<'_>, found: Option<(u32, Item)>, sent: &State, now_ms: u64) -> Option<State> {
        if let Some((reference, item)) = found.as_ref().filter(|(_, item)| !item.has_expired(now_ms)) {
            return self.state_of(*reference, item, now_ms);
        }
        // The sender may have a later counter by now. The tombstone must end it too, or that one would take its stamp.
        let expired = found.filter(|(_, item)| item.form == Form::Counter).map(|(_, item)| item.incarnation);
        let incarnation = expired.filter(|later| follows(*later, sent.incarnation)).unwrap_or(sent.incarnation);
        let WriteRole::Owner { term } = change.role else { return None };
        // In a higher term the tombstone would outrank this owner's later writes.
        let (term, body) = (term.min(sent.term), Body::Tombstone(Vec::new()));
        Some(State { term, stamp: self.inner.hlc(), incarnation, ttl_ms: None, diverged: None, kind: None, body })
    }

    /// Merges the owner's reply to the diverged write `sent`.
    fn settle_replay(&mut self, copy: &KeyState, hash: u64, sent: Diverged, applied: bool) -> Result<(), Fail> {
        let (key, state) = (copy.key.as_key(), &copy.state);
        let Some(reference) = self.find(key, hash) else { return Ok(()) };
        self.pin(reference);
        let mut item = self.load(reference);
        let Some(diverged) = item.diverged else {
            self.unpin();
            return Ok(());
        };
        let is_written_again = diverged.at > sent.at;
        if is_written_again && item.stamp >= state.stamp {
            // The reply is late: a later diverged write has this state or a newer one as its base.
            self.unpin();
            return Ok(());
        }
        if is_written_again && applied {
            // The owner's new state becomes the base of the later write.
            (item.term, item.stamp) = (state.term, state.stamp);
            self.save(key, hash, Some(reference), &item, Content::Keep, None)?;
            return Ok(());
        }
        let kept =
            self.rescue(key, reference, &item, state, true).map(|state| KeyState { key: copy.key.clone(), state });
        self.overrule(kept.as_ref().unwrap_or(copy), hash, reference, &item)
    }
}

impl Store {
    /// As the owner in `term`, applies a diverged write if the key was not written since its base.
    pub fn replay(&self, copy: &KeyState, term: Term) -> Replayed {
        self.observe(&copy.state);
        let change = Change { kind: copy.state.kind, ..self.change(copy.key.as_key(), WriteRole::Owner { term }) };
        let Some(made) = copy.state.diverged else { return Replayed::Yielded(None) };
        self.attempt_for(change.hash, Room::Copy, |locked| {
            let aligned = locked.align(copy, change.hash, locked.find(change.key, change.hash))?;
            locked.replay(&change, &aligned.as_ref().unwrap_or(copy).state, made)
        })
        .unwrap_or(Replayed::Full)
    }

    /// Replaces the diverged write `sent` with the state in the owner's reply. If the owner `applied` it and this host
    /// has written the key again since, the later write stays, with that state as its base.
    pub fn settle_replay(&self, answer: &KeyState, sent: Diverged, applied: bool) {
        self.observe(&answer.state);
        let hash = self.change(answer.key.as_key(), WriteRole::Degraded).hash;
        // On failure the diverged write stays and is replayed again.
        let _ = self.attempt_for(hash, Room::Copy, |locked| {
            let aligned = locked.align(answer, hash, locked.find(answer.key.as_key(), hash))?;
            locked.settle_replay(aligned.as_ref().unwrap_or(answer), hash, sent, applied)
        });
    }
}
