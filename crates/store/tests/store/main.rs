//! Tests of the store within one process. `store_processes` and `store_steps` fork, so they are separate binaries.

mod buffer;
mod busy;
mod damage;
mod expiry;
mod figures;
mod floods;
mod fold;
mod full_memory;
mod ledger;
mod model;
mod one_key;
mod ops;
mod placeholders;
mod ratelimit_model;
mod reset;
mod rival_writes;
mod rules_in_full_memory;
mod seeded;
mod several_rules;
mod shares;
mod shorthands;
#[path = "../../../../tests/support/size.rs"]
mod size;
mod snapshot;
mod survey;
mod threads;
