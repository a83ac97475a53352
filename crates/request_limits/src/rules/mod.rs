//! Makes the limits of a location from the parsed values, and follows them over edits.
//!
//! A [`limit`] has numbers and [`keys`]. The limits of one name are a [`version`], which has an [`entry`] in the
//! [`catalog`]. [`lineage`] says which versions count together, and a [`group`] adds their counts. [`plan`] lists the
//! groups of one location, and [`change`] has what operators set at run time.

pub mod catalog;
pub mod change;
mod entry;
pub mod group;
pub mod keys;
pub mod limit;
pub mod lineage;
pub mod plan;
pub mod secret;
mod version;
