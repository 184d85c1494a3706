//! The end-to-end tests of `make test`: real nodes that are killed, and a cluster over a real sshd.

mod kill_rounds;
mod whole_way;
