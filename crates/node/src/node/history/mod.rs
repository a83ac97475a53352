//! How old a host's copies are, and how it keeps, drops or merges them.

pub mod copies;
pub mod isolation;
pub mod lineage;
pub mod merge;
pub mod missed_deletes;
pub mod position;
pub mod replacements;
pub mod separation;
