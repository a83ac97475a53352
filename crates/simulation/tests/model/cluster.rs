//! The hosts of the model, the network between them, and what can happen to both.

use std::sync::Arc;

use kv_net::cluster::{SeedsHeard, Vote, Voter};
use kv_node::lifecycle::Stage;
use kv_store::segment::position::{NEVER_JOINED, WakeState};

use super::host::{Deadline, Host, Planted, Position, Surroundings};

/// The first three hosts are the seeds.
const SEEDS: usize = 3;

/// Something that happens to the host with this index.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Event {
    Start(usize),
    Stop(usize),
    /// The machine dies.
    Kill(usize),
    /// The node is killed, and the next one starts on its segment.
    KillNode(usize),
    /// The node votes and takes the steps of a round.
    Round(usize),
    /// A leaving node goes as far as it can.
    Leave(usize, Deadline),
    /// A node that has ended falls silent.
    Exit(usize),
}

#[derive(Clone, Debug, Hash, PartialEq)]
pub struct Cluster {
    pub hosts: Vec<Option<Arc<Host>>>,
    /// By host: its snapshot, and the number of its starts.
    disks: Vec<(Option<Position>, u64)>,
    has_snapshots: bool,
    /// The hosts on one side of the partition, as bits. 0: there is none.
    pub cut: u8,
}

fn has(mask: u8, host: usize) -> bool {
    mask & 1 << host != 0
}

impl Cluster {
    pub fn new(hosts: usize, has_snapshots: bool) -> Self {
        Self { hosts: vec![None; hosts], disks: vec![(None, 0); hosts], has_snapshots, cut: 0 }
    }

    fn side(&self, mask: u8) -> Vec<&Host> {
        let hosts = self.hosts.iter().enumerate().filter(|(at, _)| has(mask, *at));
        hosts.filter_map(|(_, host)| host.as_deref()).collect()
    }

    /// Whether a host of `mask` gets a quorum among these hosts.
    pub fn has_quorum(&self, mask: u8) -> bool {
        let side = self.side(mask);
        side.iter().any(|host| host.has_quorum(&side))
    }

    /// Whether every host that runs is a full member with a quorum.
    pub fn all_serve(&self) -> bool {
        let all = self.side(u8::MAX);
        let votes = |host: &Host| host.election.vote.voters.contains(&host.voter);
        all.iter().all(|host| host.state.stage == Stage::Serving && votes(host) && host.has_quorum(&all))
    }

    /// Whether a host has met no seed.
    pub fn is_any_searching(&self) -> bool {
        self.side(u8::MAX).iter().any(|host| host.state.stage == Stage::Searching)
    }

    /// Whether the other hosts have had a round since the node at `at` has ended.
    pub fn have_all_heard_end_of(&self, at: usize) -> bool {
        let others = self.side(!(1 << at));
        let is_heard = |gone: &Host| others.iter().all(|other| other.has_heard_end_of(gone));
        self.hosts[at].as_deref().is_some_and(is_heard)
    }

    fn around(&self, at: usize, planted: Option<Planted>) -> Surroundings<'_> {
        let side = if has(self.cut, at) { self.cut } else { !self.cut };
        let seeds = self.hosts.iter().take(SEEDS).enumerate();
        let are_heard: Vec<bool> = seeds.map(|(seed, host)| has(side, seed) && host.is_some()).collect();
        let view = self.side(side & !(1 << at));
        Surroundings { view, seeds_heard: SeedsHeard::of(&are_heard), is_whole: self.cut == 0, planted }
    }

    /// `None`: the event cannot happen now, or changes nothing.
    pub fn after(&self, event: Event, planted: Option<Planted>) -> Option<Self> {
        use Event::{Exit, Kill, KillNode, Leave, Round, Start, Stop};
        let (Start(at) | Stop(at) | Kill(at) | KillNode(at) | Round(at) | Leave(at, _) | Exit(at)) = event;
        let Some(before) = self.hosts[at].as_deref() else {
            return (event == Start(at)).then(|| self.with_new_host(at));
        };
        let around = self.around(at, planted);
        let mut host = before.clone();
        match event {
            Exit(_) if host.has_ended() => return Some(self.without(at, host)),
            Round(_) => host.round(&around),
            _ if host.has_ended() => return None,
            Kill(_) => return Some(self.without(at, host)),
            KillNode(_) => {
                let vote = Vote::parse(&host.election.vote.to_string())?;
                host = Host::new(host.voter, host.state.copies.wake(), host.position, vote);
            }
            Stop(_) => host.leave(&around, Deadline::Ahead),
            // The steps after the handover are closing, voting and the end.
            Leave(_, deadline) if host.state.is_leaving() => (0..3).for_each(|_| host.leave(&around, deadline)),
            Start(_) | Leave(..) | Exit(_) => {}
        }
        if host == *before {
            return None;
        }
        let mut next = self.clone();
        next.hosts[at] = Some(Arc::new(host));
        Some(next)
    }

    fn with_new_host(&self, at: usize) -> Self {
        let mut next = self.clone();
        let (snapshot, starts) = &mut next.disks[at];
        *starts += 1;
        let voter = Voter { node_id: char::from(b'a' + at as u8).into(), id: *starts };
        let wake = if snapshot.is_some() { WakeState::Waiting } else { WakeState::Awake };
        let time = if self.has_snapshots { NEVER_JOINED } else { 0 };
        let position = snapshot.take().unwrap_or(Position { time, ..Position::default() });
        next.hosts[at] = Some(Arc::new(Host::new(voter, wake, position, Vote::default())));
        next
    }

    fn without(&self, at: usize, host: Host) -> Self {
        let mut next = self.clone();
        next.hosts[at] = None;
        next.disks[at].0 = self.has_snapshots.then(|| Position { is_orderly: host.has_ended(), ..host.position });
        next
    }
}
