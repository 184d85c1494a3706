//! The end-to-end tests that `make test` runs: killing real nodes, and deploying a cluster through
//! a real sshd.

mod kill_rounds;
mod lifecycle;
