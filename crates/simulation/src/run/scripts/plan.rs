//! The faults that scripts meet. Each *episode* ends with a whole cluster.

use std::collections::BTreeSet;

use kv_net::cluster::membership::remember_ms;
use kv_store::store::WriteRole;

use super::*;

/// Paces of the scripts, see [`Scripts::work`].
const USUAL_PERCENT: u64 = 6;
const BUSY_PERCENT: u64 = 50;

/// A host delivers the new counters of its snapshot for so many milliseconds. No run shortens that.
const SNAPSHOT_DELIVERS_MS: u64 = 3_000_000;

/// The tombstones of one host's share of so many keys do not fit into its memory.
const FLOOD_KEYS: usize = 40_000;

/// A wall clock that is right is so many milliseconds ahead of the monotonic one: it shows the year 2027.
const WALL_MS: i64 = 1_800_000_000_000;

/// Wall clocks are wrong by minutes, days or years, or show 1970.
const WRONG_BY_MS: [i64; 7] =
    [300_000, -300_000, 172_800_000, -172_800_000, 300_000_000_000, -300_000_000_000, -WALL_MS - 999_000_000];

/// What the judge must know of the faults.
#[derive(Default)]
pub(super) struct Absence {
    /// The hosts behind the link.
    pub side: Vec<HostIndex>,
    /// When the link has failed, or a host has woken with the lease from before its pause.
    pub cuts: Vec<u64>,
    /// A paused host, and when it has woken. Only then does it notice the cut.
    pub woken: Option<(HostIndex, u64)>,
    /// From when until when the link was back in between.
    pub flaps: Vec<(u64, u64)>,
    /// No request reaches these hosts.
    pub idle: Vec<HostIndex>,
    /// How long it was down, from the first of them on.
    pub lasted_ms: u64,
    /// Clocks may differ from the start, but none jumps or stands still.
    pub has_steady_clocks: bool,
    pub has_stop: bool,
    /// A host has stopped as the last of its side.
    pub has_lone_stop: bool,
    pub has_forgotten: bool,
    /// Tombstones were evicted, or the clocks of a paused host have stood still.
    pub has_lost_track: bool,
    /// The hosts that have had no quorum.
    pub stranded: BTreeSet<HostIndex>,
    /// A side has gone on without a quorum.
    pub has_failed_over: bool,
}

impl Absence {
    /// Each side of a cut leaves a third of the tokens and sessions alone, so that many have only one writer.
    pub fn leaves_to_other_side(&self, number: usize, place: HostIndex) -> bool {
        !self.cuts.is_empty() && number % 3 == usize::from(self.side.contains(&place))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Episode {
    Nothing,
    /// A node or a whole host does not run for up to a second.
    Stall,
    ShortCut,
    /// Some hosts are cut off or suspended for up to hours. Meanwhile the link flaps, hosts stop, tombstones are evicted, and
    /// a side may go on alone.
    Absence,
    /// The same, while wall clocks jump and the clocks of a paused machine stand still.
    AbsenceWithClockFaults,
}

impl Scripts {
    /// Founds the cluster, and plays one to three episodes of these kinds.
    pub(super) fn play(&mut self, kinds: &[Episode]) -> Result<(), String> {
        let (config, random) = (&mut self.run.world.config, &mut self.run.random);
        config.two_host_failover = self.run.hosts.len() == 2 && random.chance(50);
        config.failover_after_s = *random.pick(&[0, 0, 0, 5]);
        config.timeout_max_ms = *random.pick(&[config.timeout_ms, Config::default().timeout_max_ms]);
        let is_absence = matches!(kinds, [Episode::Absence | Episode::AbsenceWithClockFaults]);
        if is_absence {
            self.run.snapshot_every_ms = random.chance(30).then_some(u64::MAX);
            if random.chance(98) {
                self.run.shorten_absences();
            }
        }
        (0..self.run.hosts.len()).for_each(|place| self.set_wall_clock(place, 10));
        self.absence.has_steady_clocks = kinds == [Episode::Absence];
        self.run.pass(self.run.plan.begin);
        self.settle()?;
        self.work_between(200, 600);
        for _ in 0..self.run.random.between(1, if is_absence { 1 } else { 3 }) {
            match *self.run.random.pick(kinds) {
                Episode::Nothing => self.work_between(500, 2_500),
                Episode::Stall => self.stall(),
                Episode::ShortCut => {
                    let side = [self.run.random.below(self.run.hosts.len())];
                    self.cut(&side);
                    self.work_between(100, 3_500);
                    self.mend(&side);
                }
                Episode::Absence | Episode::AbsenceWithClockFaults => self.absence()?,
            }
            // Until the two sides of a failover are one again, each answers for itself.
            if self.run.random.chance(50) && !self.absence.has_failed_over {
                self.work_between(50, 600);
            }
            self.settle()?;
        }
        Ok(())
    }

    fn work_between(&mut self, least_ms: u64, most_ms: u64) {
        let ms = self.run.random.between(least_ms, most_ms);
        self.work(ms, USUAL_PERCENT);
    }

    /// Sets the wall clock of a host, wrongly with a chance of `percent`.
    fn set_wall_clock(&mut self, place: HostIndex, percent: u64) {
        let wrong_by_ms = if self.run.random.chance(percent) { *self.run.random.pick(&WRONG_BY_MS) } else { 0 };
        if !self.absence.has_steady_clocks {
            self.run.play(Fault::SetWallClock { place, ahead_ms: WALL_MS + wrong_by_ms });
        }
    }

    fn stall(&mut self) {
        let (place, ms) = (self.run.random.below(self.run.hosts.len()), self.run.random.between(100, 1_000));
        let until = self.run.now + ms;
        let fault = if self.run.random.chance(50) {
            Fault::StopHost { place, until }
        } else {
            Fault::StopNode { place, until }
        };
        self.run.play(fault);
        // The first calls wait for their timeouts. Only those after them meet an open circuit breaker.
        self.work(ms, BUSY_PERCENT);
    }

    fn lines(&self, side: &[HostIndex]) -> Vec<(HostIndex, HostIndex)> {
        let others = || (0..self.run.hosts.len()).filter(|place| !side.contains(place));
        side.iter().flat_map(|one| others().flat_map(move |other| [(*one, other), (other, *one)])).collect()
    }

    fn cut(&mut self, side: &[HostIndex]) {
        self.absence.cuts.push(self.run.now);
        self.run.play(Fault::Cut { lines: self.lines(side), data: true, gossip: true });
    }

    fn mend(&mut self, side: &[HostIndex]) {
        self.run.play(Fault::Mend { lines: self.lines(side) });
    }

    fn absence(&mut self) -> Result<(), String> {
        let hosts = self.run.hosts.len();
        let first = self.run.random.below(hosts);
        let side: Vec<HostIndex> = (0..=self.run.random.below(hosts / 2)).map(|by| (first + by) % hosts).collect();
        self.absence.side.clone_from(&side);
        // Most tokens are from before the last second.
        self.work_between(0, 2_000);
        let paused_at = if side.len() == 1 && self.run.random.chance(25) { Some(self.pause(first)?) } else { None };
        self.cut(&side);
        if self.run.random.chance(20) {
            self.absence.idle.clone_from(&side);
        }
        self.work_between(2_500, 4_000);
        self.shared_in_use += 1;
        self.work_between(0, 1_000);
        for event in 0..self.run.random.between(0, 3) {
            let place = self.run.random.below(hosts);
            match self.run.random.below(13) {
                0..3 if self.run.hosts[place].process.is_none() => {}
                0..3 => self.set_wall_clock(place, 60),
                _ if paused_at.is_some() && place == first => {}
                3 => self.evict_tombstones(place),
                4..7 if paused_at.is_none() => self.flap(&side),
                4..10 => self.forget(place),
                _ => self.stop(place, &side)?,
            }
            self.work_between(300, 3_000);
            self.shared_in_use += usize::from(event == 0);
        }
        // Nodes forget an absent one after 10 minutes, and fold its last second after 6 hours.
        let minutes = match self.run.random.below(100) {
            0..25 => 0,
            25..92 => 12,
            92..98 => 90,
            _ => 380,
        };
        let ms = minutes * remember_ms() / 10;
        self.run.pass_quietly(if self.absence.has_lone_stop { ms.min(SNAPSHOT_DELIVERS_MS) } else { ms });
        self.note_sides();
        self.absence.lasted_ms = self.run.now - self.absence.cuts[0];
        self.work_between(0, 500);
        self.absence.idle.clear();
        paused_at.inspect(|at| self.wake(first, *at));
        self.mend(&side);
        (0..hosts).for_each(|place| self.run.play(Fault::Start(place)));
        if side.len() > 1 && self.run.random.chance(50) {
            self.lose_datagrams(first);
        }
        Ok(())
    }

    /// A hypervisor pauses a machine, or it is suspended. Returns when.
    fn pause(&mut self, place: HostIndex) -> Result<u64, String> {
        let is_idle = |run: &Run| !run.threads.iter().any(|thread| thread.place == place && thread.is_busy());
        self.work_until("a call does not end", 0, is_idle)?;
        self.run.play(Fault::StopHost { place, until: u64::MAX });
        self.absence.stranded.insert(place);
        Ok(self.run.now)
    }

    /// Its clocks may have stood still, and its network may come later.
    fn wake(&mut self, place: HostIndex, paused_at: u64) {
        self.run.play(Fault::StopHost { place, until: 0 });
        self.absence.woken = Some((place, self.run.now));
        // Only a cluster that has run through the pause can tell it that this is wrong.
        let timeline_of = |machine: &Machine| machine.segment.age(machine.store.clock()).map(|age| age.timeline);
        let timeline = self.run.hosts[place].machine.as_ref().and_then(timeline_of);
        let has_gone_on = self.run.running().any(|(_, machine, process)| {
            machine.holds_lease_at(self.run.now)
                && (process.started_at() < paused_at || timeline_of(machine) == timeline)
        });
        if self.run.random.chance(50) && has_gone_on && !self.absence.has_steady_clocks {
            self.absence.has_lost_track = true;
            self.run.play(Fault::SkipPause { place, ms: self.run.now - paused_at });
            self.absence.cuts.push(self.run.now);
        }
        if self.run.random.chance(50) {
            self.work_between(0, 1_500);
        }
    }

    /// One host hears later than its neighbour that the link is back.
    fn lose_datagrams(&mut self, place: HostIndex) {
        let lines: Vec<_> = (0..self.run.hosts.len()).map(|from| (from, place)).collect();
        self.run.play(Fault::Cut { lines: lines.clone(), data: false, gossip: true });
        let ms = self.run.random.between(200, 1_200);
        self.work(ms, if self.absence.has_failed_over { 0 } else { USUAL_PERCENT });
        self.run.play(Fault::Mend { lines });
    }

    /// Visitors log out on one host, until its earlier tombstones are gone.
    fn evict_tombstones(&mut self, place: HostIndex) {
        let Some(machine) = self.run.hosts[place].machine.as_ref().filter(|it| it.holds_lease_at(self.run.now)) else {
            return;
        };
        let store = machine.store.clone();
        self.absence.has_lost_track = true;
        for number in 0..FLOOD_KEYS {
            let name = format!("{}:{number:0>200}", self.run.now);
            let key = Key { namespace: b"", name: name.as_bytes() };
            if let Some(term) = store.segment().table().own_term(kv_store::placement::slot(key.name)) {
                let role = WriteRole::Owner { term };
                store.set(key, b"anne", None, role).and_then(|()| store.del(key, role)).expect("room for a value");
            }
            if number % 256 == 0 {
                self.run.step();
            }
        }
    }

    /// The link returns, and fails again before the sides have settled.
    fn flap(&mut self, side: &[HostIndex]) {
        let from = self.run.now;
        self.mend(side);
        self.work_between(10, 1_500);
        self.absence.flaps.push((from, self.run.now));
        self.cut(side);
    }

    /// An operator tells one host to go on without the voters that it misses.
    fn forget(&mut self, place: HostIndex) {
        let Some(process) = &self.run.hosts[place].process else { return };
        let missing = process.node.membership.lock().missing();
        let result = process.node.forget(&missing);
        self.absence.has_forgotten |= result.is_ok();
        self.run.tell(|| format!("n{place} forgets {missing:?}: {result:?}"));
    }

    /// An orderly stop, if a snapshot or another host of its side can take its counts. It may start again at once.
    fn stop(&mut self, place: HostIndex, side: &[HostIndex]) -> Result<(), String> {
        let is_neighbour = |host: &Host| host.place != place && side.contains(&host.place) == side.contains(&place);
        let is_last = !self.run.running().any(|(host, ..)| is_neighbour(host));
        if is_last && self.run.snapshot_every_ms.is_none() {
            return Ok(());
        }
        self.absence.has_lone_stop |= is_last;
        self.absence.has_stop = true;
        self.in_use[place] = 0;
        self.run.play(Fault::Leave(place));
        self.work_until("a leave does not end", USUAL_PERCENT, |run| run.hosts[place].process.is_none())?;
        // Only its own wall clock tells a lone host for how long its TTLs have run.
        if !is_last {
            self.set_wall_clock(place, 25);
        }
        if self.run.random.chance(70) {
            self.run.play(Fault::Start(place));
        }
        Ok(())
    }
}
