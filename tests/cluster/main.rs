//! Real PHP processes as the hosts of real clusters, on loopback.
//!
//! They need the module built with `--features testing`: `make test-module`. Sizes are for a small machine;
//! `EPHPM_KV_TEST_CALLS` and `EPHPM_KV_TEST_SECONDS` make them larger, `EPHPM_KV_SEED` repeats a run.

mod absence;
mod bad_network_input;
mod bad_peer;
mod checker_rejects;
mod clocks;
mod compaction;
mod create_with_expiry;
mod damaged_lock;
mod direct;
mod disagreeing_views;
mod drift;
mod first_calls;
mod fork_and_exit;
mod injected_faults;
mod joins;
mod locks;
mod many_nodes;
mod members;
mod one_count;
mod owner_killed;
mod processes;
mod ratelimit;
mod released;
mod remote_calls;
mod rolling_upgrade;
mod sealed;
mod session_copies;
mod settings;
mod soak;
mod strangers;
mod support;
mod timeout_safety;
mod together;
mod undo;
mod values;
mod voters;
