//! Why a gateway that is still connected to the cluster would not serve a new client.

use serde::{Deserialize, Serialize};

/// The numbers are part of the gateway protocol. There is no free text, because a node does not
/// authenticate the gateway that reports an obstacle.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[repr(u8)]
pub enum Obstacle {
    NoConnection = 1,
    UntrustedCertificate = 2,
    CertificateName = 3,
    CertificateDates = 4,
    NoTls = 5,
    NodesFull = 6,
    GatewayFull = 7,
    #[serde(other)]
    Other = 0,
}

impl Obstacle {
    pub fn from_code(code: u8) -> Obstacle {
        match code {
            1 => Obstacle::NoConnection,
            2 => Obstacle::UntrustedCertificate,
            3 => Obstacle::CertificateName,
            4 => Obstacle::CertificateDates,
            5 => Obstacle::NoTls,
            6 => Obstacle::NodesFull,
            7 => Obstacle::GatewayFull,
            _ => Obstacle::Other,
        }
    }

    /// Returns a clause whose subject is the gateway.
    pub fn cause(self) -> &'static str {
        match self {
            Obstacle::NoConnection => "it cannot open a connection to a serving node",
            Obstacle::UntrustedCertificate => "it does not trust the CA of the nodes' certificates",
            Obstacle::CertificateName => {
                "it uses addresses that are not in the nodes' certificates"
            }
            Obstacle::CertificateDates => {
                "it finds the nodes' certificates expired, or not valid yet"
            }
            Obstacle::NoTls => "it uses TLS, but the nodes do not",
            Obstacle::NodesFull => "it finds the nodes at their client limit",
            Obstacle::GatewayFull => {
                "it has as many clients as its limits on open files and memory allow"
            }
            Obstacle::Other => "its new connections to the nodes fail",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_and_names_of_other_releases_are_understood() {
        for code in 0..=7 {
            assert_eq!(Obstacle::from_code(code) as u8, code);
        }
        assert_eq!(Obstacle::from_code(200), Obstacle::Other);
        assert_eq!(serde_json::from_str::<Obstacle>("\"newer\"").unwrap(), Obstacle::Other);
    }
}
