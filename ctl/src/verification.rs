//! Checks a cluster under load and faults, for `paxosctl run` and for the end-to-end tests.

pub mod agreement;
pub mod faults;
pub mod load;
