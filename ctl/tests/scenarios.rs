//! Scenarios with ssh hosts, containers, make targets and benchmarks. Many of them take minutes, so
//! Most of them need root. `make test-full` runs them.

mod backup;
mod bench;
mod changed_commands;
mod cloud_hosts;
mod companions;
mod compose;
mod copies;
mod damaged_disks;
mod diagnosis;
mod failover_dropped;
mod hostile_hosts;
mod interrupted;
mod make;
mod members;
mod monitor;
mod nemesis;
mod odd_hosts;
mod older_copies;
mod operations;
mod operators;
mod packages;
mod public_addresses;
mod root_logins;
mod safety_net;
mod sent_backups;
mod service;
mod short_outages;
mod skip;
mod ssh_logins;
mod status;
mod thin_link;
mod two_clusters;
mod update;
mod users;
mod verbs;
