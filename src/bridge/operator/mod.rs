//! What an operator asks for: state, metrics, lists of keys, exports, imports, snapshots, and the removal of dead hosts.

pub(super) mod forget;
pub(super) mod info;
pub(super) mod limits;
pub(super) mod overview;
pub(super) mod save;
mod transfer;
pub(super) mod walk;
