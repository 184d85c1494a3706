//! Recognizes connection errors that are caused by misconfiguration, and provides a hint for each.

use std::io;

use gateway_core::Condition;
use monitoring::health::Obstacle;
use rustls::CertificateError::{
    BadSignature, ExpiredContext, NotValidForNameContext, NotValidYetContext, UnknownIssuer,
};
use rustls::Error::{InvalidCertificate, InvalidMessage};

/// A wrong address or option, with a hint on how to fix it.
#[derive(Clone, Debug)]
pub struct Misconfiguration {
    pub text: String,
    pub hint: &'static str,
}

#[derive(Debug, thiserror::Error)]
#[error("it is the address of this gateway")]
pub(crate) struct OwnAddress;

/// A node sends this rejection in plaintext, even in reply to a TLS handshake.
#[derive(Debug, thiserror::Error)]
#[error("it is at its client limit")]
pub(crate) struct NodeFull;

impl NodeFull {
    pub(crate) fn is_in(error_reply: &[u8]) -> bool {
        error_reply.starts_with(b"ERR max number of clients")
    }
}

pub(crate) fn obstacle_for_error(error: &io::Error) -> Obstacle {
    let Some(inner) = error.get_ref() else {
        let is_full = error.raw_os_error() == Some(libc::EMFILE);
        return if is_full { Obstacle::GatewayFull } else { Obstacle::NoConnection };
    };
    match inner.downcast_ref() {
        Some(InvalidCertificate(UnknownIssuer | BadSignature)) => Obstacle::UntrustedCertificate,
        Some(InvalidCertificate(NotValidForNameContext { .. })) => Obstacle::CertificateName,
        Some(InvalidCertificate(ExpiredContext { .. } | NotValidYetContext { .. })) => {
            Obstacle::CertificateDates
        }
        Some(InvalidMessage(_)) => Obstacle::NoTls,
        Some(_) => Obstacle::Other,
        None if inner.is::<NodeFull>() => Obstacle::NodesFull,
        None => Obstacle::NoConnection,
    }
}

/// Returns what the user should change, or `None` if the error may be transient.
pub(crate) fn hint_for_error(error: &io::Error) -> Option<&'static str> {
    let inner = error.get_ref()?;
    if inner.is::<OwnAddress>() {
        return Some(
            "pass the addresses of the nodes, and give the gateway its own address with --listen",
        );
    }
    Some(match inner.downcast_ref()? {
        InvalidCertificate(UnknownIssuer | BadSignature) => {
            "pass the cluster's CA certificate with --ca FILE; it is NAME.ca.pem next to the \
             inventory, or `tls.ca` in it"
        }
        InvalidCertificate(NotValidForNameContext { .. }) => {
            "use the node's address from the inventory, or add this name to `tls.names` there"
        }
        InvalidMessage(_) => {
            "use the client port of a node; if the cluster does not use TLS, omit --tls and --ca"
        }
        _ => "use the client port of a node; check the node's certificate and this machine's clock",
    })
}

pub(crate) fn hint_for_condition(condition: &Condition) -> Option<&'static str> {
    match condition {
        Condition::Rejects(why) if NodeFull::is_in(why.as_bytes()) => None,
        Condition::Rejects(_) => Some(
            "use a node's client port (not its other ports, and not a Redis server or another \
             gateway); if the cluster uses TLS, add --ca FILE or --tls. FILE is NAME.ca.pem next to the \
             inventory, or `tls.ca` in it",
        ),
        Condition::OtherCluster { .. } => Some(
            "pass only nodes of one cluster, and run a separate gateway for each cluster; after a \
             restore, a running gateway switches over automatically once no old node responds",
        ),
        _ => None,
    }
}
