//! All tests with real nodes and real hosts. They are one program, because building and linking one
//! program for each file would take longer than many of the tests. For example,
//! `cargo test -p ctl --test all locks` runs the tests of `locks.rs`.

mod backup;
mod bad_input;
mod bench;
mod cannot_serve;
mod chaos;
mod clients;
mod cloud_hosts;
mod compose;
mod copies;
mod dev_tools;
mod diagnosis;
mod disk_trouble;
mod failover;
mod failover_dropped;
mod first_start;
mod five_minutes;
mod floor_plan;
mod follower_reads;
mod greedy;
mod guides;
mod handover;
mod hostile_hosts;
mod interrupted;
mod inventory;
mod kill_rounds;
mod lab_site;
mod local_cluster;
mod locks;
mod make;
mod make_target;
mod measures;
mod members;
mod membership;
mod memory;
mod mixed_presets;
mod monitor;
mod nemesis;
mod no_doubt;
mod node_program;
mod odd_hosts;
mod once;
mod operations;
mod operators;
mod other_nodes;
mod packages;
mod page;
mod pitfalls;
mod plain_clients;
mod root_logins;
mod run;
mod safety_net;
mod service;
mod short_outages;
mod skips;
mod small_machines;
mod snapshots;
mod ssh_logins;
mod status;
mod team;
mod terminal;
mod thin_link;
mod tls;
mod verbs;
mod wan;

#[expect(clippy::print_stderr, reason = "a skipped test says why")]
fn skipped(why: &str) {
    eprintln!("skipped: {why}");
}

#[expect(clippy::print_stderr, reason = "tests show their measurements")]
fn show(text: &str) {
    eprintln!("{text}");
}
