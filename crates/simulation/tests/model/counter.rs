//! The product's shares, with no protocol around them: any host folds anything at any time, clocks are arbitrary, and
//! copies come late, again or in part. Hosts of release 0.4.0 take part, as a model that knows only rows.
//!
//! Increment number `n` adds `4^n`, so each digit in base 4 says how often it has counted.

use std::collections::BTreeMap;

use kv_store::record::{Incarnation, Lane, Name, Restraint, Row, Share, Shares, Stamp, round_of};
use stateright::{Checker, Model, Property};

use crate::size::size;

const KEY: Incarnation = Incarnation { stamp: Stamp::at_ms(1), origin: 1 };
const NEVER_TWICE: &str = "no increment counts twice";
const ONE_RESULT: &str = "the order of joins changes no total";

/// The word of the row of an epoch.
const EPOCH: u64 = 2;

/// A counter on a host of release 0.4.0: the words of each row, by the first.
type Rows = BTreeMap<u64, [u64; 5]>;

fn rows_of(shares: &Shares) -> Rows {
    shares.to_rows().into_iter().map(|row| (row.to_words()[0], row.to_words())).collect()
}

fn shares_of(rows: &Rows) -> Shares {
    Shares::from_rows(&Vec::from_iter(rows.values().copied().map(Row::from_words)), KEY)
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Entry {
    Today(Shares),
    Released(Rows),
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Action {
    /// In a lane or in a plain share, with the clock at this second.
    Count(Option<Lane>, u64),
    /// At this second, sparing so many detached shares.
    Fold(u64, usize),
    Save,
    /// The state of this host or the saved one. Of two epochs, release 0.4.0 takes the one with the higher term.
    Receive {
        from: usize,
        has_higher_term: bool,
    },
    /// The entry expires, or is deleted, and leaves no trace.
    Drop,
    /// As after an isolation.
    KeepOwnAndDetached,
    /// An upgrade or a rollback, by a snapshot.
    ChangeRelease,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct World {
    /// Each with its origin.
    hosts: Vec<(u64, Entry)>,
    /// A late message, or a snapshot.
    saved: Rows,
    increments: u32,
    steps: u64,
}

impl World {
    fn sent_by(&self, place: usize) -> Rows {
        match self.hosts.get(place) {
            Some((_, Entry::Today(shares))) => rows_of(&shares.to_send(|| Stamp::from_bits(self.steps))),
            Some((_, Entry::Released(rows))) => rows.clone(),
            None => self.saved.clone(),
        }
    }

    fn join(&self, places: impl Iterator<Item = usize>) -> i128 {
        let mut all = Shares::default();
        places.for_each(|place| all.join(shares_of(&self.sent_by(place)).iter()));
        all.sum()
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Planted {
    /// A fold adds to a share that keeps its name, as in release 0.4.0.
    FoldKeepsName,
    /// A host of release 0.4.0 gets no epoch.
    NoEpoch,
}

struct Story {
    hosts: usize,
    steps: u64,
    seconds: u64,
    planted: Option<Planted>,
}

impl Model for Story {
    type State = World;
    type Action = (usize, Action);

    fn init_states(&self) -> Vec<World> {
        let first = Shares::from_iter([Share::new(KEY, Name::Plain(1), Stamp::from_bits(1), 1)]);
        let hosts = (1..=self.hosts as u64).map(|it| (8 * it + 1, Entry::Today(first.clone()))).collect();
        vec![World { hosts, saved: rows_of(&first), increments: 1, steps: 1 }]
    }

    fn actions(&self, world: &World, actions: &mut Vec<Self::Action>) {
        let mut all = vec![Action::Save, Action::Drop, Action::KeepOwnAndDetached, Action::ChangeRelease];
        for second in 0..self.seconds {
            all.extend([None, Some(Lane::Owner), Some(Lane::Detached)].map(|lane| Action::Count(lane, second)));
            all.extend([0, 1].map(|spared| Action::Fold(second + 1, spared)));
        }
        all.extend(
            (0..=self.hosts)
                .flat_map(|from| [false, true].map(|has_higher_term| Action::Receive { from, has_higher_term })),
        );
        if world.steps <= self.steps && world.increments < 31 {
            actions.extend((0..self.hosts).flat_map(|place| all.iter().map(move |action| (place, *action))));
        }
    }

    fn next_state(&self, before: &World, (place, action): Self::Action) -> Option<World> {
        let mut world = World { steps: before.steps + 1, ..before.clone() };
        let (now, amount) = (Stamp::from_bits(world.steps), 1 << (2 * world.increments));
        world.increments += u32::from(matches!(action, Action::Count(..)));
        let (me, entry) = &mut world.hosts[place];
        match (action, &mut *entry) {
            (Action::Save, _) => world.saved = before.sent_by(place),
            (Action::Count(lane, second), Entry::Today(shares)) => {
                shares.open(KEY, *me, lane.map(|lane| (lane, Stamp::at_ms(1_000 * second))), || now).amount += amount;
            }
            (Action::Count(..), Entry::Released(rows)) => {
                let [.., read_at, sum] = rows.entry(*me).or_insert([*me, KEY.stamp.to_bits(), KEY.origin, 0, 0]);
                (*read_at, *sum) = (now.to_bits(), *sum + amount as u64);
            }
            (Action::Fold(..), Entry::Today(shares)) if self.planted == Some(Planted::FoldKeepsName) => {
                *shares = Shares::from_iter([Share { amount: shares.sum() as i64, ..*shares.open_share()? }]);
            }
            (Action::Fold(second, spared), Entry::Today(shares)) => {
                let round = shares.round_at(KEY, now).max(round_of(Stamp::at_ms(1_000 * second)));
                shares.fold(KEY, shares.plan_fold(KEY, round, Restraint { shares_min: 1, spared })?, *me, now)?;
            }
            (Action::Receive { from, .. }, Entry::Today(shares)) => {
                shares.join(shares_of(&before.sent_by(from)).iter())
            }
            (Action::Receive { from, has_higher_term }, Entry::Released(rows)) => {
                let theirs = before.sent_by(from);
                if rows.get(&EPOCH) == theirs.get(&EPOCH) || self.planted == Some(Planted::NoEpoch) {
                    let is_later = |(word, row): &(u64, [u64; 5])| rows.get(word).is_none_or(|known| known[3] < row[3]);
                    rows.extend(Vec::from_iter(theirs.into_iter().filter(is_later)));
                } else if has_higher_term {
                    *rows = theirs;
                }
            }
            (Action::Drop, Entry::Today(shares)) => shares.list.clear(),
            (Action::Drop, Entry::Released(rows)) => rows.clear(),
            (Action::KeepOwnAndDetached, Entry::Today(shares)) => {
                shares.list.retain(|it| it.name.is_of(*me) || it.name.is_detached())
            }
            (Action::KeepOwnAndDetached, Entry::Released(rows)) => rows.retain(|word, _| [EPOCH, *me].contains(word)),
            (Action::ChangeRelease, Entry::Today(_)) => {
                (*me, *entry) = (*me + 64, Entry::Released(before.sent_by(place)))
            }
            (Action::ChangeRelease, Entry::Released(rows)) => (*me, *entry) = (*me + 64, Entry::Today(shares_of(rows))),
            // Today's hosts refuse it.
            (Action::Fold(..), Entry::Released(_)) => return None,
        }
        Some(world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(NEVER_TWICE, |story: &Self, world: &World| {
                let total_at = |place| world.sent_by(place).values().map(|row| row[4]).sum::<u64>();
                let joined = world.join(0..=story.hosts) as u64;
                (0..story.hosts).map(total_at).chain([joined]).all(|total| total & 0xaaaa_aaaa_aaaa_aaaa == 0)
            }),
            Property::always(ONE_RESULT, |_, world: &World| world.join(0..2) == world.join([1, 0, 1].into_iter())),
        ]
    }
}

#[test]
fn no_order_of_a_few_steps_counts_twice() {
    let story = |planted| Story { hosts: 2, steps: size(4, 6), seconds: 2, planted };
    story(None).checker().spawn_dfs().join().assert_properties();
    for planted in [Planted::FoldKeepsName, Planted::NoEpoch] {
        Story { steps: 3, ..story(Some(planted)) }.checker().spawn_dfs().join().assert_any_discovery(NEVER_TWICE);
    }
}

#[test]
fn a_host_that_has_dropped_a_base_passes_no_covered_share_on_to_the_released_module() {
    let story = Story { hosts: 3, steps: 0, seconds: 0, planted: None };
    let receive = |from| Action::Receive { from, has_higher_term: false };
    for lane in [Some(Lane::Detached), None] {
        let actions = [
            (1, Action::Count(Some(Lane::Detached), 1)),
            (1, Action::KeepOwnAndDetached),
            (0, receive(1)),
            (0, Action::Fold(2, 0)),
            (2, receive(0)),
            (2, Action::Count(lane, 3)),
            (2, Action::KeepOwnAndDetached),
            (2, receive(1)),
            (0, Action::ChangeRelease),
            (0, receive(2)),
        ];
        let world =
            actions.into_iter().try_fold(story.init_states().remove(0), |world, it| story.next_state(&world, it));
        assert!((story.property(NEVER_TWICE).condition)(&story, &world.expect("possible actions")), "{lane:?}");
    }
}

#[test]
fn no_long_story_counts_twice() {
    let story = Story { hosts: 4, steps: 150, seconds: 3, planted: None };
    let never_twice = story.property(NEVER_TWICE).condition;
    for seed in 0..size(500, 40_000) {
        let (mut random, mut world, mut played) =
            (crate::random::Random::new(seed), story.init_states().remove(0), Vec::new());
        loop {
            let mut actions = Vec::new();
            story.actions(&world, &mut actions);
            if actions.is_empty() {
                break;
            }
            played.push(*random.pick(&actions));
            world = story.next_state(&world, played[played.len() - 1]).unwrap_or(world);
            assert!(never_twice(&story, &world), "seed {seed}: {played:?}\n{world:x?}");
        }
    }
}
