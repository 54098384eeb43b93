//! The fields of a certificate that rustls does not expose.

use rustls::pki_types::UnixTime;
use x509_cert::certificate::{CertificateInner, Raw};
use x509_cert::der::{self, Decode, Encode};
use x509_cert::ext::pkix::SubjectAltName;
use x509_cert::ext::pkix::name::GeneralName;

/// A parsed certificate. Parsing verifies nothing.
pub(crate) struct Certificate(CertificateInner<Raw>);

impl Certificate {
    pub(crate) fn parse(der: &[u8]) -> der::Result<Certificate> {
        CertificateInner::from_der(der).map(Certificate)
    }

    pub(crate) fn not_before(&self) -> UnixTime {
        UnixTime::since_unix_epoch(
            self.0
                .tbs_certificate()
                .validity()
                .not_before
                .to_unix_duration(),
        )
    }

    pub(crate) fn not_after(&self) -> UnixTime {
        UnixTime::since_unix_epoch(
            self.0
                .tbs_certificate()
                .validity()
                .not_after
                .to_unix_duration(),
        )
    }

    pub(crate) fn is_version_1(&self) -> bool {
        self.0.tbs_certificate().version() == x509_cert::Version::V1
    }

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

    /// Returns the most specific common name, which is the last: directories issue `CN=Users` followed by `CN=alice`.
    pub(crate) fn common_name(&self) -> Option<String> {
        let subject = self.0.tbs_certificate().subject();
        let name = subject
            .iter()
            .filter(|part| part.oid == der::oid::db::rfc4519::COMMON_NAME)
            .last()?;
        let name =
            x509_cert::ext::pkix::name::DirectoryString::from_der(&name.value.to_der().ok()?)
                .ok()?;
        Some(name.value().into_owned())
    }

    pub(crate) fn alternative_names(&self) -> Vec<GeneralName> {
        let extension = self.0.tbs_certificate().get_extension::<SubjectAltName>();
        extension
            .ok()
            .flatten()
            .map(|(_, names)| names.0)
            .unwrap_or_default()
    }
}

/// Returns the name in the peer's verified certificate: its common name, or else its first DNS or email name.
pub fn peer_identity(connection: &rustls::CommonState) -> Option<String> {
    let certificate = Certificate::parse(connection.peer_certificates()?.first()?).ok()?;
    certificate.common_name().or_else(|| {
        certificate
            .alternative_names()
            .iter()
            .find_map(|name| match name {
                GeneralName::DnsName(name) | GeneralName::Rfc822Name(name) => {
                    Some(name.to_string())
                }
                _ => None,
            })
    })
}
