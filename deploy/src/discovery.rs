//! Discovers and interprets the state of the hosts ([`facts`]) and of the running cluster
//! ([`cluster_state`]). [`preflight`] checks whether the hosts can run a cluster.

pub mod alerts;
pub mod automatic_ca;
pub mod certificate_findings;
pub mod cluster_state;
pub mod crashes;
pub mod custom_files;
pub mod departed;
pub mod differences;
pub mod facts;
pub(crate) mod harmless;
pub mod history;
pub mod ids;
pub mod machine;
pub mod preflight;
pub mod start_failure;
pub mod unfinished;
