//! The fields of a certificate that rustls does not expose.

use rustls::pki_types::UnixTime;
use x509_cert::certificate::{CertificateInner, Raw};
use x509_cert::der::{self, Decode, Encode};
use x509_cert::ext::pkix::SubjectAltName;
use x509_cert::ext::pkix::name::{DirectoryString, GeneralName};

/// A parsed certificate. Parsing verifies nothing.
pub(crate) struct Certificate(CertificateInner<Raw>);

impl Certificate {
    pub(crate) fn parse(der: &[u8]) -> der::Result<Certificate> {
        CertificateInner::from_der(der).map(Certificate)
    }

    pub(crate) fn not_before(&self) -> UnixTime {
        let validity = self.0.tbs_certificate().validity();
        UnixTime::since_unix_epoch(validity.not_before.to_unix_duration())
    }

    pub(crate) fn not_after(&self) -> UnixTime {
        let validity = self.0.tbs_certificate().validity();
        UnixTime::since_unix_epoch(validity.not_after.to_unix_duration())
    }

    pub(crate) fn is_version_1(&self) -> bool {
        self.0.tbs_certificate().version() == x509_cert::Version::V1
    }

    /// Returns the `SubjectPublicKeyInfo` in DER.
    pub(crate) fn public_key(&self) -> Option<Vec<u8>> {
        self.0
            .tbs_certificate()
            .subject_public_key_info()
            .to_der()
            .ok()
    }

    pub(crate) fn has_public_key(&self, spki: &[u8]) -> bool {
        self.public_key().is_some_and(|own| own == spki)
    }

    /// Returns the most specific common name, which is the last: directories issue `CN=Users`
    /// followed by `CN=alice`.
    pub(crate) fn common_name(&self) -> Option<String> {
        let subject = self.0.tbs_certificate().subject();
        let attribute = subject
            .iter()
            .filter(|attribute| attribute.oid == der::oid::db::rfc4519::COMMON_NAME)
            .last()?;

        // The value may be any of several ASN.1 string types.
        let encoded = attribute.value.to_der().ok()?;
        let name = DirectoryString::from_der(&encoded).ok()?;
        Some(name.value().into_owned())
    }

    pub(crate) fn alternative_names(&self) -> Vec<GeneralName> {
        match self.0.tbs_certificate().get_extension::<SubjectAltName>() {
            Ok(Some((_is_critical, SubjectAltName(names)))) => names,
            Ok(None) | Err(_) => Vec::new(),
        }
    }
}

/// Returns the name in the peer's verified certificate: its common name, or else its first DNS or
/// email name.
pub fn peer_identity(connection: &rustls::CommonState) -> Option<String> {
    let der = connection.peer_certificates()?.first()?;
    let certificate = Certificate::parse(der).ok()?;
    if let Some(name) = certificate.common_name() {
        return Some(name);
    }

    certificate
        .alternative_names()
        .iter()
        .find_map(|name| match name {
            GeneralName::DnsName(name) | GeneralName::Rfc822Name(name) => Some(name.to_string()),
            _ => None,
        })
}
