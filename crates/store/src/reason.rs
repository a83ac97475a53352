//! The reasons for a degraded answer.

use std::sync::atomic::{AtomicU8, Ordering};

use crate::named_enum;

named_enum! {
    /// What is wrong with a host. [`Reason::words`] explains each.
    #[allow(missing_docs, reason = "see `words`")]
    pub enum Reason {
        Refused = "refused",
        Silent = "silent",
        NotJoined = "not_joined",
        NoQuorum = "no_quorum",
        WrongSecret = "wrong_secret",
        OtherProtocol = "other_protocol",
        Settings = "settings",
        NoNode = "no_node",
        Moving = "moving",
        MemoryFull = "memory_full",
        Allowance = "allowance",
        Unwitnessed = "unwitnessed",
    }
    /// Its label in the metric.
    pub fn label;
}

impl Reason {
    /// The words that follow the name of the host.
    pub fn words(self) -> &'static str {
        match self {
            Self::Refused => "has refused or closed the TCP connection",
            Self::Silent => "is silent on TCP (paused, cut off or behind a firewall)",
            Self::NotJoined => "has not joined its cluster",
            Self::NoQuorum => "has no quorum",
            Self::WrongSecret => "has another secret (ephpm_kv.secret or ephpm_kv.secret_file)",
            Self::OtherProtocol => "speaks another protocol",
            Self::Settings => "has unusable or different settings",
            Self::NoNode => "has no node that answers",
            Self::Moving => "is waiting for the key's slot or value to move",
            Self::MemoryFull => "has evicted limits or refused a key, because its memory is full (ephpm_kv.memory)",
            Self::Allowance => "cannot tell whether a silent or dead host has allowed hits of this limit",
            Self::Unwitnessed => {
                "cannot tell whether the key existed, because the hosts that confirm it failed together"
            }
        }
    }
}

/// An optional reason in shared memory. Zero is none.
#[repr(transparent)]
pub struct ReasonCell(AtomicU8);

impl ReasonCell {
    /// The reason, if any.
    pub fn get(&self) -> Option<Reason> {
        Reason::from_code(self.0.load(Ordering::Relaxed).checked_sub(1)?)
    }

    /// Replaces it.
    pub fn set(&self, reason: Option<Reason>) {
        self.0.store(reason.map_or(0, |reason| reason as u8 + 1), Ordering::Relaxed);
    }
}
