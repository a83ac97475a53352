//! The states of a node, the transitions between them, and all that follows from a state.

use kv_net::cluster::Phase;
use kv_store::segment::position::WakeState;
use kv_store::segment::table::NodeState;

/// Where a node stands.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct State {
    /// Its part in the cluster.
    pub stage: Stage,
    /// What its copies are worth. The next node of the segment goes on from this.
    pub copies: Copies,
}

/// A node's part in the cluster. It owns no slot before [`Stage::Claiming`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Stage {
    /// No seed has answered.
    Searching,
    /// It cannot go on without hosts that are missing.
    Waiting(WaitsFor),
    /// It does not know yet whether its copies count.
    Judging,
    /// It pulls the keys of the ready members.
    CatchingUp,
    /// No member is ready. It looks for more hosts, and pulls from those that leave.
    Founding,
    /// It takes its slots, the lease and its vote. The first calls of PHP still wait.
    Claiming,
    /// It is a full member, or a client that has the keys.
    Serving,
    /// A quorum has complained of it. It gives up its slots, and calls the others as a client does.
    Ejected,
    /// It has been told to stop, and never serves again.
    Stopping(Stop),
}

/// The hosts that a node waits for.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum WaitsFor {
    /// These voters of its snapshot may have newer data.
    Voters(Vec<String>),
    /// This host has the newest snapshot, and decides first.
    Newest(String),
    /// The members in its view have no quorum.
    Quorum,
}

/// What a host's copies are worth.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Copies {
    /// It has followed the cluster, or began empty.
    Followed,
    /// They come from a snapshot, and await their verdict.
    Loaded,
    /// They may bring back ended keys, but the node leaves and has no time to drop them.
    Isolated,
    /// They come from a snapshot, and count.
    Kept,
    /// They come from a snapshot, and the host compares them with those that it pulls.
    Merging,
    /// It has dropped them, and has not pulled all keys yet.
    Dropped,
}

/// How far a stop has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Stop {
    /// What the node waits for.
    pub step: StopStep,
    /// The node was ready, so a takeover may need its copies.
    pub was_ready: bool,
    /// It has had no quorum at some time of its leave.
    pub has_lost_quorum: bool,
    /// The next node of the segment is to be the same voter, so this one casts no last vote.
    pub keeps_vote: bool,
    /// The other members know every request that it has applied.
    pub is_acknowledged: bool,
}

/// The steps of a stop, in their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum StopStep {
    /// The slots of an earlier leave are still moving.
    Settling,
    /// It stays ready for a moment, in case all hosts stop.
    Announced,
    /// Other members take its slots and shares.
    HandingOver,
    /// It takes no calls, and waits for the last acknowledgements.
    Closing,
    /// The others need its vote to remove it.
    Voting,
    /// It neither votes nor vouches.
    Ended,
}

impl State {
    /// The state of a new node, whose segment has this record of its copies.
    pub fn new(wake: WakeState) -> Self {
        let copies = match wake {
            WakeState::Awake => Copies::Followed,
            WakeState::Waiting => Copies::Loaded,
            WakeState::Kept => Copies::Kept,
            WakeState::Merging => Copies::Merging,
            WakeState::Dropped => Copies::Dropped,
        };
        Self { stage: Stage::Searching, copies }
    }

    /// The phase in gossip.
    pub fn phase(&self) -> Phase {
        match &self.stage {
            Stage::Claiming | Stage::Serving => Phase::Ready,
            Stage::Stopping(stop) if stop.is_acknowledged => Phase::Gone,
            Stage::Stopping(_) if self.is_leaving() => Phase::Leaving,
            Stage::Stopping(_) if self.copies == Copies::Followed => Phase::Ready,
            _ => Phase::Joining,
        }
    }

    /// The state that PHP sees.
    pub fn shown(&self) -> NodeState {
        match (&self.stage, self.phase()) {
            (Stage::Claiming, _) => NodeState::Joining,
            (Stage::Ejected, _) | (_, Phase::Ready) => NodeState::Ready,
            (_, Phase::Joining) => NodeState::Joining,
            (_, Phase::Leaving | Phase::Gone) => NodeState::Leaving,
        }
    }

    /// Whether the node has begun to hand its slots over.
    pub fn is_leaving(&self) -> bool {
        self.has_reached(StopStep::HandingOver)
    }

    /// Whether the node stops, and has come to `step` or beyond.
    pub fn has_reached(&self, step: StopStep) -> bool {
        self.stop().is_some_and(|stop| stop.step >= step)
    }

    /// How far the stop has come. `None`: the node has not been told to stop.
    pub fn stop(&self) -> Option<Stop> {
        if let Stage::Stopping(stop) = self.stage { Some(stop) } else { None }
    }

    /// Whether one step may lead from this state to `next`.
    pub(super) fn may_become(&self, next: &Self) -> bool {
        let may_own = matches!(next.stage, Stage::Claiming | Stage::Serving | Stage::Ejected);
        if may_own && next.copies != Copies::Followed {
            return false;
        }
        self.stage.may_become(&next.stage) && self.copies.may_become(next.copies)
    }
}

impl Stage {
    /// Whether the node is on its way to [`Stage::Claiming`].
    pub fn is_outside(&self) -> bool {
        matches!(self, Self::Searching | Self::Waiting(_) | Self::Judging | Self::CatchingUp | Self::Founding)
    }

    fn may_become(&self, next: &Self) -> bool {
        match (self, next) {
            (Self::Stopping(from), Self::Stopping(to)) => from.step <= to.step,
            (Self::Stopping(_), _) => false,
            (_, Self::Stopping(to)) => to.step <= StopStep::HandingOver,
            (_, Self::Judging) => true,
            (from, Self::Claiming) => matches!(from, Self::CatchingUp | Self::Founding | Self::Claiming),
            (from, Self::Serving | Self::Ejected) => !from.is_outside(),
            (from, _) => from.is_outside(),
        }
    }
}

impl Copies {
    /// The record in the segment and in gossip. The segment marks an isolation by itself.
    pub fn wake(self) -> WakeState {
        match self {
            Self::Followed | Self::Isolated => WakeState::Awake,
            Self::Loaded => WakeState::Waiting,
            Self::Kept => WakeState::Kept,
            Self::Merging => WakeState::Merging,
            Self::Dropped => WakeState::Dropped,
        }
    }

    /// Whether they await their verdict. No peer may pull them meanwhile.
    pub fn are_in_doubt(self) -> bool {
        matches!(self, Self::Loaded | Self::Isolated)
    }

    fn may_become(self, next: Self) -> bool {
        match next {
            _ if self == next => true,
            Self::Followed => self != Self::Loaded,
            Self::Loaded => self == Self::Merging,
            Self::Isolated => self == Self::Followed,
            Self::Kept | Self::Merging => self == Self::Loaded,
            Self::Dropped => self != Self::Merging,
        }
    }
}
