//! Turns TLS errors into readable messages. For most errors, rustls prints only the variant name.

use std::io;

use rustls::{AlertDescription, CertificateError, Error};

const NOTHING_IN_COMMON: &str = "the two sides have no TLS version or cipher suite in common";

pub fn explain(error: &Error) -> String {
    let text = match error {
        Error::InvalidCertificate(error) => return explain_certificate_error(error),
        Error::AlertReceived(alert) => return explain_alert(*alert),
        Error::InvalidMessage(_) => "the other side does not speak TLS",
        Error::PeerIncompatible(_) => NOTHING_IN_COMMON,
        Error::NoCertificatesPresented => "the other side sent no certificate",
        Error::NoApplicationProtocol => {
            "the other side uses a different application protocol over TLS"
        }
        Error::DecryptError => "a message cannot be decrypted",
        Error::FailedToGetCurrentTime | Error::FailedToGetRandomBytes | Error::General(_) => {
            return error.to_string();
        }
        _ => "the other side violated the TLS protocol",
    };
    text.to_owned()
}

/// Like [`explain`], for an I/O error on a connection that may use TLS.
pub fn explain_io(error: &io::Error) -> String {
    match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(error) => explain(error),
        None if error.kind() == io::ErrorKind::UnexpectedEof => {
            "the other side closed the connection".to_owned()
        }
        None => error.to_string(),
    }
}

/// Returns whether the server presented a CA certificate as its server certificate.
pub fn is_marked_as_ca(error: &CertificateError) -> bool {
    let CertificateError::Other(other) = error else { return false };
    matches!(other.0.downcast_ref(), Some(webpki::Error::CaUsedAsEndEntity))
}

fn explain_certificate_error(error: &CertificateError) -> String {
    use CertificateError as Is;
    let problem = match error {
        _ if is_marked_as_ca(error) => "is marked as a CA (CA:TRUE), so no server may use it",
        Is::NotValidForNameContext { expected, .. } => {
            &format!("is not valid for {}", expected.to_str())
        }
        Is::Expired | Is::ExpiredContext { .. } => "has expired",
        Is::NotValidYet | Is::NotValidYetContext { .. } => "is not valid yet",
        Is::UnknownIssuer => "is not signed by a trusted CA",
        Is::BadSignature => "has an invalid signature, possibly from another CA with the same name",
        Is::BadEncoding => "is malformed",
        Is::InvalidPurpose | Is::InvalidPurposeContext { .. } => {
            "is not a server certificate: its extended key usage does not include serverAuth"
        }
        Is::UnsupportedSignatureAlgorithmContext { .. }
        | Is::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            "is signed with an unsupported algorithm, such as SHA-1"
        }
        Is::Other(other) => match other.0.downcast_ref() {
            Some(webpki::Error::UnsupportedCertVersion) => "is not an X.509 version 3 certificate",
            Some(webpki::Error::EndEntityUsedAsCa) => "is signed by a certificate that is not a CA",
            Some(_) => "has an unsupported extension, or violates a constraint of its CA",
            // This error comes from one of our own certificate verifiers, so its message is already
            // readable.
            None => return other.0.to_string(),
        },
        _ => "is not valid",
    };
    format!("the certificate {problem}")
}

fn explain_alert(alert: AlertDescription) -> String {
    use AlertDescription as Alert;
    let action = match alert {
        Alert::HandshakeFailure | Alert::ProtocolVersion => {
            return format!("{NOTHING_IN_COMMON}, or a client certificate is missing");
        }
        Alert::UnknownCA => "does not trust the certificate's CA",
        Alert::CertificateExpired => "reports that the certificate has expired",
        Alert::CertificateRequired => "requires a client certificate",
        Alert::BadCertificate | Alert::CertificateUnknown | Alert::UnsupportedCertificate => {
            "rejected the certificate"
        }
        _ => &format!("closed the connection with TLS alert {}", u8::from(alert)),
    };
    format!("the other side {action}")
}
