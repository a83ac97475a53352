//! Folds the shares of a counter into its owner's, so that its size does not depend on its history. See
//! `docs/design/folding.md`, and start with `steps`.

pub(super) mod align;
pub(super) mod records;
mod resumed;
pub(super) mod steps;
