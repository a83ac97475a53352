//! The store's part of the policy "allowance": an owner keeps a reserve, and the other hosts spend it. Their hits wait
//! in the increment buffer. See `docs/design/allowance.md`.
//!
//! Both happen under the lock of the key's shard. So the node can wait for the threads that have not seen a recall.

use std::sync::atomic::Ordering::{Relaxed, SeqCst};

use crate::error::Refusal;
use crate::ratelimit::{Decision, Hit, Rule};
use crate::record::Key;
use crate::segment::damage::guard;
use crate::store::memory::layout::SHARDS;
use crate::store::memory::room::Room;
use crate::store::{Fail, LockedKey, Op, Store, WriteRole};

/// A close lasts this much longer than asked, in milliseconds, and a thousandth. Clocks are coarse, and drift.
const CLOSE_MARGIN_MS: u64 = 20;

impl LockedKey<'_, '_> {
    /// Errors: Reserved, if the answer to `hit` depends on hits that other hosts have not reported, or if they must
    /// hear of this refund.
    pub(super) fn keep_reserve(&mut self, rule: &Rule, hit: Hit) -> Result<(), Fail> {
        let is_authority = self.role != WriteRole::Degraded && self.segment.table().holds_lease(self.now_ms());
        if !self.inner.options.clustered || !is_authority || hit.cost == 0 {
            return Ok(());
        }
        let allowances = &self.segment.annex().allowances;
        let hosts = allowances.reserve.get().ok_or(Refusal::Reserved)?;
        let look = self.limit(&rule.plain(), Hit::LOOK)?;
        let (room, cost) = (look.remaining, hit.cost.unsigned_abs());
        let lost = allowances.lost_hits(rule, look.reset_ms, self.now_ms());
        let depends = match rule.reserve(hosts) + lost {
            0 => false,
            _ if hit.cost < 0 => cost > rule.limit - room,
            reserve => cost <= room && room - cost < reserve,
        };
        let must_spread = hit.cost < 0 && hosts > 1 && self.was_nearly_reached(rule, &look);
        if depends || must_spread { Err(Refusal::Reserved.into()) } else { Ok(()) }
    }

    /// Whether this refund or an earlier one of the window has found little room. Copies may still show that.
    fn was_nearly_reached(&self, rule: &Rule, look: &Decision) -> bool {
        let closed_until = self.inner.area.closed_until(self.hash);
        let now_ms = self.now_ms();
        if rule.is_nearly_reached(look.remaining) {
            closed_until.fetch_max(now_ms + look.reset_ms, Relaxed);
        }
        now_ms < closed_until.load(Relaxed)
    }
}

impl Store {
    /// Decides a hit on a key of the member at index `owner`, if this host can: it allows the hit from its allowance, or
    /// refuses it because the copy has no room. `report_ms`: the time in which a hit reaches the owner.
    pub fn spend_allowance(&self, owner: u16, key: Key<'_>, rule: &Rule, hit: Hit, report_ms: u64) -> Option<Decision> {
        let allowances = &self.annex().allowances;
        let decide = |locked: &LockedKey<'_, '_>| {
            let now_ms = self.now_ms();
            if hit.cost <= 0 || !self.table().is_complete() || !self.table().holds_lease(now_ms) {
                return None;
            }
            let (count, left_ms) = match locked.item().filter(|item| item.is_live(now_ms)) {
                Some(item) if !item.is_counter() || item.is_pending() => return None,
                Some(item) => (item.total(), Some(item.expires_at.saturating_sub(now_ms))),
                None => (0, None),
            };
            // A hit at the end of a window would count in the next.
            if !(report_ms..=rule.window_ms).contains(&left_ms.unwrap_or(rule.window_ms)) {
                return None;
            }
            let Some(hosts) = allowances.grants[usize::from(owner)].get() else {
                allowances.is_wanted.store(1, Relaxed);
                return None;
            };
            let (decision, _) = rule.count(hit, count, left_ms);
            if !decision.allowed {
                return (hosts > 1 && rule.is_nearly_reached(decision.remaining)).then_some(decision);
            }
            let unreported = self.unreported_hits(key, rule)?;
            let is_open = now_ms >= self.inner.area.closed_until(locked.hash).load(Relaxed)
                && count < (rule.limit - rule.reserve(hosts)) as i64
                && allowances.lost_hits(rule, left_ms.unwrap_or(0), now_ms) == 0;
            let may_allow = is_open && unreported + hit.cost as u64 <= rule.allowance(hosts);
            let decision = Decision { remaining: decision.remaining.saturating_sub(unreported), ..decision };
            (may_allow && (!hit.counts || self.buffer_hit(key, rule, hit.cost))).then_some(decision)
        };
        self.run_on(key, Room::Own, |locked| Ok(decide(locked))).ok()?
    }

    /// Whether `op` resets a limit of this owner that other hosts may decide by themselves.
    pub fn resets_allowances(&self, key: Key<'_>, op: &Op) -> bool {
        *op == Op::Del
            && key.is_limit()
            && self.annex().allowances.has_holders.load(SeqCst) != 0
            && self.table().owns(key.slot())
    }

    /// Ends this host's allowance for `key`, for at least `ms` milliseconds. Errors: Busy, Damaged.
    pub fn close_allowance(&self, key: Key<'_>, ms: u64) -> Result<(), Refusal> {
        let hash = self.hash(key);
        self.inner.area.closed_until(hash).fetch_max(self.now_ms() + ms + ms / 1_000 + CLOSE_MARGIN_MS, Relaxed);
        self.look_at(key, |_| ())
    }

    /// Waits for the threads that are deciding a hit by a reserve or a grant that has just ended. Errors: Busy, Damaged.
    pub fn await_deciding_threads(&self) -> Result<(), Refusal> {
        guard(|| (0..SHARDS).try_for_each(|shard| self.inner.lock(shard).map(drop)))?
    }
}
