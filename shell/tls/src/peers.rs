//! Protects the connections between the members of a replica set, and between the nodes of a cluster.
//!
//! They use TLS 1.3 without certificates. The listener signs with a key of its own making, which nobody
//! checks. Instead both ends prove the shared secret over the session's [`binding`], so an intermediary
//! cannot pass the proofs on.

use crate::provider;
use ring::pbkdf2;
use ring::signature::Ed25519KeyPair;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::ring::sign::any_eddsa_type;
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName, UnixTime};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, DigitallySignedStruct, Error, ServerConfig, SignatureScheme};
use std::num::NonZeroU32;
use std::sync::Arc;

const VERSIONS: &[&rustls::SupportedProtocolVersion] = &[&rustls::version::TLS13];

/// The cost of [`derive_key`] outside of tests.
pub const KEY_ITERATIONS: NonZeroU32 = NonZeroU32::new(100_000).unwrap();

/// Derives the key for the proofs from the secret.
///
/// A stranger who answers at a peer's address gets a proof, and can test guesses against it. So this
/// is slow.
pub fn derive_key(secret: &[u8], salt: &[u8], iterations: NonZeroU32) -> [u8; 32] {
    let mut key = [0; 32];
    pbkdf2::derive(
        pbkdf2::PBKDF2_HMAC_SHA256,
        iterations,
        salt,
        secret,
        &mut key,
    );
    key
}

/// Returns the configuration for the end that listens, with a new signing key.
pub fn acceptor() -> Result<Arc<ServerConfig>, Error> {
    let document = Ed25519KeyPair::generate_pkcs8(&ring::rand::SystemRandom::new())
        .map_err(|_| Error::FailedToGetRandomBytes)?;
    let key = any_eddsa_type(&PrivatePkcs8KeyDer::from(document.as_ref()))?;
    let public_key = key.public_key().map(|key| key.to_vec()).unwrap_or_default();
    let certified = CertifiedKey::new(vec![CertificateDer::from(public_key)], key);

    let mut config = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(VERSIONS)?
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(certified)));
    config.send_tls13_tickets = 0;
    Ok(Arc::new(config))
}

/// Returns the configuration for the end that dials.
pub fn connector() -> Result<Arc<ClientConfig>, Error> {
    let mut config = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(VERSIONS)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AnyKey))
        .with_no_client_auth();
    config.resumption = rustls::client::Resumption::disabled();
    Ok(Arc::new(config))
}

/// Returns a value that only the two ends of this session know.
pub fn binding<D>(session: &rustls::ConnectionCommon<D>) -> Result<[u8; 32], Error> {
    session.export_keying_material([0; 32], b"EXPORTER-Channel-Binding", None)
}

#[derive(Debug)]
struct AnyKey;

impl ServerCertVerifier for AnyKey {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(Error::General("peers use TLS 1.3".into()))
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }
}
