//! Tests of the real `paxos-host`, in temporary folders and with a simulated node (`node.c`). The
//! tests of root's work need root and a private mount namespace, and are skipped otherwise.

mod data;
mod files;
mod host;
mod lock;
mod new_watcher;
mod reboot;
mod retirement;
mod root;
mod serve;
mod trials;
mod watcher;
