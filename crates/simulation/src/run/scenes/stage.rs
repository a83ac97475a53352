//! A cluster for scenes that wait for states. It looks at nodes only from outside: their table, view and store.
//!
//! A scene that fails prints its faults and the nodes' logs. `EPHPM_KV_SEED` gives it other delays and clocks.

use kv_net::cluster::View;
use kv_store::kind::Kind;
use kv_store::segment::position::WakeState;
use kv_store::segment::table::Table;

use super::*;
use crate::history::Ret;

/// Hosts can start at so many places.
const PLACES: usize = 5;

/// A state that has not come after so many milliseconds fails the scene.
const WAIT_MAX_MS: u64 = 15_000;

/// Hosts that wrongly go on without a quorum have done so after this many milliseconds.
pub const GOES_ON_MS: u64 = 4_000;

/// A node has recorded its position, and gossip has spread it, after this many milliseconds. No view shows that.
pub const SPREAD_MS: u64 = 400;

/// What a cut stops.
#[derive(Clone, Copy, PartialEq)]
pub enum Traffic {
    Tcp,
    All,
}

/// Hosts with one key, which n0 owns, then n1, then n2. A large value has one replica.
pub struct Stage {
    pub run: Run,
}

/// Whether the placement order of `slot` among all places begins with `first`.
pub fn is_placed(slot: u16, first: &[HostIndex]) -> bool {
    ranking(slot, &["n0", "n1", "n2", "n3", "n4"]).starts_with(first)
}

impl Stage {
    /// No host runs yet. `ephpm_kv.join` names the first `seeds` places.
    pub fn empty(seeds: usize) -> Self {
        Self::with_places(PLACES, seeds)
    }

    /// Like [`Self::empty`], for a larger cluster. Any host may own its key.
    pub fn with_places(places: usize, seeds: usize) -> Self {
        let plan = |random: &mut Random| Plan { faults: Vec::new(), ..Plan::of_hosts(places, random) };
        let seed = crate::number("EPHPM_KV_SEED").unwrap_or(1);
        let mut run = Scene::before_founding(Run::with(seed, plan, Injection::Nothing, true)).run;
        run.gossips = Gossips::new(places, seeds, 100, 0, run.random.fork());
        run.workload.stopped_permille = 0;
        let mut stage = Self { run };
        stage.place_key(&[0, 1, 2]);
        stage
    }

    /// A cluster of the first `hosts` places.
    pub fn of(hosts: usize) -> Self {
        let mut stage = Self::empty(hosts);
        stage.bring_up(&Vec::from_iter(0..hosts));
        stage
    }

    /// Takes a key whose placement order begins with `first`. Call it before a host starts.
    pub fn place_key(&mut self, first: &[HostIndex]) {
        assert!(self.run.hosts.iter().all(|host| host.machine.is_none()), "the invariants follow the old key");
        let mut keys = (0..10_000).map(|number| key_of(number, Use::Text));
        self.run.workload.keys[0] = keys.find(|key| is_placed(key.slot, first)).expect("a slot with this order");
    }

    pub fn play(&mut self, fault: fn(HostIndex) -> Fault, places: &[HostIndex]) {
        places.iter().for_each(|place| self.run.play(fault(*place)));
    }

    #[track_caller]
    pub fn bring_up(&mut self, places: &[HostIndex]) {
        self.play(Fault::Start, places);
        self.until("all hosts serve", Self::all_serve);
    }

    /// Writes the snapshots from which these hosts start after a kill.
    pub fn save(&mut self, places: &[HostIndex]) {
        self.run.pass(SPREAD_MS);
        places.iter().for_each(|place| self.run.hosts[*place].save(false, &self.run.world));
    }

    pub fn cut(&mut self, one: &[HostIndex], other: &[HostIndex], traffic: Traffic) {
        self.run.play(Fault::Cut { lines: between(one, other), data: true, gossip: traffic == Traffic::All });
    }

    /// Stops TCP in one direction.
    pub fn hold_back(&mut self, from: HostIndex, to: HostIndex) {
        self.run.play(Fault::Cut { lines: vec![(from, to)], data: true, gossip: false });
    }

    pub fn mend(&mut self, one: &[HostIndex], other: &[HostIndex]) {
        self.run.play(Fault::Mend { lines: between(one, other) });
    }

    /// Lets datagrams pass again, but not TCP.
    pub fn mend_gossip(&mut self, one: &[HostIndex], other: &[HostIndex]) {
        self.mend(one, other);
        self.cut(one, other, Traffic::Tcp);
    }

    /// Ends all faults. All hosts must then serve, and no invariant may have broken.
    #[track_caller]
    pub fn heal(&mut self) {
        self.run.heal();
        self.until("all hosts serve", Self::all_serve);
        self.run.assert_invariants_held();
    }

    /// Removes the voters that this host misses, as an operator does.
    pub fn forget_missing(&self, place: HostIndex) {
        let mut membership = self.node(place).membership.lock();
        let missing = membership.missing();
        assert_eq!(membership.forget(&missing), Ok(()));
    }

    /// Lets time pass until `holds`, for at most `ms`. Returns whether it holds.
    pub fn comes_within(&mut self, ms: u64, holds: impl Fn(&Self) -> bool) -> bool {
        let deadline = self.run.now + ms;
        while !holds(self) && self.run.now < deadline {
            self.run.step();
        }
        holds(self)
    }

    #[track_caller]
    pub fn within(&mut self, ms: u64, what: &str, holds: impl Fn(&Self) -> bool) {
        assert!(self.comes_within(ms, holds), "not within {ms} ms: {what}");
        self.run.tell(|| format!("Now {what}"));
    }

    #[track_caller]
    pub fn until(&mut self, what: &str, holds: impl Fn(&Self) -> bool) {
        self.within(WAIT_MAX_MS, what, holds);
    }

    #[track_caller]
    pub fn never_for(&mut self, ms: u64, what: &str, holds: impl Fn(&Self) -> bool) {
        assert!(!self.comes_within(ms, holds), "at {} ms: {what}", self.run.now);
    }

    /// Waits until the key has this value on every host that runs.
    #[track_caller]
    pub fn until_all_have(&mut self, value: &str) {
        let all_have = |it: &Self| it.run.running().all(|(host, ..)| it.has(host.place, value.as_bytes()));
        self.until(&format!("all hosts have {value}"), all_have);
    }

    /// Waits until all calls have returned, and gives the result of the last one.
    pub fn result(&mut self) -> Ret {
        self.until("the calls have returned", |it| !it.run.threads.iter().any(Thread::is_busy));
        self.run.workload.records.last().expect("a call").ret
    }

    pub fn call(&mut self, place: HostIndex, op: Op) -> Ret {
        self.run.call(place, 0, op);
        self.result()
    }

    pub fn count(&mut self, place: HostIndex, by: i64) {
        self.call(place, Op::Incr { deltas: vec![by], ttl_ms: None, kind: None });
    }

    pub fn set(&mut self, place: HostIndex, value: &'static [u8]) {
        self.call(place, Op::Set { value: value.into(), ttl_ms: None, kind: None, over: None });
    }

    /// Counts as a thread does that gets no owner.
    pub fn count_degraded(&self, place: HostIndex, by: i64) {
        self.store(place).incr(self.key(), by, None, WriteRole::Degraded).expect("an increment");
    }

    /// Whether a script on this host gets the key as a lock.
    pub fn lock(&mut self, place: HostIndex, holder: &str) -> bool {
        let value = Bytes::from(holder.to_owned());
        self.call(place, Op::SetNx { value, ttl_ms: None, kind: Some(Kind::Lock) }) == Ret::Done(true)
    }

    pub fn key(&self) -> Key<'_> {
        self.run.workload.keys[0].key.as_key()
    }

    pub fn slot(&self) -> u16 {
        self.run.workload.keys[0].slot
    }

    pub fn runs(&self, place: HostIndex) -> bool {
        self.run.hosts[place].process.is_some()
    }

    pub fn node(&self, place: HostIndex) -> &Node {
        &self.run.hosts[place].process.as_ref().expect("a running node").node
    }

    pub fn view(&self, place: HostIndex) -> Arc<View> {
        self.node(place).peers.view()
    }

    /// The phase of `other` in the view of `place`. `None`: it is not in that view.
    pub fn sees(&self, place: HostIndex, other: HostIndex) -> Option<Phase> {
        self.view(place).member(&self.run.hosts[other].node_id).map(|member| member.phase)
    }

    fn machine(&self, place: HostIndex) -> &Machine {
        self.run.hosts[place].machine.as_ref().expect("a running machine")
    }

    pub fn store(&self, place: HostIndex) -> &Store {
        &self.machine(place).store
    }

    pub fn table(&self, place: HostIndex) -> &Table {
        self.machine(place).segment.table()
    }

    pub fn wake(&self, place: HostIndex) -> WakeState {
        self.machine(place).segment.annex().position.wake()
    }

    pub fn state(&self, place: HostIndex) -> Option<State> {
        self.store(place).state(self.key()).expect("a free shard")
    }

    pub fn has(&self, place: HostIndex, value: &[u8]) -> bool {
        self.state(place).as_ref().and_then(kv_store::store::text_of).is_some_and(|text| text == value)
    }

    pub fn has_placeholder(&self, place: HostIndex) -> bool {
        self.store(place).lacks_bytes(self.key()).expect("a free shard")
    }

    pub fn has_lease(&self, place: HostIndex) -> bool {
        self.machine(place).holds_lease_at(self.run.now)
    }

    /// Whether this host owns the key's slot, or is handing it over.
    pub fn holds(&self, place: HostIndex) -> bool {
        self.run.holds(place, self.slot())
    }

    /// Whether this host answers for the key without the degraded flag.
    pub fn is_authority(&self, place: HostIndex) -> bool {
        self.table(place).owns(self.slot()) && self.has_lease(place)
    }

    /// Whether all hosts that run are ready, hold the lease, and know all members as voters and owners.
    pub fn all_serve(&self) -> bool {
        let hosts = || self.run.running().map(|(host, ..)| host);
        let is_member_for = |place: HostIndex, member: &Host| {
            let votes = self.view(place).voters.any(|voter| voter == member.node_id);
            votes && self.sees(place, member.place) == Some(Phase::Ready)
        };
        let knows_all = |place| hosts().filter(|host| !host.client).all(|member| is_member_for(place, member));
        hosts().all(|host| self.table(host.place).state() == NodeState::Ready)
            && hosts().all(|host| self.has_lease(host.place))
            && hosts().all(|host| knows_all(host.place))
            && hosts().all(|host| self.node(host.place).ownership.is_settled())
    }
}

impl Drop for Stage {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("{}", self.run.story());
        }
    }
}
