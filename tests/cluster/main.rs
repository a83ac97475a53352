//! Real PHP processes as the hosts of real clusters, on loopback.
//!
//! They need the module built with `--features testing`: `make test-module`. Sizes are for a small machine;
//! `EPHPM_KV_TEST_CALLS` and `EPHPM_KV_TEST_SECONDS` make them larger, `EPHPM_KV_SEED` repeats a run.

mod allowance;
mod anti_entropy;
mod bad_host;
mod bad_network_input;
mod bad_peer;
mod buffered_increments;
mod checker_rejects;
mod clocks;
mod combining;
mod compaction;
mod create_with_expiry;
mod damaged_lock;
mod direct_connections;
mod extreme_requests;
mod failover_after_kill;
mod first_calls;
mod fork_and_exit;
mod gossip_partition;
mod injected_faults;
mod join_and_handover;
mod locks;
mod many_nodes;
mod node_faults;
mod one_count;
mod processes;
mod quorum_and_failover;
mod ratelimit;
mod reads_under_a_lock;
mod rejoin_after_isolation;
mod released;
mod remote_calls;
mod rest;
mod restart_and_takeover;
mod rolling_upgrade;
mod sealed;
mod session_copies;
mod settings;
mod slow_owner;
mod soak;
mod timeout_safety;
mod unauthenticated_peers;
mod undo;
mod values;
