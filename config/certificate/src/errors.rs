//! Puts the errors of TLS into plain words. For most of them, rustls prints only the name of a variant.

use std::io;

use rustls::{AlertDescription, CertificateError, Error};

const NOTHING_IN_COMMON: &str = "the two sides have no version or cipher of TLS in common";

pub fn explain(error: &Error) -> String {
    let text = match error {
        Error::InvalidCertificate(error) => return of_certificate(error),
        Error::AlertReceived(alert) => return of_alert(*alert),
        Error::InvalidMessage(_) => "the other side does not speak TLS",
        Error::PeerIncompatible(_) => NOTHING_IN_COMMON,
        Error::NoCertificatesPresented => "the other side has sent no certificate",
        Error::NoApplicationProtocol => "the other side speaks another protocol inside TLS",
        Error::DecryptError => "a message cannot be decrypted",
        Error::FailedToGetCurrentTime | Error::FailedToGetRandomBytes | Error::General(_) => {
            return error.to_string();
        }
        _ => "the other side does not follow the rules of TLS",
    };
    text.to_owned()
}

/// Like [`explain`], for the error of a connection that may have TLS.
pub fn explain_io(error: &io::Error) -> String {
    match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(error) => explain(error),
        None if error.kind() == io::ErrorKind::UnexpectedEof => {
            "the other side has closed the connection".to_owned()
        }
        None => error.to_string(),
    }
}

/// Returns whether a server has presented the certificate of a CA as its own.
pub fn is_marked_as_ca(error: &CertificateError) -> bool {
    let CertificateError::Other(other) = error else { return false };
    matches!(other.0.downcast_ref(), Some(webpki::Error::CaUsedAsEndEntity))
}

fn of_certificate(error: &CertificateError) -> String {
    use CertificateError as Is;
    let fault = match error {
        _ if is_marked_as_ca(error) => "is marked as a CA (CA:TRUE), so no server may use it",
        Is::NotValidForNameContext { expected, .. } => {
            &format!("is not valid for {}", expected.to_str())
        }
        Is::Expired | Is::ExpiredContext { .. } => "has expired",
        Is::NotValidYet | Is::NotValidYetContext { .. } => "is not valid yet",
        Is::UnknownIssuer => "is not signed by a trusted CA",
        Is::BadSignature => "has a wrong signature, perhaps from another CA with the same name",
        Is::BadEncoding => "is damaged",
        Is::InvalidPurpose | Is::InvalidPurposeContext { .. } => {
            "is not for servers: its extended key usage lacks serverAuth"
        }
        Is::UnsupportedSignatureAlgorithmContext { .. }
        | Is::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            "is signed with an unsupported algorithm, such as SHA-1"
        }
        Is::Other(other) => match other.0.downcast_ref() {
            Some(webpki::Error::UnsupportedCertVersion) => "is not of X.509 version 3",
            Some(webpki::Error::EndEntityUsedAsCa) => "is signed by a certificate that is no CA",
            Some(_) => "has an unsupported extension, or breaks a constraint of its CA",
            // A verifier of this project has written the text.
            None => return other.0.to_string(),
        },
        _ => "is not valid",
    };
    format!("the certificate {fault}")
}

fn of_alert(alert: AlertDescription) -> String {
    use AlertDescription as Alert;
    let action = match alert {
        Alert::HandshakeFailure | Alert::ProtocolVersion => {
            return format!("{NOTHING_IN_COMMON}, or a client certificate is missing");
        }
        Alert::UnknownCA => "does not trust the CA of the certificate",
        Alert::CertificateExpired => "says that the certificate has expired",
        Alert::CertificateRequired => "requires a client certificate",
        Alert::BadCertificate | Alert::CertificateUnknown | Alert::UnsupportedCertificate => {
            "refuses the certificate"
        }
        _ => &format!("has ended the connection with TLS alert {}", u8::from(alert)),
    };
    format!("the other side {action}")
}
