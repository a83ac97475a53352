//! Tests Apache, `php -S` and CLI scripts as the hosts of real clusters on loopback.
//!
//! The tests need Apache with mod_php, nginx, and the module built with `--features testing`: `make test-module`. Sizes are for
//! a small machine; `EPHPM_KV_TEST_SECONDS` and `EPHPM_KV_RELOADS` make them larger. Without root, `make test` counts
//! the tests that need it as skipped.

mod apache;
mod application_servers;
mod attach;
mod cli_server;
mod closed_output;
mod forks;
mod locations;
mod long_lists;
mod refused;
mod request_limits;
mod restraints;
mod roles;
mod scripts;
mod socket_file;
mod web;
mod zombies;
