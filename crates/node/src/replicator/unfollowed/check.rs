//! One check: walks the copies of some slots, asks other hosts about each, and carries out the verdicts.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use kv_net::cluster::View;
use kv_net::dataplane::age::CHANGE_AGE_MAX;
use kv_net::wire::message::{Finding, Request, Response};
use kv_store::record::{Key, KeyState, Share};
use kv_store::store::counter_value;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::ages::Left;
use super::inquiry::{Delay, Known, Need, Role};
use super::ties::Ties;
use crate::busy::until_free;
use crate::gap::Verdict;
use crate::replicator::scope::Scope;
use crate::replicator::{BATCH_BYTES_MAX, Replicator, weight};
use crate::slots::SlotSet;

/// The size of one step of the walk, in bytes. That is about 800 copies.
const STEP_BYTES: usize = 128 * 1024;

/// The pause after a step is its own work times this factor, so a check uses about a tenth of a processor.
const PAUSE_FACTOR: u32 = 10;
const PAUSE_MIN: Duration = Duration::from_millis(2);
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// How long a host may take to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);

/// If the owner and the replicas cannot tell, so many other members are asked.
const OTHERS_MAX: usize = 3;

/// One copy under examination.
struct Case {
    /// Without the bytes of a value.
    copy: KeyState,
    slot: u16,
    need: Need,
    /// The hosts to ask, by their place in the view. `None`: that host is not in it.
    hosts: Vec<(Role, Option<usize>)>,
    known: Known,
}

/// A check under way.
pub(super) struct Check<'a> {
    replicator: &'a Arc<Replicator>,
    left: Left,
    dropped: u64,
    /// Those of the dropped copies that no host could tell anything about.
    dropped_unseen: u64,
}

impl<'a> Check<'a> {
    /// Checks all copies of `slots`, and returns what it could not settle.
    pub(super) async fn run(replicator: &'a Arc<Replicator>, slots: &SlotSet) -> Left {
        let mut check = Self { replicator, left: Left::default(), dropped: 0, dropped_unseen: 0 };
        let without_bytes = |key: Key<'_>| slots.contains(key.slot()).then_some(0);
        let mut cursor = Some(0);
        while let Some(from) = cursor {
            let begun = Instant::now();
            let (copies, next) = until_free(|| replicator.store.scan_up_to(from, STEP_BYTES, &without_bytes)).await;
            let work = begun.elapsed() + check.step(copies).await;
            cursor = next;
            tokio::time::sleep((work * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX)).await;
        }
        if check.dropped != 0 {
            tracing::debug!(copies = check.dropped, "dropped copies of slots that this host does not follow");
        }
        if check.dropped_unseen != 0 {
            tracing::warn!(copies = check.dropped_unseen, "dropped copies whose owner has long been out of reach");
        }
        check.left
    }

    /// Returns the time of its own work, without the waits for answers.
    async fn step(&mut self, mut copies: Vec<KeyState>) -> Duration {
        let replicator = self.replicator;
        let begun = Instant::now();
        // Hinted handoff delivers the pending entries. The owner's reply brings them up to date.
        copies.retain(|copy| !copy.state.is_tombstone() && !replicator.store.is_pending(copy.key.as_key()));
        if copies.is_empty() {
            return begun.elapsed();
        }
        let view = replicator.peers.view();
        let mut cases = self.open(copies, &view);
        let work = begun.elapsed();
        let turns = cases.iter().map(|case| case.hosts.len()).max().unwrap_or(0);
        for turn in 0..turns {
            self.ask(&mut cases, turn, &view).await;
        }
        let answered = Instant::now();
        let offers = self.settle(cases, &view);
        let work = work + answered.elapsed();
        for (owner, copies) in offers {
            self.offer(&owner, copies).await;
        }
        work
    }

    fn open(&self, copies: Vec<KeyState>, view: &View) -> Vec<Case> {
        let replicator = self.replicator;
        let ties = replicator.ties();
        let scope = replicator.scope();
        let can_tell = |place: &usize| {
            let info = &view.members[*place].info;
            !info.client && replicator.peers.is_reachable(&info.node_id)
        };
        let others: Vec<usize> = (0..view.members.len()).filter(can_tell).collect();
        let case_of = |copy: KeyState| {
            let slot = copy.key.slot();
            let need = self.need(&copy, slot, &ties);
            Case { copy, slot, need, hosts: self.hosts(slot, view, &scope, &others), known: Known::Nothing }
        };
        copies.into_iter().map(case_of).collect()
    }

    /// Without its share, this host would begin a new incarnation whenever it counts without the owner. Each
    /// would add a share to the counter for good, and could end the incarnation that this host has begun.
    fn need(&self, copy: &KeyState, slot: u16, ties: &Ties) -> Need {
        let origin = self.replicator.store.origin();
        // After a fold, only the incarnation shows that this host has begun the counter.
        let is_own = |share: &Share| share.name.is_of(origin) || share.incarnation.origin == origin;
        let has_own_share = copy.state.counted().is_some_and(|shares| shares.iter().any(is_own));
        let is_wanted = ties.followed.contains(slot) || ties.wanted.contains(slot);
        if has_own_share || is_wanted { Need::Needed } else { Need::Unneeded }
    }

    fn hosts(&self, slot: u16, view: &View, scope: &Scope, others: &[usize]) -> Vec<(Role, Option<usize>)> {
        let place_of = |node_id: &str| view.members.iter().position(|member| member.info.node_id == node_id);
        let owner = self.replicator.peers.owner_of(slot).unwrap_or_default();
        let mut hosts = vec![(Role::Owner, place_of(&owner))];
        let replicas = scope.keepers(slot).into_iter().filter(|node_id| *node_id != owner);
        hosts.extend(replicas.map(|node_id| (Role::Replica, place_of(node_id))));
        let is_new = |place: &&usize| hosts.iter().all(|(_, listed)| *listed != Some(**place));
        let others: Vec<usize> = others.iter().filter(is_new).take(OTHERS_MAX).copied().collect();
        hosts.extend(others.into_iter().map(|place| (Role::Other, Some(place))));
        hosts
    }

    /// Asks the host at `turn` of each open case, with one request for each host.
    async fn ask(&self, cases: &mut [Case], turn: usize, view: &View) {
        let mut by_host: BTreeMap<Option<usize>, Vec<usize>> = BTreeMap::new();
        for (number, case) in cases.iter().enumerate() {
            if let Some((_, place)) = case.hosts.get(turn).filter(|(role, _)| case.known.asks(*role)) {
                by_host.entry(*place).or_default().push(number);
            }
        }
        let mut asked = JoinSet::new();
        for (place, numbers) in by_host {
            let replicator = self.replicator.clone();
            let node_id = place.map(|place| view.members[place].info.node_id.clone());
            let copies = numbers.iter().map(|number| cases[*number].copy.clone()).collect();
            asked.spawn(async move { (numbers, replicator.ask_about(node_id, copies).await) });
        }
        for (numbers, findings) in asked.join_all().await {
            let mut findings = findings.into_iter().flatten();
            for number in numbers {
                let case = &mut cases[number];
                case.known = case.known.and(case.hosts[turn].0, findings.next(), case.need);
            }
        }
    }

    /// Drops the copies that must go. Returns those to offer, by owner.
    fn settle(&mut self, cases: Vec<Case>, view: &View) -> BTreeMap<String, Vec<KeyState>> {
        let replicator = self.replicator;
        let ties = replicator.ties();
        // A host that has just said that it has a copy may have died since.
        let is_current = replicator.peers.view().epoch == view.epoch && replicator.is_in_cluster();
        let mut offers: BTreeMap<String, Vec<KeyState>> = BTreeMap::new();
        for case in cases {
            let known = if is_current || case.known == Known::Ended { case.known } else { Known::Nothing };
            let is_settled = match known.gap(self.delay(case.slot, view)).verdict() {
                _ if ties.followed.contains(case.slot) => false,
                Verdict::Keep | Verdict::Wait => known == Known::Alive,
                Verdict::Drop => self.drop_copy(&case, &ties),
                Verdict::Merge => {
                    if let Some(owner) = replicator.peers.owner_of(case.slot) {
                        offers.entry(owner).or_default().push(case.copy);
                    }
                    false
                }
            };
            if !is_settled {
                self.left.unchecked.insert(case.slot);
            }
            if known == Known::OutOfReach {
                self.left.out_of_reach.insert(case.slot);
            }
        }
        offers
    }

    fn delay(&self, slot: u16, view: &View) -> Delay {
        let Replicator { peers, unfollowed, .. } = &**self.replicator;
        let now_ms = peers.since_boot_ms();
        // Members keep no tombstone longer for a client.
        let covered_ms = match view.me().info.client {
            true => unfollowed.margin_ms,
            false => peers.table().tombstone_grace_ms.load(Relaxed).saturating_sub(unfollowed.margin_ms),
        };
        let ages = unfollowed.ages.lock();
        if ages.unchecked_for_ms(slot, now_ms) < covered_ms {
            Delay::Short
        } else if ages.out_of_reach_for_ms(slot, now_ms) < unfollowed.margin_ms {
            Delay::Long
        } else {
            Delay::Hopeless
        }
    }

    /// Returns whether the copy is gone. It stays if it has changed since the question.
    fn drop_copy(&mut self, case: &Case, ties: &Ties) -> bool {
        let store = &self.replicator.store;
        let key = case.copy.key.as_key();
        let asked = &case.copy.state;
        let state = match store.state_up_to(key, 0) {
            Ok(Some(state)) => state,
            Ok(None) => return true,
            Err(_) => return false,
        };
        let is_written = state.comes_after(asked) || state.write_id() != asked.write_id();
        let is_counted = counter_value(&state) != counter_value(asked);
        if is_written || is_counted || !store.drop_copy(key) {
            return false;
        }
        self.dropped += 1;
        if case.known == Known::OutOfReach {
            self.dropped_unseen += 1;
            if ties.wanted.contains(case.slot) {
                self.replicator.pull_again(case.slot);
            }
        }
        true
    }

    /// The next check shows whether the owner has taken them.
    async fn offer(&self, owner: &str, copies: Vec<KeyState>) {
        let Replicator { peers, store, .. } = &**self.replicator;
        let mut whole = copies.into_iter().filter_map(|KeyState { key, .. }| {
            let state = store.state(key.as_key()).ok()??;
            state.diverged.is_none().then_some(KeyState { key, state })
        });
        loop {
            let mut part = Vec::new();
            let mut bytes = 0;
            while bytes < BATCH_BYTES_MAX
                && let Some(copy) = whole.next()
            {
                bytes += weight(&copy);
                part.push(copy);
            }
            if part.is_empty() || peers.ask(owner, Request::Offer(part), CHANGE_AGE_MAX).await.is_err() {
                return;
            }
        }
    }
}

impl Replicator {
    /// One finding for each copy. `None`: the host has not answered.
    pub(in crate::replicator) async fn ask_about(
        &self,
        node_id: Option<String>,
        copies: Vec<KeyState>,
    ) -> Option<Vec<Finding>> {
        let node_id = node_id.filter(|node_id| self.peers.is_reachable(node_id))?;
        let count = copies.len();
        let is_late = copies.iter().any(|copy| self.is_late(copy.key.slot()));
        match self.peers.ask(&node_id, Request::Check { copies, is_late }, ANSWER_TIMEOUT).await {
            Ok(Response::Checked(findings)) if findings.len() == count => Some(findings),
            _ => None,
        }
    }

    fn is_late(&self, slot: u16) -> bool {
        let now_ms = self.peers.since_boot_ms();
        self.unfollowed.ages.lock().unchecked_for_ms(slot, now_ms) >= self.unfollowed.margin_ms
    }

    /// This host has dropped a key of `slot` that may live, and no batch would bring it again.
    fn pull_again(self: &Arc<Self>, slot: u16) {
        let Some(owner) = self.peers.owner_of(slot) else { return };
        if let Some(sender) = self.inner.lock().senders.get_mut(&owner) {
            self.begin_pull(&owner, sender);
        }
    }
}
