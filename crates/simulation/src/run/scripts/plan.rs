//! The faults that scripts meet. Each *episode* ends with a whole cluster.

use std::collections::BTreeSet;

use kv_net::cluster::membership::remember_ms;

use super::*;

/// Paces of the scripts, see [`Scripts::work`].
const USUAL_PERCENT: u64 = 6;
const BUSY_PERCENT: u64 = 50;

/// A host delivers the new counters of its snapshot for so many milliseconds. No run shortens that.
const SNAPSHOT_DELIVERS_MS: u64 = 3_000_000;

/// What the judge must know of the faults.
#[derive(Default)]
pub(super) struct Absence {
    /// When the link has failed.
    pub cuts: Vec<u64>,
    /// How long it was down, from the first of them on.
    pub lasted_ms: u64,
    pub has_stop: bool,
    /// A host has stopped as the last of its side.
    pub has_lone_stop: bool,
    pub has_forgotten: bool,
    /// The hosts that have had no quorum.
    pub stranded: BTreeSet<HostIndex>,
    /// A side has gone on without a quorum.
    pub has_failed_over: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Episode {
    Nothing,
    /// A node or a whole host does not run for up to a second.
    Stall,
    ShortCut,
    /// Some hosts are cut off for up to hours. Meanwhile the link flaps, hosts stop, and a side may go on alone.
    Absence,
}

impl Scripts {
    /// Founds the cluster, and plays one to three episodes of these kinds.
    pub(super) fn play(&mut self, kinds: &[Episode]) -> Result<(), String> {
        let (config, random) = (&mut self.run.world.config, &mut self.run.random);
        config.two_host_failover = self.run.hosts.len() == 2 && random.chance(50);
        config.failover_after_s = *random.pick(&[0, 0, 0, 5]);
        config.timeout_max_ms = *random.pick(&[config.timeout_ms, Config::default().timeout_max_ms]);
        if kinds == [Episode::Absence] {
            self.run.snapshot_every_ms = random.chance(30).then_some(u64::MAX);
            if random.chance(98) {
                self.run.shorten_absences();
            }
        }
        self.run.pass(self.run.plan.begin);
        self.settle()?;
        self.work_between(200, 600);
        for _ in 0..self.run.random.between(1, if kinds == [Episode::Absence] { 1 } else { 3 }) {
            match *self.run.random.pick(kinds) {
                Episode::Nothing => self.work_between(500, 2_500),
                Episode::Stall => self.stall(),
                Episode::ShortCut => {
                    let side = [self.run.random.below(self.run.hosts.len())];
                    self.cut(&side);
                    self.work_between(100, 3_500);
                    self.mend(&side);
                }
                Episode::Absence => self.absence()?,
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
        self.cut(&side);
        self.work_between(2_500, 4_000);
        self.shared_in_use += 1;
        self.work_between(0, 1_000);
        for event in 0..self.run.random.between(0, 3) {
            let place = self.run.random.below(hosts);
            match self.run.random.below(3) {
                0 => self.flap(&side),
                1 => self.forget(place),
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
        self.mend(&side);
        (0..hosts).for_each(|place| self.run.play(Fault::Start(place)));
        Ok(())
    }

    /// The link returns, and fails again before the sides have settled.
    fn flap(&mut self, side: &[HostIndex]) {
        self.mend(side);
        self.work_between(10, 1_500);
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
        if self.run.random.chance(70) {
            self.run.play(Fault::Start(place));
        }
        Ok(())
    }
}
