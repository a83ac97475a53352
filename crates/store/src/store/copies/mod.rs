//! States that leave or enter the store: replication, hinted handoff, anti-entropy and snapshots. Start with `merge`.

pub(super) mod compare;
pub(super) mod digest;
pub(super) mod drain;
pub(super) mod fold;
pub(super) mod fork;
pub(super) mod layout_7;
pub(super) mod merge;
mod owners_share;
pub(super) mod placeholders;
pub(super) mod replaced;
pub(super) mod replay;
pub(super) mod reset;
pub(super) mod saved;
pub(super) mod survey;
