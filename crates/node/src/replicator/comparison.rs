//! Compares the copies of a host that returns with those of a member, so that only the cells that differ travel. See "A host
//! that returns" in `docs/design/catching-up.md`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kv_net::wire::message::{Compare, ComparedPage, Request, Response, SlotRange, Standing, Wants};
use kv_store::placement::SLOTS;
use kv_store::record::{Body, Key, Stamp, State};
use kv_store::store::{CELLS_PER_SLOT, Cell, EqualCells, Survey};

use super::scope::Wanted;
use super::survey::NoSurvey;
use super::{PAGE_TIMEOUT, Pages, Replicator};
use crate::slots::SlotSet;

/// A host walks its store twice for each owner. With more owners than this, a pull of all keys is quicker.
const OWNERS_MAX: usize = 8;

/// A host that is behind takes no part in the membership while it waits for a survey.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(10);

/// The survey of another host.
struct Theirs {
    /// Their expiries are on this host's coarse monotonic clock.
    cells: Vec<Cell>,
    followed: Stamp,
}

impl Replicator {
    /// The cells of `node_id` that this host has too, and up to which stamp they have followed the cluster.
    /// `None`: no cell is known to be equal.
    pub async fn equal_cells(&self, node_id: &str) -> Option<(EqualCells, Stamp)> {
        let theirs = tokio::time::timeout(SURVEY_TIMEOUT, self.their_survey(node_id, None)).await.ok()?.ok()?;
        let equal = self.compare_with(&theirs.cells).await?;
        tracing::debug!(peer = node_id, equal = equal.count(), cells = theirs.cells.len(), "compared before a drop");
        (equal.count() != 0).then_some((equal, theirs.followed))
    }

    /// What to ask `node_id` for, in a pull of `slots` from the cursor `first`. `None`: try again.
    ///
    /// Its survey begins after it has taken this host's wants. So batches bring every change that the survey lacks.
    pub(super) async fn plan_pages(
        &self,
        node_id: &str,
        wanted: &Wanted,
        first: u64,
        slots: Vec<SlotRange>,
    ) -> Option<Pages> {
        // The verdict may drop what is equal now.
        if self.is_closed() {
            return None;
        }
        let has_gap = self.inner.lock().senders.get(node_id).is_some_and(|sender| sender.have.is_none());
        let survey = if has_gap && first == 0 {
            self.their_survey(node_id, Some(wanted.to_wire())).await
        } else {
            Err(NoSurvey::Declined)
        };
        let differing = match survey {
            Ok(theirs) => self.differing_cells(node_id, theirs.cells, wanted).await,
            Err(NoSurvey::Declined) => None,
            Err(NoSurvey::Interrupted) => return None,
        };
        Some(differing.map_or_else(|| Pages::Owned(slots, wanted.to_wire()), Pages::Cells))
    }

    /// Raises the copies that equal the owner's `cells`, and returns the other cells by slot. `None`: most differ, or the
    /// store is busy.
    async fn differing_cells(&self, node_id: &str, mut cells: Vec<Cell>, wanted: &Wanted) -> Option<Vec<(u16, u16)>> {
        cells.retain(|cell| wanted.contains(cell.slot()));
        // Each request for cells lists them all.
        let mut equal = self.compare_with(&cells).await.filter(|equal| 4 * equal.count() >= cells.len())?;
        let mut cursor = Some(0);
        while let Some(from) = cursor {
            cursor = self.store.raise_equal(from, &mut equal).ok()?;
            tokio::task::yield_now().await;
        }
        tracing::debug!(peer = node_id, equal = equal.count(), cells = cells.len(), "compared before a pull");
        let mut differing: BTreeMap<u16, u16> = BTreeMap::new();
        for cell in cells.iter().filter(|cell| !equal.contains(cell)) {
            *differing.entry(cell.slot()).or_default() |= cell.bit();
        }
        Some(differing.into_iter().collect())
    }

    async fn their_survey(&self, node_id: &str, wants: Option<Wants>) -> Result<Theirs, NoSurvey> {
        let view = self.peers.view();
        let can_compare = view.member(node_id).is_some_and(|it| Standing::is_in(it.info.protocol))
            && view.owners_eligible().len() <= OWNERS_MAX;
        let entries = Some(self.store.stats().entries).filter(|entries| can_compare && *entries != 0);
        let mut asked = Compare { entries: Some(entries.ok_or(NoSurvey::Declined)?), first: 0, wants };
        let meeting = self.peers.meeting_with(node_id);
        let mut theirs = Theirs { cells: Vec::new(), followed: Stamp::RECEIVED_MAX };
        loop {
            let page = match self.peers.ask(node_id, Request::Compare(asked.clone()), PAGE_TIMEOUT).await {
                Ok(Response::Compared(page)) if self.peers.meeting_with(node_id) == meeting => page,
                Ok(Response::Voided) => return Err(NoSurvey::Declined),
                _ => return Err(NoSurvey::Interrupted),
            };
            let now_ms = self.store.now_ms();
            let on_own_clock = |cell: Cell| Cell { expiry: cell.expiry.map(|left_ms| now_ms + left_ms), ..cell };
            theirs.cells.extend(page.cells.into_iter().map(on_own_clock));
            if theirs.cells.len() > SLOTS * CELLS_PER_SLOT {
                return Err(NoSurvey::Declined);
            }
            theirs.followed = theirs.followed.min(page.followed);
            let Some(next) = page.next else { return Ok(theirs) };
            asked = Compare { entries: None, first: next, ..asked };
        }
    }

    /// `None`: there is nothing to compare, or the store is busy.
    async fn compare_with(&self, theirs: &[Cell]) -> Option<EqualCells> {
        let mark = (!theirs.is_empty()).then(|| self.store.mark_now())?;
        let own = self.survey(Survey::beside(theirs), &theirs.iter().map(Cell::slot).collect()).await.ok()?;
        Some(EqualCells::of(&own, mark, theirs))
    }

    /// Serves [`Request::Compare`] for `node_id`. A busy or damaged store gives an error.
    pub async fn serve_compare(self: Arc<Self>, node_id: String, asked: Compare) -> Response {
        let may_serve = || (asked.wants.is_some() || self.store.holds_lease()) && !self.withholds_copies();
        let has_too_few = asked.entries.is_some_and(|entries| entries < self.store.stats().entries / 2);
        if has_too_few || !may_serve() {
            return Response::Voided;
        }
        asked.wants.as_ref().inspect(|wants| self.take_wants(&node_id, wants));
        let asker = (node_id, asked.wants.is_some());
        // A host that is no replica of all slots may have copies that it no longer follows.
        let slots = if asker.1 || !self.peers.table().copies_all() { self.peers.held() } else { SlotSet::all() };
        let begun = (!slots.is_empty()).then(|| self.survey_for(asker, &slots, asked.entries.is_some()));
        let Some(begun) = begun.flatten() else { return Response::Voided };
        match begun.page(&slots, asked.first).await {
            Ok((mut cells, next)) if may_serve() => {
                let now_ms = self.store.now_ms();
                cells.iter_mut().for_each(|cell| cell.expiry = cell.expiry.map(|at_ms| at_ms.saturating_sub(now_ms)));
                Response::Compared(ComparedPage { followed: begun.followed, cells, next })
            }
            Ok(_) => Response::Voided,
            Err(refusal) => refusal.into(),
        }
    }

    /// Serves [`Request::SyncCells`] for `node_id`. A busy or damaged store gives an error.
    pub async fn serve_cells(self: Arc<Self>, node_id: String, cursor: u64, cells: Vec<(u16, u16)>) -> Response {
        let needs_bytes = self.needs_bytes(&node_id);
        let wanted = self.wanted_by(&node_id);
        let read = |key: Key<'_>| {
            let slot = key.slot();
            if !(self.peers.table().holds(slot) && wanted.contains(slot)) {
                return Ok(None);
            }
            match self.store.pulled_state(key, self.rules.small_value_max)? {
                Some(State { body: Body::Placeholder { len }, .. }) if needs_bytes(key, len) => self.store.state(key),
                state => Ok(state),
            }
        };
        let page = self.differing_copies(cursor, &cells, None, &read).await;
        self.answer_pull(&node_id, page)
    }
}
