//! The end-to-end tests that `make test-full` runs. They are built as one binary, because linking
//! one per file would take longer than many of the tests. `cargo test -p e2e locks::` runs the
//! tests in `locks.rs`.

mod architecture;
mod bad_input;
mod builds;
mod cannot_serve;
mod chaos;
mod clients;
mod compatibility;
mod corruption;
mod dev_tools;
mod disk_failures;
mod exact_replies;
mod failover;
mod first_start;
mod follower_reads;
mod gateway;
mod greedy;
mod guides;
mod inventory;
mod key_statistics;
mod lab_harness;
mod last_copy;
mod leadership_transfer;
mod locks;
mod long_writes;
mod make_target;
mod measures;
mod membership;
mod memory;
mod migration;
mod missing_data_dir;
mod mixed_architectures;
mod mixed_presets;
mod node_fallback;
mod pitfalls;
mod plain_clients;
mod quickstart;
mod run;
mod scenarios;
mod scrub;
mod secrets;
mod shared_checkout;
mod skips;
mod small_machines;
mod snapshots;
mod sources;
mod ssh;
mod stats;
mod status_page;
mod suggested_commands;
mod terminal;
mod tls;
mod users;
mod wan;

use e2e::{show, skipped};
