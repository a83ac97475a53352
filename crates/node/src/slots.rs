//! Sets of slots. An operation on a whole set takes about as long as a look at ten slots.

use std::collections::BTreeMap;

use kv_net::wire::message::SlotRange;
use kv_store::placement::SLOTS;
use kv_store::record::Term;
use kv_store::segment::annex::SlotBits;
use kv_store::segment::table::{Owner, Table};

const WORDS: usize = SLOTS / 64;

/// A set of slots.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotSet(Box<[u64; WORDS]>);

/// The positions of the set bits, in ascending order.
fn bits(mut words: impl Iterator<Item = u64>) -> impl Iterator<Item = u16> {
    let (mut word, mut end) = (0_u64, 0);
    std::iter::from_fn(move || {
        while word == 0 {
            word = words.next()?;
            end += 64;
        }
        let position = end - 64 + word.trailing_zeros() as u16;
        word &= word - 1;
        Some(position)
    })
}

impl SlotSet {
    /// An empty set.
    pub fn new() -> Self {
        Self(Box::new([0; WORDS]))
    }

    /// All slots.
    pub fn all() -> Self {
        Self(Box::new([u64::MAX; WORDS]))
    }

    /// The slots in `ranges`, without those that do not exist.
    pub fn of(ranges: &[SlotRange]) -> Self {
        let mut set = Self::new();
        for range in ranges {
            let mut slot = usize::from(range.first);
            let end = SLOTS.min(slot + usize::from(range.count));
            while slot < end {
                let count = (end - slot).min(64 - slot % 64);
                set.0[slot / 64] |= u64::MAX >> (64 - count) << (slot % 64);
                slot += count;
            }
        }
        set
    }

    /// The fewest ranges that have these slots, in ascending order.
    pub fn ranges(&self) -> Vec<SlotRange> {
        let mut before = 0;
        let changes = |word: &u64| word ^ (word << 1 | std::mem::replace(&mut before, word >> 63));
        let mut edges = bits(self.0.iter().chain(&[0]).map(changes));
        let range = || edges.next().zip(edges.next()).map(|(first, end)| SlotRange { first, count: end - first });
        std::iter::from_fn(range).collect()
    }

    /// Adds `slot`.
    pub fn insert(&mut self, slot: u16) {
        self.0[usize::from(slot) / 64] |= 1 << (slot % 64);
    }

    /// Whether the set has `slot`.
    pub fn contains(&self, slot: u16) -> bool {
        self.0[usize::from(slot) / 64] & 1 << (slot % 64) != 0
    }

    /// Adds the slots of `other`.
    pub fn add(&mut self, other: &Self) {
        self.0.iter_mut().zip(&*other.0).for_each(|(mine, theirs)| *mine |= theirs);
    }

    /// Removes the slots of `other`.
    pub fn remove(&mut self, other: &Self) {
        self.0.iter_mut().zip(&*other.0).for_each(|(mine, theirs)| *mine &= !theirs);
    }

    /// The slots that are in both sets.
    pub fn and(&self, other: &Self) -> Self {
        Self(Box::new(std::array::from_fn(|at| self.0[at] & other.0[at])))
    }

    /// The slots of this set that are not in `other`.
    pub fn minus(&self, other: &Self) -> Self {
        let mut rest = self.clone();
        rest.remove(other);
        rest
    }

    /// Whether any slot is in both sets.
    pub fn overlaps(&self, other: &Self) -> bool {
        self.0.iter().zip(&*other.0).any(|(mine, theirs)| mine & theirs != 0)
    }

    /// Whether `other` has all of these slots.
    pub fn is_subset(&self, other: &Self) -> bool {
        self.0.iter().zip(&*other.0).all(|(mine, theirs)| mine & !theirs == 0)
    }

    /// The number of slots.
    pub fn len(&self) -> usize {
        self.0.iter().map(|word| word.count_ones() as usize).sum()
    }

    /// Whether the set is empty.
    pub fn is_empty(&self) -> bool {
        *self.0 == [0; WORDS]
    }

    /// `None` if the set is empty.
    pub fn non_empty(self) -> Option<Self> {
        (!self.is_empty()).then_some(self)
    }

    /// The slots in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = u16> {
        bits(self.0.iter().copied())
    }
}

impl Default for SlotSet {
    fn default() -> Self {
        Self::new()
    }
}

impl From<&SlotBits> for SlotSet {
    fn from(bits: &SlotBits) -> Self {
        Self(Box::new(bits.words()))
    }
}

impl FromIterator<u16> for SlotSet {
    fn from_iter<I: IntoIterator<Item = u16>>(slots: I) -> Self {
        let mut set = Self::new();
        slots.into_iter().for_each(|slot| set.insert(slot));
        set
    }
}

/// A change of a slot in the table. The indices are those of the table.
#[derive(Clone, Copy, Debug)]
pub enum Transition {
    /// This node has claimed the slot, and owns it in this term.
    Take(u16, Term),
    /// Another member has announced the slot in this term.
    Learn(u16, Term),
    /// This node stops answering for a slot of its own.
    Freeze,
    /// A frozen slot goes to its claimant, or back to this node.
    EndHandover(Owner),
    /// This member is ejected. It expects this owner to take a slot that it holds, or that has no owner.
    GiveUp(Owner),
    /// This node undoes a provisional takeover. The slot had this term before.
    TakeBack(Term),
    /// The owner has given the slot up or has come back empty, or this host has dropped its copies.
    Disown,
}

impl Transition {
    /// The owner and the term that follow `owner` and `known`. Panics if this transition cannot begin there.
    fn apply(self, table: &Table, owner: Owner, known: Term) -> (Owner, Term) {
        let (is_allowed, next) = match self {
            // The count of a term stops at its maximum, and a lower origin then makes a lower term.
            Self::Take(index, term) => {
                (term > known || term.count() == Term::MAX.count(), (Owner::Member(index), term))
            }
            Self::Learn(index, term) => (is_news(term, (owner, known)), (Owner::Member(index), term)),
            Self::Freeze => (table.is_self(owner), (Owner::Frozen, known)),
            Self::EndHandover(next) => (owner == Owner::Frozen, (next, known)),
            Self::GiveUp(next) => (table.other(owner).is_none(), (next, known)),
            Self::TakeBack(term) => (table.is_self(owner), (Owner::Nobody, term)),
            Self::Disown => (true, (Owner::Nobody, known)),
        };
        assert!(is_allowed, "{self:?} for a slot of {owner:?} in term {known:?}");
        next
    }
}

/// Whether an owner in `term` replaces what the table has.
pub fn is_news(term: Term, (owner, known): (Owner, Term)) -> bool {
    term > known || term == known && owner == Owner::Nobody
}

/// The slots of the table at one moment, grouped by their owner and term. No group is empty.
#[derive(Clone, Default)]
pub struct Owners {
    version: u32,
    groups: BTreeMap<(Owner, Term), SlotSet>,
}

impl Owners {
    /// Visits every slot. Only the node may call it, because only the node changes owners.
    pub fn read(table: &Table) -> Self {
        let mut owners = Self::default();
        for slot in 0..SLOTS as u16 {
            owners.groups.entry(table.ownership(slot)).or_default().insert(slot);
        }
        Self { version: table.owners_version(), ..owners }
    }

    /// Changes `slots` here and in `table`, which must be the same so far.
    pub fn change(&mut self, table: &Table, slots: &SlotSet, transition: Transition) {
        let changed = self.among(slots).map(|(owner, term, slots)| (transition.apply(table, owner, term), slots));
        let changed: Vec<_> = changed.collect();
        self.groups.values_mut().for_each(|group| group.remove(slots));
        for ((owner, term), slots) in changed {
            slots.iter().for_each(|slot| table.set_owner(slot, owner, term));
            self.groups.entry((owner, term)).or_default().add(&slots);
        }
        self.groups.retain(|_, group| !group.is_empty());
        self.version = table.owners_version();
    }

    /// Whether no slot of the table has changed since.
    pub fn is_current(&self, table: &Table) -> bool {
        self.version == table.owners_version()
    }

    /// Each group.
    pub fn iter(&self) -> impl Iterator<Item = (Owner, Term, &SlotSet)> {
        self.groups.iter().map(|((owner, term), slots)| (*owner, *term, slots))
    }

    /// Each group that has any of `slots`, with only those.
    pub fn among(&self, slots: &SlotSet) -> impl Iterator<Item = (Owner, Term, SlotSet)> {
        self.iter().filter(|(.., all)| all.overlaps(slots)).map(|(owner, term, all)| (owner, term, all.and(slots)))
    }

    /// Whether the owner of any slot matches `pick`.
    pub fn any(&self, pick: impl Fn(Owner) -> bool) -> bool {
        self.iter().any(|(owner, ..)| pick(owner))
    }

    /// The slots whose owner and term match `pick`.
    pub fn slots(&self, pick: impl Fn(Owner, Term) -> bool) -> SlotSet {
        let mut picked = SlotSet::new();
        for (owner, term, slots) in self.iter() {
            if pick(owner, term) {
                picked.add(slots);
            }
        }
        picked
    }

    /// The slots of `owner`.
    pub fn of(&self, owner: Owner) -> SlotSet {
        self.slots(|other, _| other == owner)
    }

    /// The slots that the node of `table` owns and has not frozen.
    pub fn owned(&self, table: &Table) -> SlotSet {
        self.slots(|owner, _| table.is_self(owner))
    }

    /// The slots that the node of `table` owns or is handing over.
    pub fn held(&self, table: &Table) -> SlotSet {
        self.slots(|owner, _| table.is_held(owner))
    }

    /// `slots` by their term.
    pub fn by_term(&self, slots: &SlotSet) -> BTreeMap<Term, SlotSet> {
        let mut by_term: BTreeMap<Term, SlotSet> = BTreeMap::new();
        for (_, term, slots) in self.among(slots) {
            by_term.entry(term).or_default().add(&slots);
        }
        by_term
    }

    /// The highest term of any slot.
    pub fn highest_term(&self) -> Term {
        self.iter().map(|(_, term, _)| term).max().unwrap_or_default()
    }

    /// The slots that had the same owner and term `before`.
    pub fn unchanged_since(&self, before: &Self) -> SlotSet {
        let mut unchanged = SlotSet::new();
        for (ownership, slots) in &self.groups {
            before.groups.get(ownership).inspect(|group| unchanged.add(&slots.and(group)));
        }
        unchanged
    }
}

#[cfg(test)]
mod tests {
    use kv_store::segment::{MEMORY_MIN, Segment};

    use super::*;

    const LAST: u16 = SLOTS as u16 - 1;

    #[test]
    fn ranges_cover_exactly_their_slots() {
        let slots: Vec<u16> = [0, 1, 2, 5].into_iter().chain(60..200).chain([256, LAST - 1, LAST]).collect();
        let ranges = slots.iter().copied().collect::<SlotSet>().ranges();
        let pairs: Vec<_> = ranges.iter().map(|range| (range.first, range.count)).collect();
        assert_eq!(pairs, [(0, 3), (5, 1), (60, 140), (256, 1), (LAST - 1, 2)]);
        assert_eq!(Vec::from_iter(SlotSet::of(&ranges).iter()), slots);
        assert_eq!(SlotSet::new().ranges(), []);
        assert_eq!(SlotSet::all().ranges(), [SlotRange { first: 0, count: LAST + 1 }]);
        assert_eq!(SlotSet::of(&[SlotRange { first: LAST, count: 60_000 }]), SlotSet::from_iter([LAST]));
    }

    #[test]
    fn a_transition_begins_only_in_its_own_states() {
        use Owner::{Frozen, Member, Nobody};
        let segment = Segment::create(MEMORY_MIN).unwrap();
        let table = segment.table();
        table.set_self_index(Some(0));
        let [lower, known, higher] = [4, 5, 6].map(Term::with_count);
        let all = [Nobody, Frozen, Member(0), Member(1)];
        let cases: [(Transition, &[Owner]); 8] = [
            (Transition::Take(0, higher), &all),
            (Transition::Take(0, lower), &[]),
            (Transition::Learn(2, higher), &all),
            (Transition::Learn(2, known), &[Nobody]),
            (Transition::Freeze, &[Member(0)]),
            (Transition::EndHandover(Member(1)), &[Frozen]),
            (Transition::GiveUp(Member(1)), &[Nobody, Frozen, Member(0)]),
            (Transition::TakeBack(lower), &[Member(0)]),
        ];
        for (transition, expected) in cases {
            let apply = |owner| std::panic::AssertUnwindSafe(move || transition.apply(table, owner, known));
            let allowed: Vec<_> = all.into_iter().filter(|it| std::panic::catch_unwind(apply(*it)).is_ok()).collect();
            assert_eq!(allowed, expected, "{transition:?}");
        }
        let last = Term::MAX.next_for(1);
        assert_eq!(Transition::Take(0, last).apply(table, Member(1), Term::MAX), (Member(0), last));
    }

    #[test]
    fn the_groups_follow_the_table() {
        let segment = Segment::create(MEMORY_MIN).unwrap();
        let table = segment.table();
        let before = Owners::read(table);
        for slot in 1..=LAST {
            table.set_owner(slot, Owner::Member(slot % 200), Term::with_count(u64::from(slot % 3)));
        }
        let owners = Owners::read(table);
        assert!(owners.is_current(table) && !before.is_current(table));
        assert_eq!(owners.iter().count(), 601);
        assert_eq!(owners.iter().map(|(.., slots)| slots.len()).sum::<usize>(), SLOTS);
        for (owner, term, slots) in owners.iter() {
            assert!(slots.iter().all(|slot| table.ownership(slot) == (owner, term)));
        }
        assert_eq!(owners.unchanged_since(&before), SlotSet::from_iter([0]));

        let mut owners = owners;
        owners.change(table, &SlotSet::from_iter(0..9_000), Transition::Disown);
        owners.change(table, &SlotSet::from_iter(5_000..12_000), Transition::Learn(7, Term::with_count(3)));
        assert_eq!(table.ownership(4_999), (Owner::Nobody, Term::with_count(1)));
        assert_eq!(table.ownership(5_000), (Owner::Member(7), Term::with_count(3)));
        assert!(owners.is_current(table));
        assert_eq!(owners.unchanged_since(&Owners::read(table)), SlotSet::all());
        assert_eq!(owners.iter().map(|(.., slots)| slots.len()).sum::<usize>(), SLOTS);
    }
}
