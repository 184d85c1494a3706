//! Why a request is *held* (queued until it can run). The reason determines the deadline, the error
//! and the metrics label.

use store::resp::Reply;

use crate::exchange::Service;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hold {
    /// This node cannot serve, or its leader is not responding.
    NoLeader,
    /// An earlier request on the connection is still waiting, or must complete first.
    EarlierRequest,
    /// An earlier read on the connection must not see this write.
    EarlierRead,
    /// The request must see earlier writes on its connection, but cannot follow them into a batch.
    EarlierWrite,
    FullBatch,
    /// Other large writes are already in batches. Adding more would further delay small writes,
    /// which have to wait for all of them.
    LargeWrites,
    /// The write is split into parts, and is waiting for the next batch or for another long write.
    LongWrite,
    /// The client must first read its earlier replies.
    UnreadReplies,
    /// The shared client memory limit has been reached.
    ClientMemory,
    /// Blocked clients must get their elements first. In Redis, a push and the pops it unblocks are
    /// atomic.
    OlderPops,
    /// The request is in a dry run on a copy of the store (`clients/postponement.rs`).
    DryRun,
}

impl Hold {
    pub const ALL: [Hold; 11] = [
        Hold::NoLeader,
        Hold::EarlierRequest,
        Hold::EarlierRead,
        Hold::EarlierWrite,
        Hold::FullBatch,
        Hold::LargeWrites,
        Hold::LongWrite,
        Hold::UnreadReplies,
        Hold::ClientMemory,
        Hold::OlderPops,
        Hold::DryRun,
    ];

    pub fn label(self) -> &'static str {
        match self {
            Hold::NoLeader => "no_leader",
            Hold::EarlierRequest => "earlier_request",
            Hold::EarlierRead => "earlier_read",
            Hold::EarlierWrite => "earlier_write",
            Hold::FullBatch => "full_batch",
            Hold::LargeWrites => "large_writes",
            Hold::LongWrite => "long_write",
            Hold::UnreadReplies => "unread_replies",
            Hold::ClientMemory => "client_memory",
            Hold::OlderPops => "older_pops",
            // The label keeps the name it had in release 0.2.
            Hold::DryRun => "trial",
        }
    }

    /// Returns the time at which the request is rejected. `served_us` is when this node was last
    /// able to serve. Returns `None` if the request is waiting for other requests or for its
    /// client, because separate timeouts cover those waits.
    pub(super) fn deadline_us(self, arrived_us: u64, served_us: u64, hold_us: u64) -> Option<u64> {
        match self {
            Hold::NoLeader | Hold::FullBatch | Hold::ClientMemory => Some(arrived_us + hold_us),
            // On a slow link, a write that is split into parts can take arbitrarily long, so the
            // timeout runs only while the node cannot serve.
            Hold::LongWrite => Some(arrived_us.max(served_us) + hold_us),
            Hold::EarlierRequest
            | Hold::EarlierRead
            | Hold::EarlierWrite
            | Hold::LargeWrites
            | Hold::UnreadReplies
            | Hold::OlderPops
            | Hold::DryRun => None,
        }
    }

    /// Returns the error for a request that is rejected while waiting for this reason.
    pub(super) fn rejection(self, service: Service) -> Reply {
        const OVERLOADED: &str = "TRYAGAIN The cluster is overloaded, the command was not executed";
        let reason = match service.not_ready_reason() {
            Some(reason) => reason,
            None if self == Hold::NoLeader && !service.leads() => {
                "The leader does not answer this node"
            }
            None => return Reply::error(OVERLOADED),
        };
        Reply::error(format!(
            "CLUSTERDOWN {reason}, the command was not executed: use another node"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_hold_reason_has_a_metric_series() {
        assert_eq!(Hold::ALL.map(Hold::label), monitoring::metrics::HOLD_REASONS);
    }
}
