//! All tests with real nodes and real hosts. They are one program, because building and linking one
//! program for each file would take longer than many of the tests. For example,
//! `cargo test -p ctl --test all locks::` runs the tests of `locks.rs`.

mod bad_input;
mod cannot_serve;
mod chaos;
mod clients;
mod compatibility;
mod damage;
mod dev_tools;
mod disk_trouble;
mod failover;
mod first_start;
mod five_minutes;
mod floor_plan;
mod follower_reads;
mod gateway;
mod greedy;
mod guides;
mod handover;
mod inventory;
mod kill_rounds;
mod lab_site;
mod last_copy;
mod local_cluster;
mod locks;
mod long_writes;
mod make_target;
mod measures;
mod membership;
mod memory;
mod mixed_presets;
mod mixed_processors;
mod moved_data;
mod moving;
mod no_doubt;
mod node_program;
mod other_nodes;
mod page;
mod pitfalls;
mod plain_clients;
mod run;
mod scenarios;
mod scrub;
mod skips;
mod small_machines;
mod snapshots;
mod sources;
mod stats;
mod suggested_commands;
mod team;
mod terminal;
mod tls;
mod users;
mod wan;

#[expect(clippy::print_stderr, reason = "a skipped test says why")]
fn skipped(why: &str) {
    eprintln!("skipped: {why}");
}

#[expect(clippy::print_stderr, reason = "tests show their measurements")]
fn show(text: &str) {
    eprintln!("{text}");
}
