//! Scenarios with ssh hosts, containers, make targets and benchmarks. Many of them take minutes, so
//! `make test` leaves them out. `make test-hosts` and CI run them.

mod backup;
mod bench;
mod compose;
mod diagnosis;
mod failover_dropped;
mod interrupted;
mod make;
mod members;
mod nemesis;
mod odd_hosts;
mod operations;
mod packages;
mod safety_net;
mod service;
mod short_outages;
mod status;
mod thin_link;
mod verbs;
