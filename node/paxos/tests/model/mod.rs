//! A model checker for the real replica: it explores every ordering of events in a small cluster.
//!
//! A replica only reacts to calls, so its next state and its messages depend only on its current
//! state and on the call. This keeps the search small:
//! - *Node states are stored once* (`local`). A cluster state is a list of indices. The real code
//!   runs once for each call on each node state, and the result is memoized.
//! - *Messages stay in the network* (`network`). Each message may arrive at any time, several
//!   times, or never. That covers loss, delay, reordering and duplication. A message that can no
//!   longer have an effect is removed.
//! - *Visited states are stored as 128-bit hashes* (`search`). With 10⁸ states, the probability of
//!   any collision is below 10⁻²².
//!
//! The search is breadth-first, so it reports a violation with a shortest schedule. `bounds`
//! defines the bounds of each model.
//!
//! # What the search ignores
//!
//! Two cluster states are equivalent if every later event has the same effect in both. The search
//! therefore ignores state that can no longer have an effect (`Replica::hash_state`,
//! `Replica::hash_leases`, `World::drop_dead_messages`):
//! - *Absolute time.* No rule depends on the value of a clock, only on time differences. All times
//!   are taken relative to the node's own clock. Once a deadline has passed, it does not matter how
//!   long ago.
//! - *Absolute heartbeat numbers.* Heartbeats are numbered backward from the newest one, up to the
//!   oldest that may still arrive. A leader may send any number of heartbeats that one acceptor
//!   does not receive, so its last grant from that acceptor keeps aging, and each age would be a
//!   new state. The search stops counting when the grant is too old to create a lease. It still
//!   records that the leader holds the grant, to detect a mutant that reuses it.
//! - *The time of the last lease.* It only decides when a leader without a lease steps down. In the
//!   models, a leader never steps down for this reason, because a leader whose messages are all
//!   lost has the same effect.
//! - *The leader that an acceptor follows.* It only decides whether the acceptor gives a grant. An
//!   acceptor follows the sender of a heartbeat if it has neither promised nor heard of a higher
//!   ballot.
//! - *The lower bound for the next ballot*, once the last ballot has started. From then on, a grant
//!   to the last ballot cannot delay any other node.
//! - *The acceptors of an entry* beyond the quorum. They matter only for a leadership transfer.
//! - *Dead messages*: every receiver would reject them, or they would change nothing.
//!
//! The test `reduced_search_finds_the_same_states_as_full_search` compares this search with one
//! that ignores nothing: all messages stay, and all clocks keep their values. Both must find the
//! same externally visible states. The full search needs bounds on heartbeats and time.
//!
//! # Results
//!
//! `cargo xtask model` prints one row of the following table for each model (two cores, debug profile). No
//! model found a violation.
//!
//! | model | states | transitions | depth | s | |
//! |---|---|---|---|---|---|
//! | paxos: hints | 204 688 | 1 499 216 | 22 | 1 | exhausted |
//! | paxos: a power failure | 803 482 | 6 272 878 | 26 | 4 | exhausted |
//! | paxos: hints and a power failure | 22 182 711 | 241 636 497 | 29 | 271 | exhausted |
//! | paxos: three ballots | 8 176 998 | 61 473 368 | 29 | 40 | exhausted |
//! | paxos: quorum reads | 73 361 | 451 374 | 20 | 1 | exhausted |
//! | paxos: a gateway's read | 61 065 | 332 055 | 23 | 1 | exhausted |
//! | paxos: a gateway's read, a power failure | 2 081 256 | 16 387 124 | 29 | 20 | exhausted |
//! | membership: {1,2,3} to {1,2} | 839 272 | 5 167 656 | 32 | 3 | exhausted |
//! | membership: {1,2,3} to {1,2}, a power failure | 3 551 335 | 31 287 573 | 33 | 30 | exhausted |
//! | membership: {1,2} to {1,3,4} | 12 919 649 | 124 810 512 | 39 | 76 | exhausted |
//! | membership: {1,2,3} to {1,4,5} | 381 219 | 3 622 751 | 35 | – | exhausted |
//! | membership: {1,2,3} to {1,4,5}, two old voters propose | 25 877 771 | 291 135 053 | 36 | – | exhausted |
//! | membership: {1,2,3} to {1,2,4} to {1,4} | 13 132 | 102 910 | 35 | 1 | exhausted |
//! | membership: {1,2,3} to {1,2}, a gateway's read | 4 338 228 | 28 525 703 | 35 | 32 | exhausted |
//! | membership: {1,2,3} to {1,4,5}, a gateway's read | 953 505 | 8 705 543 | 38 | 9 | exhausted |
//! | leases | 72 330 | 503 248 | 25 | 1 | exhausted |
//! | leases: two steps | 205 239 | 1 483 484 | 27 | 4 | exhausted |
//! | leases: a power failure | 1 306 076 | 11 520 661 | 28 | 41 | exhausted |
//! | leases: a leadership transfer | 1 045 373 | 8 189 280 | 28 | 35 | exhausted |
//! | leases: a late Release | 10 500 000 | 102 737 980 | 23 | – | bounded |
//! | leases: a leadership transfer and a power failure | 7 301 223 | 68 596 503 | 30 | – | exhausted |
//! | leases: drift at the bound | 119 384 | 857 195 | 27 | 4 | exhausted |
//! | leases: drift at the bound, two steps | 309 617 | 2 281 612 | 29 | 11 | exhausted |
//! | leases: late grants | 684 358 | 7 706 389 | 34 | 21 | exhausted |
//! | leases: a read with a delayed lease check | 1 540 675 | 13 522 651 | 34 | – | exhausted |
//! | leases: {1,2} to {1,3,4} | 852 423 | 7 446 421 | 42 | – | exhausted |
//! | leases: {1,2,3} to {1,2} | 527 347 | 4 280 209 | 34 | 6 | exhausted |
//!
//! A dash in the `s` column means that the time was not measured, because other processes were
//! running. The search of the model with a late Release stops at a limit, which it reaches in about
//! twelve minutes. All other searches are complete. The search needs up to about 5 GB of memory.

#![allow(unreachable_pub, reason = "this module is part of a test target, not a library")]

pub mod bounds;
#[cfg(debug_assertions)]
pub mod broken;
mod fingerprint;
mod local;
mod network;
pub mod search;
mod world;
