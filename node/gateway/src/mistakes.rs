//! Recognises connection errors that only the user can fix, and gives a hint for each.

use std::io;

use gateway_core::Condition;
use rustls::CertificateError::{BadSignature, NotValidForNameContext, UnknownIssuer};
use rustls::Error::{InvalidCertificate, InvalidMessage};

/// A wrong address or option.
#[derive(Clone, Debug)]
pub struct Mistake {
    pub text: String,
    pub hint: &'static str,
}

#[derive(Debug, thiserror::Error)]
#[error("it is the address of this gateway")]
pub(crate) struct OwnAddress;

/// Returns what the user should change, or `None` if the error may go away by itself.
pub(crate) fn hint_for_error(error: &io::Error) -> Option<&'static str> {
    let inner = error.get_ref()?;
    if inner.is::<OwnAddress>() {
        return Some("name the nodes, and give the gateway an address of its own with --listen");
    }
    Some(match inner.downcast_ref()? {
        InvalidCertificate(UnknownIssuer | BadSignature) => {
            "name the certificate of the cluster's CA with --ca FILE; it is `tls.ca` in the inventory"
        }
        InvalidCertificate(NotValidForNameContext { .. }) => {
            "use the node's address from the inventory, or add this name to `tls.names` there"
        }
        InvalidMessage(_) => {
            "name the client port of a node; if the cluster has no TLS, leave out --tls and --ca"
        }
        _ => "name the client port of a node; check its certificate, and the clock of this machine",
    })
}

pub(crate) fn hint_for_condition(condition: &Condition) -> Option<&'static str> {
    match condition {
        Condition::Refuses(_) => Some(
            "name the client port of a node, not its other ports, a Redis server or a gateway; if the \
             cluster has TLS, add --ca FILE or --tls",
        ),
        Condition::OtherCluster { .. } => Some(
            "name only nodes of one cluster, and start a gateway for each cluster; after a restore, a \
             running gateway follows by itself as soon as no old node answers",
        ),
        _ => None,
    }
}
