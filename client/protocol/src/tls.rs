//! TLS 1.3 with raw Ed25519 public keys (RFC 7250), for clients and nodes. There are no certificates, so no host name
//! is compared and no clock is read.
//!
//! The connecting side knows the one key that it accepts. It asks for that key in its first message: ALPN selects the
//! node's own key or a key of the cluster, and the server name is the key's fingerprint, because a node also holds the
//! keys from before a rotation. The accepting side takes any key whose signature is valid, and decides afterwards
//! what its holder may do. Sessions are never resumed, and there is no early data.

use std::io;
use std::sync::{Arc, LazyLock};

use cairn_store::access::PublicKey;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{AlwaysResolvesClientRawPublicKeys, Resumption};
use rustls::crypto::{CryptoProvider, ring, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ClientHello, NoServerSessionStorage, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::version::TLS13;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, Error, ServerConfig, SignatureScheme,
};
use tokio::io::{AsyncRead, AsyncWrite};
pub use tokio_rustls::TlsStream;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::key::Secret;

/// The first byte of a TLS connection. The plain protocol starts with another one.
pub const FIRST_BYTE: u8 = 0x16;

/// Asks the node for a key of its cluster.
const ALPN_CLUSTER: &[u8] = b"cairn-client";
/// Asks the node for its own key.
const ALPN_MEMBER: &[u8] = b"cairn-member";

/// The bytes in front of an Ed25519 seed in PKCS #8 (RFC 8410).
const PKCS8_PREFIX: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";
/// The bytes in front of an Ed25519 public key in a `SubjectPublicKeyInfo` (RFC 8410).
const SPKI_PREFIX: &[u8] = b"\x30\x2a\x30\x05\x06\x03\x2b\x65\x70\x03\x21\x00";

/// Maximum size of the records that wait to be sent, in bytes. One system call sends them all.
const SEND_BUFFER_BYTES: usize = 256 << 10;

static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| {
    let cipher_suites =
        vec![ring::cipher_suite::TLS13_AES_128_GCM_SHA256, ring::cipher_suite::TLS13_CHACHA20_POLY1305_SHA256];
    Arc::new(CryptoProvider { cipher_suites, kx_groups: vec![ring::kx_group::X25519], ..ring_provider() })
});

#[allow(deprecated, reason = "`ring` lacks post-quantum algorithms, as docs/trust.md says")]
fn ring_provider() -> CryptoProvider {
    ring::default_provider()
}

/// Lets this process's HTTPS clients use the same library of ciphers, unless they already have one.
pub fn install_for_https() {
    let _ = ring_provider().install_default();
}

/// A secret that is ready to sign handshakes, and its public key. Cheap to clone.
#[derive(Clone, Debug)]
pub struct KeyPair {
    public: PublicKey,
    signer: Arc<CertifiedKey>,
}

impl KeyPair {
    /// Computes the key pair of a secret.
    #[expect(clippy::expect_used, reason = "any 32 bytes are an Ed25519 seed")]
    pub fn of(secret: &Secret) -> Self {
        let der = PrivatePkcs8KeyDer::from([PKCS8_PREFIX, &secret.0].concat());
        let signer = ring::sign::any_eddsa_type(&der).expect("the seed is valid");
        let encoded = signer.public_key().expect("an Ed25519 key has a public key").to_vec();
        let public = decode(&encoded).expect("the public key is an Ed25519 key");
        Self { public, signer: Arc::new(CertifiedKey::new(vec![encoded.into()], signer)) }
    }

    /// Returns the public key.
    pub fn public(&self) -> PublicKey {
        self.public
    }
}

fn decode(encoded: &[u8]) -> Option<PublicKey> {
    encoded.strip_prefix(SPKI_PREFIX)?.try_into().ok().map(PublicKey)
}

/// The key that a node must prove to hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pin {
    /// A key that all members of a cluster hold.
    Cluster(PublicKey),
    /// The key of one member.
    Member(PublicKey),
}

/// Performs the handshake of the connecting side.
///
/// # Errors
/// The connection broke, or the handshake failed. See [`is_other_key`].
pub async fn connect<S: AsyncRead + AsyncWrite + Unpin>(
    stream: S,
    own: &KeyPair,
    pin: Pin,
) -> io::Result<TlsStream<S>> {
    let (alpn, key) = match pin {
        Pin::Cluster(key) => (ALPN_CLUSTER, key),
        Pin::Member(key) => (ALPN_MEMBER, key),
    };
    let mut config = ClientConfig::builder_with_provider(PROVIDER.clone())
        .with_protocol_versions(&[&TLS13])
        .map_err(io::Error::other)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(OneKey(key)))
        .with_client_cert_resolver(Arc::new(AlwaysResolvesClientRawPublicKeys::new(own.signer.clone())));
    config.alpn_protocols = vec![alpn.to_vec()];
    config.resumption = Resumption::disabled();
    let name = ServerName::try_from(server_name(key)).map_err(io::Error::other)?;
    let connector = TlsConnector::from(Arc::new(config));
    let connected = connector.connect_with(name, stream, |tls| tls.set_buffer_limit(Some(SEND_BUFFER_BYTES)));
    connected.await.map(TlsStream::from)
}

/// Whether [`connect`] failed because the node did not prove to hold the pinned key.
pub fn is_other_key(error: &io::Error) -> bool {
    matches!(error.get_ref().and_then(|inner| inner.downcast_ref()), Some(Error::InvalidCertificate(_)))
}

/// Whether a handshake failed because the node has not received any key of its cluster.
pub fn has_no_key(error: &io::Error) -> bool {
    let refusal = Error::AlertReceived(rustls::AlertDescription::AccessDenied);
    error.get_ref().and_then(|inner| inner.downcast_ref()) == Some(&refusal)
}

/// Whether the connecting side asked for a member's own key, as only members do.
pub fn is_between_members<S>(stream: &TlsStream<S>) -> bool {
    stream.get_ref().1.alpn_protocol() == Some(ALPN_MEMBER)
}

fn server_name(key: PublicKey) -> String {
    format!("{}.cairn", key.fingerprint())
}

/// The accepting side of handshakes. Cheap to clone.
#[derive(Clone)]
pub struct Acceptor(TlsAcceptor);

impl Acceptor {
    /// Creates the acceptor of a node with its own key and the keys of its cluster, newest last.
    ///
    /// # Errors
    /// The TLS library does not support TLS 1.3.
    pub fn new(member: KeyPair, cluster: Vec<KeyPair>) -> io::Result<Self> {
        let mut config = ServerConfig::builder_with_provider(PROVIDER.clone())
            .with_protocol_versions(&[&TLS13])
            .map_err(io::Error::other)?
            .with_client_cert_verifier(Arc::new(AnyKey))
            .with_cert_resolver(Arc::new(NodeKeys { member, cluster }));
        config.alpn_protocols = vec![ALPN_CLUSTER.to_vec(), ALPN_MEMBER.to_vec()];
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(Self(Arc::new(config).into()))
    }

    /// Performs the handshake on a stream from which [`FIRST_BYTE`] has already been read. Also returns the key whose
    /// secret the peer has proved to hold, if it presented one.
    ///
    /// # Errors
    /// The connection broke, or the handshake failed.
    pub async fn accept<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        stream: S,
    ) -> io::Result<(TlsStream<S>, Option<PublicKey>)> {
        let accepted = self.0.accept_with(stream, |tls| {
            tls.set_buffer_limit(Some(SEND_BUFFER_BYTES));
            // An empty buffer always takes one byte.
            let _ = tls.read_tls(&mut [FIRST_BYTE].as_slice());
        });
        let stream = accepted.await?;
        let key = stream.get_ref().1.peer_certificates().and_then(|keys| decode(keys.first()?));
        Ok((stream.into(), key))
    }
}

/// Selects the key that the connecting side has asked for.
#[derive(Debug)]
struct NodeKeys {
    member: KeyPair,
    cluster: Vec<KeyPair>,
}

impl ResolvesServerCert for NodeKeys {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        if hello.alpn()?.eq([ALPN_MEMBER]) {
            return Some(self.member.signer.clone());
        }
        let named = self.cluster.iter().find(|pair| hello.server_name() == Some(&server_name(pair.public)));
        // A client of another cluster gets the newest key, so that it can report the mismatch.
        named.or(self.cluster.last()).map(|pair| pair.signer.clone())
    }

    fn only_raw_public_keys(&self) -> bool {
        true
    }
}

fn verify_signature(
    message: &[u8],
    key: &CertificateDer<'_>,
    signature: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    let key = SubjectPublicKeyInfoDer::from(key.as_ref());
    verify_tls13_signature_with_raw_key(message, &key, signature, &PROVIDER.signature_verification_algorithms)
}

/// Implements the methods that the verifiers of both sides share.
macro_rules! verify_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            _: &[u8],
            _: &CertificateDer<'_>,
            _: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            Err(Error::General("TLS 1.2 is not supported".into()))
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            key: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_signature(message, key, signature)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            vec![SignatureScheme::ED25519]
        }

        fn requires_raw_public_keys(&self) -> bool {
            true
        }
    };
}

/// Accepts only a node that presents this key.
#[derive(Debug)]
struct OneKey(PublicKey);

impl ServerCertVerifier for OneKey {
    fn verify_server_cert(
        &self,
        key: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if decode(key) == Some(self.0) {
            Ok(ServerCertVerified::assertion())
        } else {
            Err(CertificateError::UnknownIssuer.into())
        }
    }

    verify_signatures!();
}

/// Accepts any Ed25519 key, or none. The node refuses an unknown key after the handshake, where it can say why.
#[derive(Debug)]
struct AnyKey;

impl ClientCertVerifier for AnyKey {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        key: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        decode(key).map(|_| ClientCertVerified::assertion()).ok_or_else(|| CertificateError::BadEncoding.into())
    }

    verify_signatures!();
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt;

    use super::*;

    fn pair(number: u8) -> KeyPair {
        KeyPair::of(&Secret([number; 32]))
    }

    /// Returns a pair that presents the public key of `victim`, but signs with another secret.
    fn forged(victim: &KeyPair) -> KeyPair {
        let signer = CertifiedKey::new(victim.signer.cert.clone(), pair(66).signer.key.clone());
        KeyPair { public: victim.public, signer: Arc::new(signer) }
    }

    /// Returns the results of the connecting side and of the accepting side.
    async fn handshake(node: &Acceptor, own: &KeyPair, pin: Pin) -> (io::Result<()>, io::Result<Option<PublicKey>>) {
        let (here, mut there) = tokio::io::duplex(4096);
        let accepted = async {
            assert_eq!(there.read_u8().await.unwrap(), FIRST_BYTE);
            node.accept(there).await
        };
        let (connected, accepted) = tokio::join!(connect(here, own, pin), accepted);
        (connected.map(drop), accepted.map(|(_, key)| key))
    }

    #[test]
    fn public_key_matches_the_first_test_vector_of_rfc_8032() {
        let seed =
            blake3::Hash::from_hex("9d61b19deffd5a60ba844af492ec2cc44449c5697b326919703bac031cae7f60").unwrap();
        let public = KeyPair::of(&Secret(*seed.as_bytes())).public().to_string();
        assert_eq!(public, "d75a980182b10ab7d54bfed3c964073a0ee172f3daa62325af021a68f707511a");
    }

    #[tokio::test]
    async fn node_presents_the_requested_key_and_learns_that_of_the_client() {
        let node = Acceptor::new(pair(1), vec![pair(2), pair(3)]).unwrap();
        for pin in [Pin::Member(pair(1).public), Pin::Cluster(pair(2).public), Pin::Cluster(pair(3).public)] {
            let (connected, accepted) = handshake(&node, &pair(9), pin).await;
            connected.unwrap();
            assert_eq!(accepted.unwrap(), Some(pair(9).public));
        }
    }

    #[tokio::test]
    async fn node_with_another_key_is_rejected() {
        let node = Acceptor::new(pair(1), vec![pair(2)]).unwrap();
        for pin in [Pin::Cluster(pair(4).public), Pin::Member(pair(2).public), Pin::Cluster(pair(1).public)] {
            assert!(is_other_key(&handshake(&node, &pair(9), pin).await.0.unwrap_err()), "{pin:?}");
        }
    }

    #[tokio::test]
    async fn public_key_without_its_secret_is_rejected_on_both_sides() {
        let pin = Pin::Cluster(pair(2).public);
        let node = Acceptor::new(pair(1), vec![pair(2)]).unwrap();
        assert!(handshake(&node, &forged(&pair(9)), pin).await.1.is_err());
        let impostor = Acceptor::new(pair(1), vec![forged(&pair(2))]).unwrap();
        assert!(is_other_key(&handshake(&impostor, &pair(9), pin).await.0.unwrap_err()));
    }
}
