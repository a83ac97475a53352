//! The PHP extension: counters and key-value that are right on a whole cluster.
//!
//! `php` talks to Zend, and `bridge` runs the calls of a PHP thread. `docs/ARCHITECTURE.md` has the glossary and the map
//! of the crates.

mod bridge;
mod php;

const _: () = assert!(kv_store::placement::SLOTS == 16_384, "the feature few-slots is only for the simulation");
