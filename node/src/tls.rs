//! Node keys, and TLS 1.3 between nodes using raw public keys (RFC 7250).
//!
//! Nodes do not use certificates. Each node has an Ed25519 key, and the replicated configuration
//! lists the members' public keys. A TLS handshake succeeds only with a current member's key.
//! Afterward, each peer also states which *member* it is: see `peers/handshake.rs`.

use std::collections::BTreeSet;
use std::fmt;
use std::io;
use std::sync::{Arc, RwLock};

use anyhow::{Context, Result};
use ring::rand::SystemRandom;
use ring::signature::Ed25519KeyPair;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{AlwaysResolvesClientRawPublicKeys, Resumption};
use rustls::crypto::{CryptoProvider, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{
    CertificateDer, PrivatePkcs8KeyDer, ServerName, SubjectPublicKeyInfoDer, UnixTime,
};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{AlwaysResolvesServerRawPublicKeys, NoServerSessionStorage};
use rustls::sign::{CertifiedKey, SigningKey};
use rustls::{
    CertificateError, ClientConfig, CommonState, DigitallySignedStruct, DistinguishedName, Error,
    OtherError, PeerIncompatible, ServerConfig, SignatureScheme,
};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

/// The protocol name that both sides send in a TLS handshake (ALPN).
pub const ALPN: &[u8] = b"paxos-peer/1";

/// Prefix of a DER-encoded public key (SubjectPublicKeyInfo, RFC 8410). The 32 key bytes follow.
const SPKI_HEAD: [u8; 12] = [0x30, 0x2a, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x03, 0x21, 0];

const NO_RANDOMNESS: &str = "cannot get random bytes from the operating system";

pub type PublicKey = [u8; 32];

pub struct NodeKey {
    pub pkcs8: Vec<u8>,
    signing: Arc<dyn SigningKey>,
    public: PublicKey,
}

impl NodeKey {
    pub fn generate() -> Result<NodeKey> {
        let pkcs8 =
            Ed25519KeyPair::generate_pkcs8(&SystemRandom::new()).ok().context(NO_RANDOMNESS)?;
        NodeKey::from_pkcs8(pkcs8.as_ref().to_vec())
    }

    pub fn from_pkcs8(pkcs8: Vec<u8>) -> Result<NodeKey> {
        let der = PrivatePkcs8KeyDer::from(pkcs8.as_slice());
        let not_a_key = "this node's private key is not an Ed25519 key in PKCS#8 format";
        let signing = rustls::crypto::ring::sign::any_eddsa_type(&der).context(not_a_key)?;
        let public = signing.public_key().and_then(|spki| raw_key(&spki)).context(not_a_key)?;
        Ok(NodeKey { pkcs8, signing, public })
    }

    pub fn public(&self) -> PublicKey {
        self.public
    }

    pub fn random_u64() -> Result<u64> {
        let random = ring::rand::generate(&SystemRandom::new()).ok().context(NO_RANDOMNESS)?;
        Ok(u64::from_le_bytes(random.expose()))
    }
}

impl fmt::Debug for NodeKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "NodeKey(public {})", hex::encode(self.public))
    }
}

/// TLS configuration for peer connections. In both directions, this node presents its own key and
/// requires a member's key.
pub struct PeerTls {
    client: TlsConnector,
    server: TlsAcceptor,
    verifier: Arc<MemberVerifier>,
}

impl PeerTls {
    /// Creates the TLS configuration. No peer key is accepted until [`PeerTls::replace_members`] is
    /// called.
    pub fn new(key: &NodeKey) -> Result<PeerTls> {
        let mut provider = rustls::crypto::ring::default_provider();
        // Offer only one key exchange group, because an attacker would choose the most expensive
        // one to waste CPU time.
        provider.kx_groups = vec![rustls::crypto::ring::kx_group::X25519];
        let provider = Arc::new(provider);
        let spki = CertificateDer::from([&SPKI_HEAD[..], &key.public].concat());
        let own = Arc::new(CertifiedKey::new(vec![spki], key.signing.clone()));
        let verifier =
            Arc::new(MemberVerifier { members: RwLock::default(), provider: provider.clone() });

        let resolver = Arc::new(AlwaysResolvesClientRawPublicKeys::new(own.clone()));
        let mut client = ClientConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(verifier.clone())
            .with_client_cert_resolver(resolver);
        client.alpn_protocols = vec![ALPN.to_vec()];
        // A resumed session would skip key verification, which would let a removed member connect.
        client.resumption = Resumption::disabled();
        client.enable_sni = false;

        let mut server = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .with_client_cert_verifier(verifier.clone())
            .with_cert_resolver(Arc::new(AlwaysResolvesServerRawPublicKeys::new(own)));
        server.alpn_protocols = vec![ALPN.to_vec()];
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;
        Ok(PeerTls { client: Arc::new(client).into(), server: Arc::new(server).into(), verifier })
    }

    pub fn replace_members(&self, keys: BTreeSet<PublicKey>) {
        *self.verifier.members.write().expect("lock is not poisoned") = keys;
    }

    /// Performs the TLS handshake on a connection. `is_outgoing` is true if this node opened it.
    pub async fn secure<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        socket: S,
        is_outgoing: bool,
    ) -> io::Result<TlsStream<S>> {
        // The TLS library requires a server name. Any name works, because keys identify the peers.
        let name = ServerName::try_from("paxos-peer").expect("`paxos-peer` is a valid DNS name");
        Ok(match is_outgoing {
            true => self.client.connect(name, socket).await?.into(),
            false => self.server.accept(socket).await?.into(),
        })
    }
}

/// Returns the public key that the peer authenticated with in the TLS handshake.
pub fn peer_key(session: &CommonState) -> Option<PublicKey> {
    raw_key(session.peer_certificates()?.first()?)
}

fn raw_key(spki: &[u8]) -> Option<PublicKey> {
    spki.strip_prefix(&SPKI_HEAD)?.try_into().ok()
}

/// Accepts a peer only if it holds a current member's key.
#[derive(Debug)]
struct MemberVerifier {
    members: RwLock<BTreeSet<PublicKey>>,
    provider: Arc<CryptoProvider>,
}

impl MemberVerifier {
    fn check(&self, spki: &[u8]) -> Result<(), Error> {
        let members = self.members.read().expect("lock is not poisoned");
        let rejected = match raw_key(spki) {
            None => "the peer's key is not a raw Ed25519 key".to_owned(),
            Some(key) if members.contains(&key) => return Ok(()),
            Some(key) => format!("key {} does not belong to any current member", hex::encode(key)),
        };
        let rejected: Box<dyn std::error::Error + Send + Sync> = rejected.into();
        Err(Error::InvalidCertificate(CertificateError::Other(OtherError(rejected.into()))))
    }
}

/// The methods that rustls requires of both server and client verifiers.
macro_rules! verify_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            _message: &[u8],
            _cert: &CertificateDer<'_>,
            _dss: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            Err(Error::PeerIncompatible(PeerIncompatible::Tls12NotOffered))
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            cert: &CertificateDer<'_>,
            dss: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            let spki = SubjectPublicKeyInfoDer::from(cert.as_ref());
            let algorithms = &self.provider.signature_verification_algorithms;
            verify_tls13_signature_with_raw_key(message, &spki, dss, algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            vec![SignatureScheme::ED25519]
        }

        fn requires_raw_public_keys(&self) -> bool {
            true
        }
    };
}

impl ServerCertVerifier for MemberVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.check(end_entity)?;
        Ok(ServerCertVerified::assertion())
    }

    verify_signatures!();
}

impl ClientCertVerifier for MemberVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.check(end_entity)?;
        Ok(ClientCertVerified::assertion())
    }

    verify_signatures!();
}
