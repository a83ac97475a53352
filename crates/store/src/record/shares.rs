//! The shares of a key: how they add up, join and fold. See `docs/design/folding.md`.
//!
//! A base contains only shares that it covers, and a covered share never stays beside it. That holds for each set by
//! itself, whichever readings it was joined from. So no increment counts twice.

use smallvec::SmallVec;

use super::share::{
    EndMarker, Epoch, Incarnation, Lane, Name, Opening, ROUND_OF_CLOCK_MAX, Round, SMALL_LAG_MAX, Share, Watermarks,
    round_of,
};
use crate::stamp::Stamp;

/// The content of a counter. A tombstone has the shares that it ended, and a value only end markers.
#[derive(Debug, Default, PartialEq, Eq, Hash)]
pub struct Shares {
    /// At most one is open. Most counters have one, which needs no allocation.
    pub list: SmallVec<[Share; 1]>,
    /// At most one for each origin.
    pub ends: Vec<EndMarker>,
}

/// What folds leave alone for the sake of absent hosts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Restraint {
    /// No fold takes fewer shares.
    pub shares_min: usize,
    /// So many of the newest detached shares stay.
    pub spared: usize,
}

impl Restraint {
    /// No host is absent.
    pub const NONE: Self = Self { shares_min: 2, spared: 0 };
}

/// The fold that decides which shares of an incarnation count.
#[derive(Clone, Copy)]
enum LastFold {
    Base(Share),
    /// Release 0.4.0 has begun this epoch before that round ended, or there was no fold.
    Released {
        epoch: Epoch,
        round: Round,
        /// `false`: the set lacks the sum of this fold, because its host has dropped its copies. That sum may contain any
        /// share of another epoch, and a host of release 0.4.0 would add the two.
        is_known: bool,
    },
}

impl LastFold {
    fn epoch(self) -> Epoch {
        let (Self::Base(Share { epoch, .. }) | Self::Released { epoch, .. }) = self;
        epoch
    }

    fn watermarks(self) -> Watermarks {
        if let Self::Base(base) = self { base.watermarks().unwrap_or_default() } else { Watermarks::default() }
    }

    fn covers(self, share: &Share) -> bool {
        match (self, share.name) {
            (Self::Base(base), Name::Base(_)) => !base.is_same(share),
            (Self::Base(_), Name::Opened(..)) => self.watermarks().cover(share.name),
            // That release says nothing of what it has folded. As it does itself, this takes a share for new that no
            // owner has acknowledged.
            (Self::Released { epoch, round, is_known: true }, Name::Opened(lane, opening)) => {
                share.epoch < epoch && opening.round <= round && (lane == Lane::Owner || share.confirmed != 0)
            }
            _ => share.epoch != self.epoch(),
        }
    }
}

// A derived clone would copy the list share by share.
impl Clone for Shares {
    fn clone(&self) -> Self {
        Self { list: SmallVec::from_slice(&self.list), ends: self.ends.clone() }
    }
}

impl FromIterator<Share> for Shares {
    fn from_iter<I: IntoIterator<Item = Share>>(shares: I) -> Self {
        Self { list: shares.into_iter().collect(), ends: Vec::new() }
    }
}

impl Shares {
    /// The set of one share.
    #[inline]
    pub fn only(share: Share) -> Self {
        Self { list: [share].into(), ends: Vec::new() }
    }

    /// The shares of all incarnations.
    pub fn iter(&self) -> std::slice::Iter<'_, Share> {
        self.list.iter()
    }

    /// The shares of one incarnation.
    pub fn of(&self, incarnation: Incarnation) -> impl Iterator<Item = &Share> {
        self.iter().filter(move |share| share.incarnation == incarnation)
    }

    /// The set of the shares that are `wanted`, without end markers.
    pub(crate) fn filtered(&self, wanted: impl FnMut(&Share) -> bool) -> Self {
        self.iter().copied().filter(wanted).collect()
    }

    /// The epoch that a new share of this incarnation must have.
    pub fn epoch_of(&self, incarnation: Incarnation) -> Epoch {
        self.of(incarnation).next().map_or(Epoch::FIRST, |it| it.epoch)
    }

    /// The sum of the amounts.
    pub fn sum(&self) -> i128 {
        self.iter().map(|share| i128::from(share.amount)).sum()
    }

    /// Whether the segment `origin` has written any.
    pub fn has_writer(&self, origin: u64) -> bool {
        self.iter().any(|share| share.name.is_of(origin))
    }

    /// This set's reading of `share`.
    pub fn find(&self, share: &Share) -> Option<&Share> {
        self.iter().find(|it| it.is_same(share))
    }

    /// Whether a join with `share` would change an amount, or add it.
    pub fn lacks(&self, share: &Share) -> bool {
        match self.find(share) {
            Some(known) => known.amount != share.amount && (share.is_open || known.read_at < share.read_at),
            None => !last_fold(|| self.of(share.incarnation).chain([share])).covers(share),
        }
    }

    /// Whether an end marker says that `incarnation` has ended.
    pub fn mark_end_of(&self, incarnation: Incarnation) -> bool {
        self.ends.iter().any(|end| end.incarnation == incarnation || end.incarnation.follows(incarnation))
    }

    /// Adds an end marker, or joins it with that of the same origin.
    pub fn add_end(&mut self, end: EndMarker) {
        let Some(known) = self.ends.iter_mut().find(|it| it.incarnation.origin == end.incarnation.origin) else {
            return self.ends.push(end);
        };
        let later = if end.incarnation.follows(known.incarnation) { end } else { *known };
        *known = EndMarker { waits_for_absent: known.waits_for_absent || end.waits_for_absent, ..later };
    }

    /// Adds the end markers of `other`.
    pub fn join_ends(&mut self, other: &Self) {
        other.ends.iter().for_each(|end| self.add_end(*end));
    }

    /// Takes the later reading of each share, and drops the shares that a fold covers.
    pub fn join<'a>(&mut self, others: impl IntoIterator<Item = &'a Share>) {
        for other in others {
            let Some(known) = self.list.iter_mut().find(|it| it.is_same(other)) else {
                self.list.push(*other);
                continue;
            };
            let confirmed = [*known, *other].iter().find(|it| it.unconfirmed() != 0).map(|it| it.confirmed);
            let later = std::cmp::max_by_key(*other, *known, |it| (it.is_open, it.read_at));
            *known =
                Share { epoch: known.epoch.max(other.epoch), confirmed: confirmed.unwrap_or(later.amount), ..later };
        }
        self.drop_covered();
    }

    pub(super) fn drop_covered(&mut self) {
        if self.list.len() < 2 {
            return;
        }
        for (incarnation, _) in self.epochs() {
            let fold = last_fold(|| self.of(incarnation));
            self.list.retain(|share| share.incarnation != incarnation || !fold.covers(share));
            self.list.iter_mut().filter(|it| it.incarnation == incarnation).for_each(|it| it.epoch = fold.epoch());
        }
    }

    /// The incarnations that were folded, each with an epoch of its shares.
    pub(super) fn epochs(&self) -> Vec<(Incarnation, Epoch)> {
        let folded = self.iter().filter(|share| share.epoch != Epoch::FIRST);
        let mut epochs: Vec<_> = folded.map(|share| (share.incarnation, share.epoch)).collect();
        epochs.sort_unstable();
        epochs.dedup_by_key(|(incarnation, _)| *incarnation);
        epochs
    }

    /// Notes that the cluster has the readings in `theirs`.
    pub fn confirm(&mut self, theirs: &[Share]) {
        for share in self.list.iter_mut().filter(|share| share.unconfirmed() != 0) {
            share.confirmed = theirs.iter().find(|it| it.is_same(share)).map_or(share.confirmed, |it| it.amount);
        }
    }

    /// Leaves the report of a loss to another host.
    pub fn confirm_all(&mut self) {
        self.list.iter_mut().for_each(|share| share.confirmed = share.amount);
    }

    /// The share in which this segment counts.
    pub fn open_share(&self) -> Option<&Share> {
        self.iter().find(|share| share.is_open)
    }

    /// Closes the open share, if there is one, with a reading at `now`.
    pub fn close(&mut self, now: impl FnOnce() -> Stamp) {
        if let Some(share) = self.list.iter_mut().find(|share| share.is_open) {
            share.is_open = false;
            share.read_at = now();
        }
    }

    /// The set as another host gets it.
    pub fn to_send(&self, now: impl FnOnce() -> Stamp) -> Self {
        let mut shares = self.clone();
        shares.close(now);
        shares.confirm_all();
        shares
    }

    /// The share in which the segment `me` counts an amount of `lane`. It opens one if the open one does not serve.
    /// That gets a round from the stamp beside the lane on. Without a lane any share serves, and a new one is plain.
    pub fn open(
        &mut self,
        incarnation: Incarnation,
        me: u64,
        lane: Option<(Lane, Stamp)>,
        now: impl Fn() -> Stamp,
    ) -> &mut Share {
        let serves =
            |share: &Share| share.is_open && (!matches!(lane, Some((Lane::Detached, _))) || share.name.is_detached());
        let at = self.iter().position(serves).unwrap_or_else(|| {
            self.close(&now);
            let own = self.of(incarnation).filter(|it| it.name.is_of(me));
            let round = |earliest| round_after(own).max(self.round_at(incarnation, now().max(earliest)));
            let name =
                lane.map_or(Name::Plain(me), |(lane, earliest)| Name::Opened(lane, Opening::new(round(earliest), me)));
            let share = Share { epoch: self.epoch_of(incarnation), ..Share::new(incarnation, name, Stamp::NONE, 0) };
            self.iter().position(|it| it.is_same(&share)).unwrap_or_else(|| {
                self.list.push(share);
                self.list.len() - 1
            })
        });
        self.list[at].is_open = true;
        &mut self.list[at]
    }

    /// The least round of a share that is opened `now`. After a fold by a clock that is ahead, and when the clock's rounds
    /// have ended, rounds count openings.
    pub fn round_at(&self, incarnation: Incarnation, now: Stamp) -> Round {
        let round = round_of(now);
        let is_behind = round <= last_fold(|| self.of(incarnation)).watermarks().owner;
        if is_behind || round == ROUND_OF_CLOCK_MAX { round_after(self.of(incarnation)).max(round) } else { round }
    }

    /// The watermarks of a fold of the rounds before `round`. `None`: it would take too few shares.
    pub fn plan_fold(&self, incarnation: Incarnation, round: Round, restraint: Restraint) -> Option<Watermarks> {
        let fold = last_fold(|| self.of(incarnation));
        let last = fold.watermarks();
        let owner = round.checked_sub(1).filter(|owner| *owner > last.owner)?;
        let detached = self.of(incarnation).filter(|it| it.name.is_detached());
        let mut rounds: Vec<Round> = detached.filter_map(|it| Some(it.name.opening()?.round)).collect();
        rounds.sort_unstable();
        let end = rounds.get(rounds.len().saturating_sub(restraint.spared)).map_or(round, |spared| round.min(*spared));
        let mut detached = rounds.into_iter().rfind(|round| *round < end).unwrap_or(last.detached);
        if let LastFold::Released { epoch, round, .. } = fold
            && epoch != Epoch::FIRST
        {
            // That fold may have taken detached shares, and the base must cover all that it contains.
            let has_no_reading = self.open_share().is_some_and(|it| it.name.opening().is_none());
            detached = detached.max(if has_no_reading { owner } else { round.min(owner) });
        }
        if detached != 0 && restraint.spared == 0 {
            detached = detached.max(owner.saturating_sub(SMALL_LAG_MAX));
        }
        let marks = Watermarks { owner, detached };
        (self.of(incarnation).filter(|it| marks.cover(it.name)).count() >= restraint.shares_min).then_some(marks)
    }

    /// Replaces the shares that `marks` cover with a base of the segment `me`, which goes on counting in it.
    /// `None` (nothing changed): the marks do not follow those of the last fold, or the sum overflows.
    pub fn fold(&mut self, incarnation: Incarnation, marks: Watermarks, me: u64, now: Stamp) -> Option<()> {
        let last = last_fold(|| self.of(incarnation));
        let Watermarks { owner, detached } = last.watermarks();
        (owner < marks.owner && (detached..=marks.owner).contains(&marks.detached)).then_some(())?;
        let is_taken = |share: &Share| share.incarnation == incarnation && marks.cover(share.name);
        let taken = self.filtered(is_taken);
        let name = Name::Base(Opening::new(marks.owner, me));
        let mut base = Share::new(incarnation, name, now, taken.sum().try_into().ok()?);
        self.list.retain(|share| !is_taken(share));
        base.epoch = last.epoch().next(name, marks);
        base.confirmed = taken.iter().map(|it| it.confirmed).fold(0, i64::wrapping_add);
        base.is_open = self.open_share().is_none();
        self.join([&base]);
        Some(())
    }
}

fn round_after<'a>(shares: impl Iterator<Item = &'a Share>) -> Round {
    shares.filter_map(|share| Some(share.name.opening()?.round.saturating_add(1))).max().unwrap_or(0)
}

/// The base with the highest watermark among the `shares` of one incarnation, unless release 0.4.0 has folded since.
fn last_fold<'a, I: Iterator<Item = &'a Share>>(shares: impl Fn() -> I) -> LastFold {
    let bases: Vec<&Share> = shares().filter(|it| matches!(it.name, Name::Base(_))).collect();
    let base = bases.iter().max_by_key(|it| (it.name, it.epoch));
    let others = shares().filter(|it| it.name.opening().is_none() && bases.iter().all(|base| base.epoch != it.epoch));
    match (base, others.map(|it| (it.epoch, it.read_at)).max()) {
        (Some(base), other) if other.is_none_or(|(epoch, _)| epoch.count() <= base.epoch.count()) => {
            LastFold::Base(**base)
        }
        (_, Some((epoch, read_at))) => {
            let is_known = epoch == Epoch::FIRST || shares().any(|it| epoch.is_fold_into(it));
            LastFold::Released { epoch, round: round_of(read_at), is_known }
        }
        // No share is a sum, so the first epoch is right for all.
        (_, None) => {
            let common = shares().map(|it| it.epoch).reduce(|one, other| if one == other { one } else { Epoch::FIRST });
            LastFold::Released { epoch: common.unwrap_or_default(), round: 0, is_known: true }
        }
    }
}
