//! Errors in files and handshakes, each with a remedy.

use rustls::{AlertDescription as Alert, CertificateError};
use std::path::Path;
use std::{fmt, io};

/// A certificate, key or host name cannot be used. The message never contains key material.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Error(pub(crate) String);

impl Error {
    pub(crate) fn file(path: &Path, problem: impl fmt::Display) -> Error {
        Error(format!("{}: {problem}", path.display()))
    }
}

/// Describes an error of a TLS connection, with advice for the common causes. Other errors keep
/// their text.
pub fn explain(error: &io::Error) -> String {
    let tls_error = error.get_ref().and_then(|inner| inner.downcast_ref());
    match tls_error.and_then(advice) {
        Some(advice) => format!("{advice} ({error})"),
        None => error.to_string(),
    }
}

fn advice(error: &rustls::Error) -> Option<&'static str> {
    use rustls::Error::{
        AlertReceived, InvalidCertificate, InvalidMessage, NoCertificatesPresented,
        PeerIncompatible,
    };

    Some(match error {
        InvalidCertificate(error) => return certificate_advice(error),
        InvalidMessage(rustls::InvalidMessage::InvalidContentType) => {
            "the peer does not speak TLS; check the port and the scheme of the URL"
        }
        NoCertificatesPresented | AlertReceived(Alert::CertificateRequired) => {
            "the server requires a client certificate"
        }
        AlertReceived(
            Alert::UnknownCA
            | Alert::BadCertificate
            | Alert::CertificateUnknown
            | Alert::DecryptError,
        ) => {
            "the peer rejected our certificate; check the peer's log, its CA file and the names in the certificate"
        }
        AlertReceived(Alert::CertificateExpired) => "our certificate has expired; renew it",
        PeerIncompatible(_) => {
            "the peer must support TLS 1.3, or TLS 1.2 with ECDHE and AES-GCM or ChaCha20"
        }
        _ => return None,
    })
}

fn certificate_advice(error: &CertificateError) -> Option<&'static str> {
    Some(match error {
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "the peer's certificate is not trusted; use a CA file that contains its issuer"
        }
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
            "the certificate is for another host name; connect by that name, or add this one to its subjectAltName"
        }
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
            "the peer's certificate has expired; renew it"
        }
        CertificateError::Revoked => "the peer's certificate is revoked",
        CertificateError::UnknownRevocationStatus => {
            "a revocation list is missing for an issuer in the peer's chain"
        }
        // rustls exposes these two only as opaque errors of its verifier.
        CertificateError::Other(other) => match other.to_string().as_str() {
            "CaUsedAsEndEntity" => {
                "the peer's certificate is not trusted: it is self-signed or a CA; use a server's self-signed \
                 certificate as the CA file, or have a CA issue one with basicConstraints=CA:FALSE"
            }
            "UnsupportedCertVersion" => {
                "the peer's certificate must be X.509 version 3; sign it again with `openssl x509 -req ... -extfile \
                 FILE`, where FILE contains basicConstraints=CA:FALSE for a client or subjectAltName=DNS:HOST for a server"
            }
            _ => return None,
        },
        _ => return None,
    })
}
