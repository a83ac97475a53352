//! Pulls the copies in which the members differ from a claimant, and serves such pulls. See
//! `docs/design/takeover.md`.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use kv_net::wire::message::{Differences, Request, Response, SlotRange};
use kv_store::error::Refusal;
use kv_store::placement::SLOTS;
use kv_store::record::{Key, KeyState, State};
use kv_store::store::{CELLS_PER_SLOT, Mark};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::pages::Page;
use super::survey::{Begun, NoSurvey};
use super::{BATCH_BYTES_MAX, PAGE_TIMEOUT, Pages, Pulled, Replicator, weight};
use crate::slots::SlotSet;

/// The search for a page ends after this time, or with so many keys.
const SEARCH_MAX: Duration = Duration::from_millis(100);
const KEYS_PER_PAGE: usize = 1_024;

/// The pause of other walks during that search.
const GIVE_WAY_FOR: Duration = Duration::from_millis(10);

impl Replicator {
    /// Has the effect of a [`Self::pull`] from each of `members`, and returns the result for each.
    pub async fn pull_differences(self: &Arc<Self>, members: &[String], wanted: &SlotSet) -> Vec<(String, Pulled)> {
        if self.lacks_room() {
            return members.iter().map(|node_id| (node_id.clone(), Pulled::NoRoom)).collect();
        }
        let mut comparisons = JoinSet::new();
        for node_id in members.iter().cloned() {
            let replicator = self.clone();
            let slots = wanted.ranges();
            let own = self.own_survey(wanted);
            let generation = self.peers.view().generation_of(&node_id);
            comparisons.spawn(async move { (replicator.compare(&node_id, slots, &own).await, node_id, generation) });
        }
        let comparisons = comparisons.join_all().await;
        // A share goes from 5 to 6 and back. This host has the first 5, web2 the 6, and web3 the second 5.
        // Only web2 differs, and its 6 would win. So a cell that differs anywhere comes from all members.
        let mut anywhere: Vec<(u16, u16)> = wanted.iter().map(|slot| (slot, 0)).collect();
        for (compared, ..) in &comparisons {
            if let Ok((cells, _)) = compared {
                anywhere.iter_mut().for_each(|(slot, all)| *all |= cells[usize::from(*slot)]);
            }
        }
        let differing: u32 = anywhere.iter().map(|(_, cells)| cells.count_ones()).sum();
        tracing::debug!(slots = anywhere.len(), differing, "compared the cells of a claim");
        // A member without a survey may differ in any cell.
        let has_all_surveys = !comparisons.iter().any(|(compared, ..)| matches!(compared, Err(NoSurvey::Declined)));
        let mut pulls = JoinSet::new();
        for (compared, node_id, generation) in comparisons {
            let replicator = self.clone();
            let slots = wanted.ranges();
            let cells = anywhere.clone();
            pulls.spawn(async move {
                let pulled = match compared {
                    Ok((_, mark)) if has_all_surveys => {
                        replicator.collect(&node_id, Pages::Differences(mark, cells)).await
                    }
                    Ok(_) | Err(NoSurvey::Declined) => replicator.pull(&node_id, slots).await,
                    Err(NoSurvey::Interrupted) => Pulled::Interrupted,
                };
                // A mark means nothing to another segment.
                let has_restarted = replicator.peers.view().generation_of(&node_id) != generation;
                (node_id, if has_restarted { Pulled::Interrupted } else { pulled })
            });
        }
        pulls.join_all().await
    }

    /// Returns by slot the cells in which `node_id` has entries and another digest, and the mark of its survey.
    async fn compare(&self, node_id: &str, slots: Vec<SlotRange>, own: &Begun) -> Result<(Vec<u16>, Mark), NoSurvey> {
        let mut cells = vec![0; SLOTS];
        let mut first = 0;
        let mut earliest = None;
        loop {
            let request = Request::Survey { slots: slots.clone(), first };
            let page = match self.peers.ask(node_id, request, PAGE_TIMEOUT).await {
                Ok(Response::Surveyed(page)) => page,
                Ok(Response::Voided) => return Err(NoSurvey::Declined),
                _ => return Err(NoSurvey::Interrupted),
            };
            // Later pages may come from a later survey. The earliest mark covers both.
            let mark = earliest.take().unwrap_or(page.mark);
            if !page.digests.is_empty() {
                let own = own.cells().await.or(Err(NoSurvey::Interrupted))?;
                let differs =
                    |theirs: &(u32, u64)| own.binary_search_by_key(theirs, |it| (it.number, it.digest)).is_err();
                for (cell, _) in page.digests.into_iter().filter(differs) {
                    cells[cell as usize / CELLS_PER_SLOT] |= 1 << (cell as usize % CELLS_PER_SLOT);
                }
            }
            let Some(next) = page.next else { return Ok((cells, mark)) };
            first = next;
            earliest = Some(mark);
        }
    }

    /// Serves [`Request::Differences`] for `node_id`. A busy or damaged store gives an error.
    pub async fn serve_differences(self: Arc<Self>, node_id: String, asked: Differences) -> Response {
        let read = |key: Key<'_>| self.store.pulled_state(key, self.rules.small_value_max);
        let page = self.differing_copies(asked.cursor, &asked.cells, Some(&asked.mark), &read).await;
        self.answer_pull(&node_id, page)
    }

    pub(super) fn answer_pull(&self, node_id: &str, page: Result<Page, Refusal>) -> Response {
        if self.withholds_copies() {
            return Response::Voided;
        }
        self.post_all_receipts();
        self.answer_with_page(node_id, page)
    }

    /// Lets other tasks run between two steps of a walk. It pauses longer while this node searches copies for a
    /// claimant, because that one's slots are degraded until the search ends.
    pub async fn give_way(&self) {
        tokio::task::yield_now().await;
        if self.surveys.is_searching.swap(false, Relaxed) {
            tokio::time::sleep(GIVE_WAY_FOR).await;
        }
    }

    /// A page of [`kv_store::store::Store::differing_keys`], with the states that `read` gives. With a `mark`, it
    /// searches only the slots that `cells` lists.
    pub(super) async fn differing_copies(
        &self,
        mut cursor: u64,
        cells: &[(u16, u16)],
        mark: Option<&Mark>,
        read: &(dyn Fn(Key<'_>) -> Result<Option<State>, Refusal> + Sync),
    ) -> Result<Page, Refusal> {
        let mut by_slot = vec![mark.is_none().then_some(0); SLOTS];
        cells.iter().for_each(|(slot, cells)| by_slot[usize::from(*slot)] = Some(*cells));
        let deadline = Instant::now() + SEARCH_MAX;
        let mut keys = Vec::new();
        let next = loop {
            let (found, next) = self.store.differing_keys(cursor, &|slot| by_slot[usize::from(slot)], mark)?;
            keys.extend(found);
            match next {
                Some(next) if keys.len() < KEYS_PER_PAGE && Instant::now() < deadline => cursor = next,
                _ => break next,
            }
            self.surveys.is_searching.fetch_or(mark.is_some(), Relaxed);
            tokio::task::yield_now().await;
        };
        // The states are read last, or their remaining times would be too long.
        let mut copies = Vec::new();
        let mut bytes = 0;
        for (cursor, key) in keys {
            if bytes >= BATCH_BYTES_MAX {
                return Ok((copies, Some(cursor)));
            }
            let state = read(key.as_key())?;
            let copy = state.map(|state| KeyState { key, state });
            bytes += copy.as_ref().map_or(0, weight);
            copies.extend(copy);
        }
        Ok((copies, next))
    }
}
