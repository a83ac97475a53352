//! How old a host's copies are, and how it keeps, drops or merges them.

pub mod age;
pub mod copies;
pub mod lineage;
pub mod meeting;
pub mod position;
pub mod replacements;
pub mod separation;
mod standing;
pub mod tombstones;
