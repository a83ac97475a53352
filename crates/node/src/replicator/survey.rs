//! Runs the surveys of this host's copies, and serves them to claimants. See `docs/design/takeover.md`.
//!
//! A survey stays valid while entries change, because its mark finds those. So one walk during the wait for
//! the dead owner's lease serves this node and every other claimant.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use kv_net::wire::message::{Response, SlotRange, SurveyPage};
use kv_store::error::Refusal;
use kv_store::record::Stamp;
use kv_store::segment::position::WakeState;
use kv_store::segment::table::Owner;
use kv_store::store::{Cell, Mark, Survey};
use parking_lot::Mutex;
use tokio::sync::SetOnce;

use super::Replicator;
use crate::slots::{Owners, SlotSet};
use crate::task;

/// How long a finished survey is used. The older it is, the more entries have changed since.
const KEPT_FOR: Duration = Duration::from_secs(3);

/// After this time a claimant is told to ask again, so that it does not take this host for silent.
const WAIT_MAX: Duration = Duration::from_millis(500);

/// Most surveys that cover the same slots. Each takes megabytes and a walk of the store.
/// A claimant that keeps evicting copies would otherwise begin one with each retry.
const SURVEYS_MAX: usize = 3;

/// Most surveys for hosts that return. Further hosts pull all keys.
const ASKED_MAX: usize = 6;

/// Most digests in one reply.
const DIGESTS_PER_PAGE: usize = 16_384;

/// Why a host has not got the survey of another.
pub(super) enum NoSurvey {
    /// The other host makes none, or a comparison would not pay.
    Declined,
    Interrupted,
}

/// This host's part in takeovers.
#[derive(Default)]
pub(super) struct Surveys {
    /// Those that run or have just ended, the oldest first.
    begun: Mutex<Vec<Arc<Begun>>>,
    /// A walk for a claimant has made a step since [`Replicator::give_way`] last looked.
    pub is_searching: AtomicBool,
}

/// A node id, and whether that host follows this one's batches.
pub(super) type Asker = (String, bool);

/// A survey, with what held at its start.
pub(super) struct Begun {
    slots: SlotSet,
    /// If this host has owned a slot meanwhile, the mark misses its increments.
    owners: Arc<Owners>,
    copies_dropped: u32,
    mark: Mark,
    pub followed: Stamp,
    /// The host that has asked for a new one.
    asker: Option<Asker>,
    /// It wakes the claimants in their order. A `watch` does so at random, and a seed would not repeat its run.
    result: SetOnce<Result<Vec<Cell>, Refusal>>,
}

impl Begun {
    /// Waits for the end of the walk, and returns the cells that have entries, ascending. Errors: Busy, Damaged.
    pub(super) async fn cells(&self) -> Result<&[Cell], Refusal> {
        self.result.wait().await.as_deref().map_err(|refusal| *refusal)
    }

    /// The cells of `slots` from `first` on that fit in a reply, and the first of the next. Errors: Busy, Damaged.
    pub(super) async fn page(&self, slots: &SlotSet, first: u32) -> Result<(Vec<Cell>, Option<u32>), Refusal> {
        let Ok(cells) = tokio::time::timeout(WAIT_MAX, self.cells()).await else {
            return Ok((Vec::new(), Some(first)));
        };
        let mut asked = cells?.iter().filter(|cell| cell.number >= first && slots.contains(cell.slot()));
        Ok((asked.by_ref().take(DIGESTS_PER_PAGE).copied().collect(), asked.next().map(|cell| cell.number)))
    }
}

impl Replicator {
    /// Begins a survey of `orphans`, the slots whose owner has left the view. Forgets those of earlier claims:
    /// with other members, this host may have dropped copies that they count.
    pub fn survey_ahead(self: &Arc<Self>, orphans: &SlotSet) {
        self.surveys.begun.lock().retain(|it| it.asker.is_some());
        if !orphans.is_empty() {
            self.own_survey(orphans);
        }
    }

    /// A survey for this node's own claim. Below [`SURVEYS_MAX`], it counts no copy that was evicted since.
    pub(super) fn own_survey(self: &Arc<Self>, slots: &SlotSet) -> Arc<Begun> {
        self.find_or_begin(slots, |begun| begun.copies_dropped == self.peers.table().copies_dropped())
    }

    fn find_or_begin(self: &Arc<Self>, slots: &SlotSet, suits: impl Fn(&Begun) -> bool) -> Arc<Begun> {
        let owners = self.peers.owners();
        let surveys = self.surveys.begun.lock();
        let of_claims = surveys.iter().filter(|it| it.asker.is_none());
        let covering = of_claims.filter(|it| slots.is_subset(&it.slots.and(&owners.unchanged_since(&it.owners))));
        if let Some((_, begun)) = (1..).zip(covering).find(|(count, it)| suits(it) || *count == SURVEYS_MAX) {
            return begun.clone();
        }
        // At the start of a cluster all members claim slots without an owner. One walk must serve them all.
        let unowned = owners.slots(|owner, _| owner == Owner::Nobody);
        let mut slots = slots.clone();
        if slots.overlaps(&unowned) {
            slots.add(&unowned);
        }
        drop(surveys);
        self.begin_survey(slots, None)
    }

    /// The last survey of `asker`, unless that needs a new one. `None`: too many hosts have begun one.
    pub(super) fn survey_for(self: &Arc<Self>, asker: Asker, slots: &SlotSet, is_new: bool) -> Option<Arc<Begun>> {
        let surveys = self.surveys.begun.lock();
        let last = surveys.iter().rfind(|it| !is_new && it.asker.as_ref() == Some(&asker)).cloned();
        let has_room = surveys.iter().filter(|it| it.asker.is_some()).count() < ASKED_MAX;
        drop(surveys);
        last.or_else(|| has_room.then(|| self.begin_survey(slots.clone(), Some(asker))))
    }

    fn begin_survey(self: &Arc<Self>, slots: SlotSet, asker: Option<Asker>) -> Arc<Begun> {
        let begun = Arc::new(Begun {
            slots,
            owners: self.peers.owners(),
            copies_dropped: self.peers.table().copies_dropped(),
            mark: self.store.mark_now(),
            followed: self.store.annex().followed_at.get(),
            asker,
            result: SetOnce::new(),
        });
        self.surveys.begun.lock().push(begun.clone());
        task::spawn(self.clone().run_survey(begun.clone()));
        begun
    }

    async fn run_survey(self: Arc<Self>, begun: Arc<Begun>) {
        let survey = self.survey(Survey::new(self.rules.small_value_max), &begun.slots).await;
        let result = survey.map(|survey| survey.cells().collect());
        let kept_for = if result.is_ok() { KEPT_FOR } else { crate::busy::RETRY_EVERY };
        let _ = begun.result.set(result);
        tokio::time::sleep(kept_for).await;
        self.surveys.begun.lock().retain(|other| !Arc::ptr_eq(other, &begun));
    }

    /// Adds the entries of `slots` to an empty survey. Errors: Busy, Damaged.
    pub(super) async fn survey(&self, mut survey: Survey, slots: &SlotSet) -> Result<Survey, Refusal> {
        let mut cursor = 0;
        while let Some(next) = self.store.survey(cursor, &|slot| slots.contains(slot), &mut survey)? {
            cursor = next;
            tokio::task::yield_now().await;
        }
        // The claim's term must also exceed those of the copies that do not travel.
        survey.cells().for_each(|cell| self.peers.note_copy_term(cell.slot(), cell.term));
        Ok(survey)
    }

    /// Whether [`Self::page`] withholds this host's copies.
    pub(super) fn withholds_copies(&self) -> bool {
        let is_merging = self.store.annex().position.wake() == WakeState::Merging;
        is_merging || self.is_closed()
    }

    /// Serves [`kv_net::wire::message::Request::Survey`]. A busy or damaged store gives an error.
    pub async fn serve_survey(self: Arc<Self>, slots: Vec<SlotRange>, first: u32) -> Response {
        if self.withholds_copies() {
            return Response::Voided;
        }
        let slots = SlotSet::of(&slots);
        let begun = self.find_or_begin(&slots, |_| true);
        begun.page(&slots, first).await.map_or_else(Response::from, |(cells, next)| {
            let digests = cells.iter().map(|cell| (cell.number, cell.digest)).collect();
            Response::Surveyed(SurveyPage { mark: begun.mark.clone(), digests, next })
        })
    }
}
