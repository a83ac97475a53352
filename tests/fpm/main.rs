//! Real php-fpm masters as the hosts of real clusters, on loopback.
//!
//! They need php-fpm (`PHP_FPM`, default `php-fpm8.2`) and the module built with `--features testing`:
//! `make test-module`. Sizes are for a small machine; `EPHPM_KV_TEST_SECONDS`, `EPHPM_KV_KILLS`, `EPHPM_KV_RELOADS` and
//! `EPHPM_KV_STOPS` make them larger, `EPHPM_KV_SEED` repeats a run. Containers and pools of several users need root:
//! without it `make test` counts those tests as skipped.

mod bad_surroundings;
mod busy_day;
mod changed_settings;
mod closed_settings;
mod cron;
mod daemons;
mod damaged_memory;
mod early_start;
mod edited_limits;
mod examples;
mod fleet;
mod floods;
mod frameworks;
mod graceful_shutdown;
mod kill_storm;
mod killed_node;
mod late_increments;
mod locks;
mod one_count;
mod operator;
mod preload;
mod priority;
mod queue_workers;
mod recycled_workers;
mod reload;
mod request_limits;
mod restart;
mod secret_file;
mod session_switch;
mod sessions;
mod site;
mod snapshot_cluster;
mod snapshot_disk;
mod snapshot_files;
mod snapshot_host;
mod starts_nothing;
mod stopped_server;
mod stored;
mod stuck_workers;
mod typed_settings;
mod upgrade;
mod users;
mod waiting;
mod whole_request;
mod zones;
