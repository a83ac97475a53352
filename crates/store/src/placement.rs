//! Maps a key to its slot, and a slot to its order of members.
//!
//! The input of every hash is fixed, because all members, of this release and the next, must compute the same result:
//!
//! - slot of a key = `xxh3_64(name or its tag) % 16384` (seed 0). The namespace is not hashed.
//! - weight of a member for a slot = `mix(xxh3_64(node id) ^ mix(slot + 1))`, with splitmix64's finalizer as `mix`.
//!   Each node id is hashed once, so 16,384 slots of 256 members take milliseconds. The member with the largest weight
//!   comes first (rendezvous hashing); ties go to the smaller node id.

use std::cmp::Reverse;

use memchr::memchr;
use xxhash_rust::xxh3::xxh3_64;

use crate::zone::Zone;

/// Number of slots.
pub const SLOTS: usize = if cfg!(feature = "few-slots") { 128 } else { 16_384 };

/// The slot of a key's name (namespace excluded). A name with a non-empty `{tag}`, the first `{` and the first `}`
/// after it, is placed by the bytes between them.
#[inline]
pub fn slot(name: &[u8]) -> u16 {
    (xxh3_64(tag(name).unwrap_or(name)) % SLOTS as u64) as u16
}

#[inline]
fn tag(name: &[u8]) -> Option<&[u8]> {
    if !may_have_brace(name) {
        return None;
    }
    let after = &name[memchr(b'{', name)? + 1..];
    let tag = &after[..memchr(b'}', after)?];
    (!tag.is_empty()).then_some(tag)
}

/// Looks at eight bytes at a time. For a short name, that takes less time than the call of `memchr`.
#[inline]
fn may_have_brace(name: &[u8]) -> bool {
    const ONES: u64 = u64::MAX / 0xff;
    let has_brace = |bytes: &[u8; 8]| {
        let word = u64::from_le_bytes(*bytes) ^ (ONES * u64::from(b'{'));
        word.wrapping_sub(ONES) & !word & ONES << 7 != 0
    };
    match name.last_chunk() {
        Some(last) => name.len() > 48 || has_brace(last) || name.as_chunks().0.iter().any(has_brace),
        None => name.contains(&b'{'),
    }
}

/// splitmix64's finalizer: a bijection in which each input bit flips each output bit with probability one half.
fn mix(mut word: u64) -> u64 {
    word ^= word >> 30;
    word = word.wrapping_mul(0xbf58_476d_1ce4_e5b9);
    word ^= word >> 27;
    word = word.wrapping_mul(0x94d0_49bb_1331_11eb);
    word ^ (word >> 31)
}

fn weight(slot_mix: u64, node_hash: u64) -> u64 {
    mix(node_hash ^ slot_mix)
}

/// Each node id with its hash.
fn hashed<S: AsRef<str>>(node_ids: &[S]) -> Vec<(String, u64)> {
    node_ids.iter().map(S::as_ref).map(|id| (id.to_owned(), xxh3_64(id.as_bytes()))).collect()
}

/// The sort key of a node id with its hash.
fn rank(slot_mix: u64, (node_id, hash): &(String, u64)) -> (Reverse<u64>, &str) {
    (Reverse(weight(slot_mix, *hash)), node_id)
}

fn slot_mix(slot: u16) -> u64 {
    mix(u64::from(slot) + 1)
}

/// Computes the order of a set of members for a slot on demand.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Order {
    /// Node ids with their hashes, as given.
    members: Vec<(String, u64)>,
    /// The zone of each member. Empty if all are in one, or any is in none.
    zones: Vec<Zone>,
}

impl Order {
    /// Hashes the node ids, which must be unique.
    pub fn new<S: AsRef<str>>(members: &[S]) -> Self {
        Self { members: hashed(members), zones: Vec::new() }
    }

    /// Like [`Self::new`], with the zone of each member.
    pub fn with_zones<S: AsRef<str>>(members: impl IntoIterator<Item = (S, Zone)>) -> Self {
        let (node_ids, mut zones): (Vec<S>, Vec<Zone>) = members.into_iter().unzip();
        if zones.contains(&Zone::NONE) || zones.iter().all(|zone| *zone == zones[0]) {
            zones.clear();
        }
        Self { zones, ..Self::new(&node_ids) }
    }

    /// How many members there are.
    pub fn len(&self) -> usize {
        self.members.len()
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// Whether `node_id` is one of them.
    pub fn contains(&self, node_id: &str) -> bool {
        self.members.iter().any(|(id, _)| id == node_id)
    }

    /// The first `n` members for `slot`, starting with the intended owner. No zone gets a further
    /// member while another has fewer. Takes a few ns per member.
    pub fn first(&self, slot: u16, n: usize) -> Vec<&str> {
        let mix = slot_mix(slot);
        if !self.zones.is_empty() {
            return self.first_across_zones(mix, n);
        }
        let mut first: Vec<(Reverse<u64>, &str)> = Vec::with_capacity(n + 1);
        for place in self.members.iter().map(|member| rank(mix, member)) {
            if first.len() < n || first.last().is_some_and(|last| place < *last) {
                first.insert(first.partition_point(|other| *other < place), place);
                first.truncate(n);
            }
        }
        first.into_iter().map(|(_, id)| id).collect()
    }

    /// Returns a test for whether `node_id` is among the [first](Self::first) `n` of a slot. Use it for many slots.
    pub fn is_among_first(&self, node_id: &str, n: usize) -> impl Fn(u16) -> bool {
        let own = self.members.iter().find(|(id, _)| id == node_id);
        move |slot| {
            let Some(own) = own else { return false };
            let mix = slot_mix(slot);
            if !self.zones.is_empty() {
                return self.first_across_zones(mix, n).contains(&node_id);
            }
            let own_rank = rank(mix, own);
            // A comparison with its own rank would always read the node id.
            self.members.iter().filter(|other| !std::ptr::eq(*other, own) && rank(mix, other) < own_rank).count() < n
        }
    }

    fn first_across_zones(&self, slot_mix: u64, n: usize) -> Vec<&str> {
        let mut chosen: Vec<usize> = Vec::with_capacity(n);
        for _ in 0..n {
            let rank = |at: &usize| {
                let in_its_zone = chosen.iter().filter(|other| self.zones[**other] == self.zones[*at]).count();
                (in_its_zone, rank(slot_mix, &self.members[*at]))
            };
            let next = (0..self.len()).filter(|at| !chosen.contains(at)).min_by_key(rank);
            chosen.extend(next);
        }
        chosen.into_iter().map(|at| self.members[at].0.as_str()).collect()
    }
}

/// The fixed witnesses of `slot` among `voters`: the first in its [`Order`], and that voter's partner. A voter has the
/// same partner for all slots, in another zone if there is one. `None`: there are fewer than two voters.
pub fn fixed_witnesses<'a>(slot: u16, voters: impl Iterator<Item = (&'a str, Zone)> + Clone) -> Option<[&'a str; 2]> {
    let rank = |seed: u64, node_id: &'a str| (Reverse(weight(seed, xxh3_64(node_id.as_bytes()))), node_id);
    let (first, zone) = voters.clone().min_by_key(|(node_id, _)| rank(slot_mix(slot), node_id))?;
    let seed = xxh3_64(first.as_bytes());
    let all_have_zones = voters.clone().all(|(_, zone)| zone != Zone::NONE);
    let others = voters.filter(|(node_id, _)| *node_id != first);
    let (partner, _) =
        others.min_by_key(|(node_id, its_zone)| (all_have_zones && *its_zone == zone, rank(seed, node_id)))?;
    Some([first, partner])
}

/// The intended owner of each slot, for one set of members.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Placement {
    /// Node id and its hash, as given to [`Placement::with_members`].
    members: Vec<(String, u64)>,
    /// Index into `members` for each slot; empty when there are none.
    owners: Vec<u16>,
}

impl Placement {
    /// Computes the owner of every slot. Indices in all answers are into `members` as given here, of which at most
    /// the first 65,535 are used.
    /// An owner that stays is compared only with the new members.
    pub fn with_members<S: AsRef<str>>(&self, members: &[S]) -> Self {
        let mut members = hashed(members);
        members.truncate(u16::MAX.into());
        // Only equal hashes give equal weights, and then the smaller node id always wins.
        let can_win = |(id, hash): &(String, u64)| !members.iter().any(|other| other.1 == *hash && other.0 < *id);
        let all: Vec<(u16, u64)> =
            (0..=u16::MAX).zip(&members).filter(|(_, it)| can_win(it)).map(|(index, it)| (index, it.1)).collect();
        let find = |old: &(String, u64)| all.iter().copied().find(|(index, _)| members[usize::from(*index)] == *old);
        let staying: Vec<Option<(u16, u64)>> = self.members.iter().map(find).collect();
        let new: Vec<_> = all.iter().copied().filter(|it| !staying.contains(&Some(*it))).collect();
        let owner = |slot: u16| match self.owner(slot).and_then(|old| staying[usize::from(old)]) {
            Some((index, _)) if new.is_empty() => index,
            Some(kept) => Self::first(slot, kept, &new),
            None => Self::first(slot, all[0], &all[1..]),
        };
        let owners = if members.is_empty() { Vec::new() } else { (0..SLOTS as u16).map(owner).collect() };
        Self { members, owners }
    }

    /// Members are given as their index and their hash.
    #[inline]
    fn first(slot: u16, (index, hash): (u16, u64), rivals: &[(u16, u64)]) -> u16 {
        let mix = slot_mix(slot);
        let mut best = (index, weight(mix, hash));
        for (index, hash) in rivals {
            let rival = (*index, weight(mix, *hash));
            best = std::hint::select_unpredictable(rival.1 > best.1, rival, best);
        }
        best.0
    }

    /// Index of the member that should own `slot`; `None` when there are no members.
    #[inline]
    pub fn owner(&self, slot: u16) -> Option<u16> {
        self.owners.get(usize::from(slot)).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The order of `members` (node ids) for `slot`, as indices into `members`: the first should own it, the next are its
    /// replicas. The answer does not depend on how `members` is sorted. Node ids are unique; a repeated one appears again.
    fn order(slot: u16, members: &[&str]) -> Vec<usize> {
        let mix = slot_mix(slot);
        let mut order: Vec<_> = members
            .iter()
            .enumerate()
            .map(|(index, id)| (Reverse(weight(mix, xxh3_64(id.as_bytes()))), *id, index))
            .collect();
        order.sort_unstable();
        order.into_iter().map(|(_, _, index)| index).collect()
    }

    /// The up to `n` members after the owner in [`order`], as indices into `members`.
    fn replicas(slot: u16, members: &[&str], n: usize) -> Vec<usize> {
        order(slot, members).into_iter().skip(1).take(n).collect()
    }

    impl Placement {
        fn compute<S: AsRef<str>>(members: &[S]) -> Self {
            Self::default().with_members(members)
        }

        /// Node id of the member that should own `slot`; `None` when there are no members.
        fn owner_id(&self, slot: u16) -> Option<&str> {
            self.owner(slot).map(|index| self.members[usize::from(index)].0.as_str())
        }

        /// The up to `n` members after the owner of `slot`, in order. About 20 ns a member.
        fn replicas(&self, slot: u16, n: usize) -> Vec<u16> {
            let mix = slot_mix(slot);
            let mut order: Vec<_> = self.members.iter().map(|member| rank(mix, member)).zip(0..=u16::MAX).collect();
            order.sort_unstable();
            order.into_iter().skip(1).take(n).map(|(_, index)| index).collect()
        }
    }

    #[test]
    fn a_changed_placement_equals_a_computed_one() {
        let mut placement = Placement::default();
        for members in ["a b c", "a b c d", "d b", "e b f a", "", "g"] {
            let members: Vec<&str> = members.split_whitespace().collect();
            placement = placement.with_members(&members);
            assert!(placement == Placement::compute(&members), "{members:?}");
        }
    }

    #[test]
    fn a_tag_is_found_at_any_place() {
        for (before, after) in (0..60).flat_map(|before| (0..20).map(move |after| (before, after))) {
            let name = [&vec![0xfb; before][..], b"{t}", &vec![b'z'; after]].concat();
            assert_eq!(slot(&name), slot(b"t"), "{before} and {after} bytes around it");
        }
    }

    #[test]
    fn zones_keep_the_owner_and_spread_its_replicas_and_its_partner() {
        let node_ids: Vec<String> = (0..9).map(|at| format!("web{at}")).collect();
        for zones in [[3, 3, 3, 1, 1, 1, 2, 2, 2], [3, 3, 3, 3, 3, 3, 3, 1, 2]] {
            let members = || node_ids.iter().map(String::as_str).zip(zones.map(Zone));
            let zone_of = |node_id: &str| members().find(|it| it.0 == node_id).unwrap().1;
            let (plain, spread) = (Order::new(&node_ids), Order::with_zones(members()));
            for slot in (0..SLOTS as u16).step_by(7) {
                let first = spread.first(slot, 3);
                assert_eq!(first[..1], plain.first(slot, 1));
                assert!((1..=3).all(|zone| first.iter().any(|node_id| zone_of(node_id) == Zone(zone))));
                assert_eq!(spread.first(slot, 20).len(), 9);
                let [owner, partner] = fixed_witnesses(slot, members()).unwrap();
                assert_eq!(owner, first[0]);
                assert_ne!(zone_of(owner), zone_of(partner));
            }
        }
    }

    #[test]
    fn the_first_host_with_a_zone_gets_no_more_work() {
        let members = |zone| ["a", "b", "c", "d", "e", "f"].into_iter().zip([zone, 0, 0, 0, 0, 0].map(Zone));
        assert_eq!(Order::with_zones(members(7)), Order::with_zones(members(0)));
        assert!((0..100).all(|slot| fixed_witnesses(slot, members(7)) == fixed_witnesses(slot, members(0))));
    }

    /// A change here moves every key of every running cluster: it needs a new protocol version.
    #[test]
    fn golden_slots() {
        let golden: [(&[u8], u16); 12] = [
            (b"hits", 8944),
            (b"user:1", 5377),
            (b"user:{1}", 12632),
            (b"1", 12632),
            (b"{}{1}", 14204),
            (b"{{1}}", 12958),
            (b"{1", 12958),
            (b"}{1}{2}", 12632),
            (b"a\0b", 4945),
            (b"a\0c", 10470),
            (b"\xff\xfe{\x80}", 2369),
            (b"\x80", 2369),
        ];
        let actual: Vec<_> = golden.iter().map(|(name, _)| (*name, slot(name))).collect();
        assert_eq!(actual, golden);
    }

    #[test]
    fn tags_follow_the_rule() {
        for (name, tag_of) in [
            ("user:{1}", Some("1")),
            ("{a}{b}", Some("a")),
            ("{{1}}", Some("{1")),
            ("}{1}", Some("1")),
            ("{}{1}", None),
            ("{1", None),
            ("1}", None),
            ("", None),
        ] {
            assert_eq!(tag(name.as_bytes()), tag_of.map(str::as_bytes), "{name}");
        }
        assert_eq!(slot(b"cart:{7}:total"), slot(b"{7}"));
        assert_eq!(slot(b"cart:{7}:total"), slot(b"7"));
    }

    #[test]
    fn golden_owners() {
        let members = ["host1:7946", "host2:7946", "host3:7946", "web-a", "web-b"];
        let golden: [(u16, [usize; 5]); 6] = [
            (0, [4, 1, 3, 0, 2]),
            (1, [1, 4, 0, 2, 3]),
            (2, [4, 0, 1, 2, 3]),
            (4_096, [3, 1, 0, 4, 2]),
            (9_999, [1, 2, 3, 4, 0]),
            (16_383, [1, 0, 2, 3, 4]),
        ];
        let actual = golden.map(|(slot, _)| (slot, <[usize; 5]>::try_from(order(slot, &members)).unwrap()));
        assert_eq!(actual, golden);
    }

    #[test]
    fn the_table_agrees_with_the_order() {
        let members = ["c", "a", "d", "b"];
        let placement = Placement::compute(&members);
        for slot in 0..SLOTS as u16 {
            let order = order(slot, &members);
            assert_eq!(placement.owner(slot).map(usize::from), Some(order[0]));
            let after: Vec<usize> = placement.replicas(slot, 2).into_iter().map(usize::from).collect();
            assert_eq!(after, replicas(slot, &members, 2));
            assert_eq!(after, order[1..3]);
        }
        assert_eq!(placement.owners.len(), SLOTS);
    }

    #[test]
    fn order_first_matches_the_full_order() {
        let ids: Vec<String> = (0..20).map(|n| format!("10.0.0.{n}:7946")).collect();
        let members: Vec<&str> = ids.iter().map(String::as_str).collect();
        let lazily = Order::new(&members);
        for slot in (0..SLOTS as u16).step_by(61) {
            let all: Vec<&str> = order(slot, &members).into_iter().map(|index| members[index]).collect();
            for n in [0, 1, 3, 20, 25] {
                assert_eq!(lazily.first(slot, n), all[..n.min(20)]);
                for (place, node_id) in all.iter().enumerate() {
                    assert_eq!(lazily.is_among_first(node_id, n)(slot), place < n);
                }
            }
        }
    }

    #[test]
    fn the_order_of_the_list_does_not_matter() {
        let (one, other) = (Placement::compute(&["a", "b", "c"]), Placement::compute(&["c", "a", "b"]));
        for slot in 0..SLOTS as u16 {
            assert_eq!(one.owner_id(slot), other.owner_id(slot));
        }
    }

    #[test]
    fn no_members_own_nothing_and_one_owns_all() {
        let nobody = Placement::compute::<&str>(&[]);
        assert_eq!((nobody.owner(5), nobody.owner_id(5), nobody.replicas(5, 2)), (None, None, vec![]));
        let alone = Placement::compute(&["a"]);
        assert!((0..SLOTS as u16).all(|slot| alone.owner_id(slot) == Some("a")));
        assert!(alone.replicas(3, 2).is_empty());
        assert!(replicas(3, &["a"], 2).is_empty());
    }

    #[test]
    fn adding_a_member_moves_only_what_it_must() {
        for members in [2_usize, 3, 9, 63] {
            let mut ids: Vec<String> = (0..members).map(|n| format!("10.0.0.{n}:7946")).collect();
            let before = Placement::compute(&ids);
            ids.insert(1, "newcomer:7946".to_owned());
            let after = Placement::compute(&ids);
            let mut moved = 0;
            for slot in 0..SLOTS as u16 {
                if before.owner_id(slot) != after.owner_id(slot) {
                    assert_eq!(after.owner_id(slot), Some("newcomer:7946"));
                    // The former owner is the first replica, so the slot returns to it if the newcomer leaves.
                    let successor = &ids[usize::from(after.replicas(slot, 1)[0])];
                    assert_eq!(Some(successor.as_str()), before.owner_id(slot));
                    moved += 1;
                }
            }
            let fair = SLOTS as f64 / (members + 1) as f64;
            assert!(
                (f64::from(moved) - fair).abs() < 4.5 * fair.sqrt(),
                "{members} members: {moved} moved, fair {fair}"
            );
        }
    }

    #[test]
    fn slots_and_keys_spread_evenly() {
        let ids: Vec<String> = (1..=8).map(|n| format!("host{n}")).collect();
        let placement = Placement::compute(&ids);
        let (mut owned, mut backed) = ([0_u32; 8], [0_u32; 8]);
        for slot in 0..SLOTS as u16 {
            owned[usize::from(placement.owner(slot).unwrap())] += 1;
            backed[usize::from(placement.replicas(slot, 1)[0])] += 1;
        }
        let fair = SLOTS as f64 / 8.0;
        for count in owned.into_iter().chain(backed) {
            assert!((f64::from(count) - fair).abs() < 0.08 * fair, "{owned:?} {backed:?}");
        }
        let mut hits = vec![0_u32; SLOTS];
        for n in 0..SLOTS * 20 {
            hits[usize::from(slot(format!("user:{n}").as_bytes()))] += 1;
        }
        assert!(hits.iter().all(|count| *count > 0 && *count < 60));
    }
}
