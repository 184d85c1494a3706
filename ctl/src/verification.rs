//! Verifies a cluster under load and injected faults, for `paxosctl run` and the end-to-end tests.

pub mod agreement;
pub mod chaos;
pub mod faults;
pub mod load;
