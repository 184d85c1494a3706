//! Integration tests that run the real `paxos-host` in temporary directories, against a simulated
//! node (`node.c`). Tests of privileged operations need root and a private mount namespace, and are
//! skipped otherwise.

mod agent;
mod data;
mod deployments;
mod draining;
mod files;
mod host;
mod lock;
mod new_agent;
mod reboot;
mod root;
mod serve;
