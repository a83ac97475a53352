//! Turns the answers of other hosts about one copy into a [`Gap`]. It does no I/O and reads no clock.

use kv_net::wire::message::Finding;

use crate::gap::{Gap, Meanwhile};

/// What an asked host is to the copy's slot. They are asked in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    Owner,
    Replica,
    Other,
}

/// Whether this host has a use for a copy of a key that lives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Need {
    Needed,
    Unneeded,
}

/// What the answers have shown so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Known {
    /// No host knows of an owner that serves the slot.
    Nothing,
    /// The owner itself says that it does not serve the slot.
    Unserved,
    /// An owner serves the slot, and no host that answers has the key.
    OutOfReach,
    /// The owner lacks the copy, and cannot tell whether it has ever had it.
    Lacking,
    /// The key lives.
    Alive,
    /// This host does not need the copy. The owner has it, and so has each replica that was asked.
    Surplus,
    /// The key has ended.
    Ended,
}

/// How long a slot's copies have gone without a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Delay {
    /// The tombstones of that time still exist.
    Short,
    /// They may be gone.
    Long,
    /// They may be gone, and several checks in a row have found the owner out of reach.
    Hopeless,
}

impl Known {
    /// Whether the answer of a host in `role` could change this.
    pub(super) fn asks(self, role: Role) -> bool {
        match self {
            Self::Nothing | Self::OutOfReach => true,
            Self::Surplus => role == Role::Replica,
            Self::Unserved | Self::Lacking | Self::Alive | Self::Ended => false,
        }
    }

    /// Adds the answer of a host that [`Self::asks`] has accepted. `None`: it has not answered.
    pub(super) fn and(self, role: Role, finding: Option<Finding>, need: Need) -> Self {
        let is_owner = role == Role::Owner;
        match (self, finding) {
            (Self::Surplus, Some(Finding::Has)) => Self::Surplus,
            (Self::Surplus, _) => Self::Alive,
            (_, Some(Finding::Has)) if is_owner && need == Need::Unneeded => Self::Surplus,
            (_, Some(Finding::Has | Finding::HasPart)) => Self::Alive,
            (_, Some(Finding::Ended)) => Self::Ended,
            (_, Some(Finding::Lacks)) => Self::Lacking,
            (_, Some(Finding::AskOwner)) => Self::OutOfReach,
            (_, Some(Finding::NoOwner)) if is_owner => Self::Unserved,
            (_, Some(Finding::NoOwner) | None) => self,
        }
    }

    /// The gap of the copy, after the last answer.
    pub(super) fn gap(self, delay: Delay) -> Gap {
        let meanwhile = match (self, delay) {
            // Only an owner deletes keys, and the next one needs this copy.
            (Self::Nothing | Self::Unserved, _) => Meanwhile::Covered,
            (Self::Alive, _) | (Self::OutOfReach, Delay::Short | Delay::Long) => Meanwhile::Covered,
            (Self::Lacking, Delay::Short) => Meanwhile::WentBack,
            (Self::Lacking | Self::OutOfReach | Self::Surplus | Self::Ended, _) => Meanwhile::WentOn,
        };
        Gap { meanwhile, has_source: !matches!(self, Self::Nothing | Self::Unserved) }
    }
}
