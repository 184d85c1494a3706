//! The end-to-end tests that `make test-full` runs. They are built as one binary, because linking
//! one per file would take longer than many of the tests. `cargo test -p e2e locks::` runs the
//! tests in `locks.rs`.

mod architecture;
mod bad_input;
mod builds;
mod cannot_serve;
mod chaos;
mod clients;
mod cold_start;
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

/// Raises this process's limit on open files. Reports the test as skipped if that is not allowed.
fn allow_open_files(wanted: u64) -> bool {
    use rustix::process::{Resource, getrlimit, setrlimit};
    let mut limit = getrlimit(Resource::Nofile);
    if limit.maximum.is_some_and(|most| most < wanted) {
        skipped(&format!("only {:?} file descriptors are allowed", limit.maximum));
        return false;
    }
    limit.current = Some(limit.current.map_or(wanted, |now| now.max(wanted)));
    setrlimit(Resource::Nofile, limit).unwrap();
    true
}
