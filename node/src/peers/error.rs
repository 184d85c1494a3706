//! Why a connection to a peer could not be established, or why it has ended.

use std::io;
use std::time::Duration;

use crate::wire::{Refusal, RefusalCode, WireError};

#[derive(Debug, thiserror::Error)]
pub(super) enum LinkError {
    #[error("cannot {doing}: {}", certificate::explain_io(source))]
    Io { doing: &'static str, source: io::Error },
    /// The socket of an established connection has failed.
    #[error("{}", certificate::explain_io(.0))]
    Socket(#[from] io::Error),
    #[error("the TLS handshake failed: {0}")]
    Tls(String),
    #[error("the peer speaks another protocol: {0}")]
    Wire(#[from] WireError),
    #[error("the peer sent something unexpected in the handshake: {0}")]
    Unexpected(&'static str),
    #[error("the peer repeated the handshake on an open connection")]
    SecondHello,
    #[error("the peer closed the connection during the handshake")]
    ClosedInHandshake,
    #[error("the peer closed the connection")]
    Closed,
    #[error("the handshake did not finish in time")]
    TimedOut,
    #[error("the peer has sent nothing for {0:?}")]
    Silent(Duration),
    #[error("its packets were lost, and a new connection is quicker than their retransmission")]
    Stalled,
    #[error("an injected fault cuts this node off from the peer")]
    Deaf,
    #[error("the peer refuses this node: {0}")]
    RefusedByPeer(Refusal),
    #[error("this node refuses the peer: {0}")]
    Refused(Refusal),
}

/// Which of the two nodes runs on an older copy of its data directory. The other node refuses it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OlderCopy {
    OfThisNode,
    OfPeer,
}

impl LinkError {
    /// Returns why one of the two nodes refuses the other. This will not change soon, so this node
    /// waits longer before it connects again.
    pub(super) fn refusal(&self) -> Option<&Refusal> {
        match self {
            LinkError::RefusedByPeer(refusal) | LinkError::Refused(refusal) => Some(refusal),
            _ => None,
        }
    }

    /// Whether the disk of a node was refused as a copy or as formatted again.
    pub(super) fn is_refused_copy(&self) -> bool {
        let copies =
            [RefusalCode::OlderCopy, RefusalCode::SecondProcess, RefusalCode::WrongIncarnation];
        self.refusal().is_some_and(|refusal| copies.contains(&refusal.code))
    }

    pub(super) fn older_copy(&self) -> Option<OlderCopy> {
        self.refusal().filter(|refusal| refusal.code == RefusalCode::OlderCopy)?;
        let is_this_node = matches!(self, LinkError::RefusedByPeer(_));
        Some(if is_this_node { OlderCopy::OfThisNode } else { OlderCopy::OfPeer })
    }

    /// Names the kind of error without details such as ports, to recognize a repeated error.
    pub(super) fn kind(&self) -> String {
        match (self, self.refusal()) {
            (_, Some(refusal)) => format!("{:?}", refusal.code),
            (LinkError::Wire(_), _) => "wire".to_owned(),
            (LinkError::Tls(_), _) => "tls".to_owned(),
            (other, _) => other.to_string(),
        }
    }
}

pub(super) fn io_error(doing: &'static str) -> impl FnOnce(io::Error) -> LinkError {
    move |source| LinkError::Io { doing, source }
}
