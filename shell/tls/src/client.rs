//! A client's configuration: which servers it trusts, and its own certificate.

use crate::certificate::Certificate;
use crate::{Error, pem, provider};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{VerifierBuilderError, WebPkiServerVerifier, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::sign::SingleCertAndKey;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme,
};
use std::path::PathBuf;
use std::sync::Arc;

/// The PEM files of a client.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientOptions {
    /// Trusted issuers, or the server's own certificate. Without this, the system's roots are
    /// trusted.
    pub ca_file: Option<PathBuf>,
    /// The client certificate and any intermediate certificates.
    pub cert_file: Option<PathBuf>,
    /// The private key, unless it is in `cert_file`.
    pub key_file: Option<PathBuf>,
    /// What is checked of the server's certificate.
    pub verification: Verification,
    /// Certificate revocation lists. If there are any, each issuer in the server's chain must have
    /// a current one.
    pub crl_files: Vec<PathBuf>,
}

/// The checks of a server's certificate. The weaker ones exist for PostgreSQL's `sslmode`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Verification {
    /// The issuer, the validity period and the host name.
    #[default]
    Full,
    /// All but the host name.
    Issuer,
    /// Nothing, which protects only against passive eavesdropping.
    None,
}

impl ClientOptions {
    /// Reads the files.
    ///
    /// # Errors
    /// A file is unreadable or invalid, the key does not match the certificate, or there is no root
    /// to trust.
    pub fn load(&self) -> Result<Arc<ClientConfig>, Error> {
        let builder = ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .expect("ring supports the default versions")
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(self.verifier()?));

        let config = match (&self.cert_file, self.key_file.as_deref()) {
            (Some(cert_file), key_file) => {
                let identity = pem::identity(cert_file, key_file)?;
                builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity.key)))
            }
            (None, Some(_)) => {
                return Err(Error(
                    "a client key needs a client certificate; give that too".into(),
                ));
            }
            (None, None) => builder.with_no_client_auth(),
        };
        Ok(Arc::new(config))
    }

    fn verifier(&self) -> Result<Verifier, Error> {
        let algorithms = provider().signature_verification_algorithms;
        let checks_name = self.verification == Verification::Full;
        if self.verification == Verification::None {
            return Ok(Verifier {
                webpki: None,
                pinned: Vec::new(),
                checks_name,
                algorithms,
            });
        }

        let roots = match &self.ca_file {
            Some(path) => pem::roots(path)?,
            None => system_roots(),
        };
        let lists = self
            .crl_files
            .iter()
            .map(|path| pem::revocation_lists(path))
            .collect::<Result<Vec<_>, _>>()?;

        let webpki = WebPkiServerVerifier::builder_with_provider(roots.store.into(), provider())
            .with_crls(lists.into_iter().flatten())
            .enforce_revocation_expiration()
            .build()
            .map_err(|error| match error {
                VerifierBuilderError::InvalidCrl(why) => Error(format!(
                    "a revocation list in {:?} cannot be used ({why:?}); it must be version 2 and have a CRL number",
                    self.crl_files
                )),
                _ => Error("this system has no trusted root certificates; give a CA file".into()),
            })?;

        Ok(Verifier {
            webpki: Some(webpki),
            pinned: roots.certificates,
            checks_name,
            algorithms,
        })
    }
}

/// Returns the name to verify for a host name or an IP address, with or without brackets.
///
/// # Errors
/// `host` is neither.
pub fn server_name(host: &str) -> Result<ServerName<'static>, Error> {
    ServerName::try_from(host.trim_matches(['[', ']']).to_owned()).map_err(|_| {
        Error(format!(
            "the host {host:?} must be a DNS name or an IP address"
        ))
    })
}

/// Returns the operating system's roots. None of them counts as pinned.
fn system_roots() -> pem::Roots {
    let mut store = RootCertStore::empty();
    store.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    pem::Roots {
        store,
        certificates: Vec::new(),
    }
}

/// Standard verification, except that a certificate that is itself in the CA file needs no issuer.
///
/// `openssl req -x509` marks its certificates as CAs and gives them only a common name. WebPKI
/// rejects both.
#[derive(Debug)]
struct Verifier {
    /// `None` accepts any certificate.
    webpki: Option<Arc<WebPkiServerVerifier>>,
    checks_name: bool,
    algorithms: WebPkiSupportedAlgorithms,
    /// The certificates in the CA file. A server that presents one of them needs no issuer.
    pinned: Vec<CertificateDer<'static>>,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        cert: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let result = match &self.webpki {
            Some(_) if self.pinned.contains(cert) => verify_pinned(cert, name, now),
            Some(webpki) => webpki
                .verify_server_cert(cert, intermediates, name, ocsp, now)
                .map(drop),
            None => Ok(()),
        };

        match result {
            // Both verifiers check the name last, so a wrong name means that all other checks have
            // passed.
            Err(rustls::Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            )) if !self.checks_name => {}
            result => result?,
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        match version_1_key(cert) {
            // rustls verifies with a raw key only for TLS 1.3. Its signature schemes are also the
            // preferred ones of TLS 1.2.
            Some(key) => {
                verify_tls13_signature_with_raw_key(message, &key, signature, &self.algorithms)
            }
            None => {
                rustls::crypto::verify_tls12_signature(message, cert, signature, &self.algorithms)
            }
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        match version_1_key(cert) {
            Some(key) => {
                verify_tls13_signature_with_raw_key(message, &key, signature, &self.algorithms)
            }
            None => {
                rustls::crypto::verify_tls13_signature(message, cert, signature, &self.algorithms)
            }
        }
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// Returns the key of an X.509 version 1 certificate. WebPKI cannot read those, so only an
/// unverified or pinned one gets as far as the handshake's signature.
fn version_1_key(der: &CertificateDer<'_>) -> Option<SubjectPublicKeyInfoDer<'static>> {
    let certificate = Certificate::parse(der).ok()?;
    if !certificate.is_version_1() {
        return None;
    }

    certificate.public_key().map(Into::into)
}

/// Checks the validity period and the name. As in OpenSSL, the common name counts only without
/// alternative names.
fn verify_pinned(
    der: &CertificateDer<'_>,
    name: &ServerName<'_>,
    now: UnixTime,
) -> Result<(), rustls::Error> {
    let certificate = Certificate::parse(der).map_err(|_| CertificateError::BadEncoding)?;
    if now < certificate.not_before() {
        return Err(CertificateError::NotValidYet.into());
    }
    if now > certificate.not_after() {
        return Err(CertificateError::Expired.into());
    }

    if !certificate.alternative_names().is_empty() {
        return verify_server_name(&der.try_into()?, name);
    }

    let presented = Vec::from_iter(certificate.common_name());
    let is_expected = |common_name: &String| common_name.eq_ignore_ascii_case(&name.to_str());
    if presented.iter().any(is_expected) {
        return Ok(());
    }

    let error = CertificateError::NotValidForNameContext {
        expected: name.to_owned(),
        presented,
    };
    Err(error.into())
}
