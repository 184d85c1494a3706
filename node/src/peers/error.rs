//! Errors that prevent or terminate a peer connection.

use std::io;
use std::time::Duration;

use crate::wire::{Rejection, RejectionCode, WireError};

#[derive(Debug, thiserror::Error)]
pub(super) enum ConnectionError {
    #[error("cannot {doing}: {}", certificate::explain_io(source))]
    Io { doing: &'static str, source: io::Error },
    /// A socket error on an established connection.
    #[error("{}", certificate::explain_io(.0))]
    Socket(#[from] io::Error),
    #[error("the TLS handshake failed: {0}")]
    Tls(String),
    #[error("the peer speaks a different protocol: {0}")]
    Wire(#[from] WireError),
    #[error("the peer sent something unexpected in the handshake: {0}")]
    Unexpected(&'static str),
    #[error("the peer repeated the handshake on an open connection")]
    SecondHello,
    #[error("the peer closed the connection during the handshake")]
    ClosedInHandshake,
    #[error("the peer closed the connection")]
    Closed,
    #[error("the handshake timed out")]
    TimedOut,
    #[error("the peer has sent nothing for {0:?}")]
    Silent(Duration),
    #[error("packets were lost, and reconnecting is faster than waiting for retransmission")]
    Stalled,
    #[error("an injected fault partitions this node from the peer")]
    Partitioned,
    #[error("the peer rejected this node: {0}")]
    RejectedByPeer(Rejection),
    #[error("this node rejected the peer: {0}")]
    Rejected(Rejection),
}

/// Which of the two nodes has a stale data directory, and is therefore rejected by the other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StaleDisk {
    ThisNode,
    Peer,
}

impl ConnectionError {
    /// Returns the rejection, if either node rejected the other. Rejections tend to persist, so
    /// this node waits longer before reconnecting.
    pub(super) fn rejection(&self) -> Option<&Rejection> {
        match self {
            ConnectionError::RejectedByPeer(rejection) | ConnectionError::Rejected(rejection) => {
                Some(rejection)
            }
            _ => None,
        }
    }

    /// Whether a node's disk was rejected as a copy or as reformatted.
    pub(super) fn is_disk_rejection(&self) -> bool {
        let disk_codes = [
            RejectionCode::StaleDisk,
            RejectionCode::SecondProcess,
            RejectionCode::WrongIncarnation,
        ];
        self.rejection().is_some_and(|rejection| disk_codes.contains(&rejection.code))
    }

    pub(super) fn stale_disk(&self) -> Option<StaleDisk> {
        self.rejection().filter(|rejection| rejection.code == RejectionCode::StaleDisk)?;
        let is_this_node = matches!(self, ConnectionError::RejectedByPeer(_));
        Some(if is_this_node { StaleDisk::ThisNode } else { StaleDisk::Peer })
    }

    /// Returns the kind of error without details such as ports, so that repeated errors can be
    /// recognized.
    pub(super) fn kind(&self) -> String {
        match (self, self.rejection()) {
            (_, Some(rejection)) => format!("{:?}", rejection.code),
            (ConnectionError::Wire(_), _) => "wire".to_owned(),
            (ConnectionError::Tls(_), _) => "tls".to_owned(),
            (other, _) => other.to_string(),
        }
    }
}

pub(super) fn io_error(doing: &'static str) -> impl FnOnce(io::Error) -> ConnectionError {
    move |source| ConnectionError::Io { doing, source }
}
