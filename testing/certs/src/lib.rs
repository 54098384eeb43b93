//! Generates certificates and keys for tests, as PEM files. Every function panics if it cannot write them.
//!
//! An [`Authority`] signs server and client certificates, and [`Issued`] names the files of one.
//! Start reading at [`Authority::new`].

use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256,
};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};

/// A certificate authority. Several can share a directory.
pub struct Authority {
    /// The CA file.
    pub cert: PathBuf,
    issuer: Issuer<'static, KeyPair>,
}

/// The files of one certificate.
#[derive(Clone, Debug)]
pub struct Issued {
    /// The certificate.
    pub cert: PathBuf,
    /// Its P-256 key, in PKCS#8 format.
    pub key: PathBuf,
}

impl Authority {
    /// Creates an authority that writes to the existing directory `dir`.
    pub fn new(dir: impl AsRef<Path>) -> Authority {
        let name = unique("ca");
        let key = new_key();
        let mut params = params(&name, &[], 2099);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        let cert = dir.as_ref().join(name).with_extension("pem");
        std::fs::write(&cert, params.self_signed(&key).unwrap().pem()).unwrap();
        Authority {
            cert,
            issuer: Issuer::new(params, key),
        }
    }

    /// Issues a certificate for these host names and IP addresses. The first is also the common name.
    pub fn server(&self, hosts: &[&str]) -> Issued {
        self.server_until(hosts, 2099)
    }

    /// Like [`Authority::server`], expiring at the start of `year`.
    pub fn server_until(&self, hosts: &[&str], year: i32) -> Issued {
        self.issue(params(hosts[0], hosts, year))
    }

    /// Like [`Authority::server`], valid from the start of `year`.
    pub fn server_from(&self, hosts: &[&str], year: i32) -> Issued {
        let mut params = params(hosts[0], hosts, year + 1);
        params.not_before = rcgen::date_time_ymd(year, 1, 1);
        self.issue(params)
    }

    /// Issues a client certificate whose common name is `user`.
    pub fn client(&self, user: &str) -> Issued {
        let mut params = params(user, &[], 2099);
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        self.issue(params)
    }

    fn issue(&self, mut params: CertificateParams) -> Issued {
        params.use_authority_key_identifier_extension = true;
        let stem = self.cert.with_file_name(unique("cert"));
        let key = new_key();
        let files = Issued {
            cert: stem.with_extension("pem"),
            key: stem.with_extension("key"),
        };
        std::fs::write(
            &files.cert,
            params.signed_by(&key, &self.issuer).unwrap().pem(),
        )
        .unwrap();
        std::fs::write(&files.key, key.serialize_pem()).unwrap();
        files
    }
}

fn new_key() -> KeyPair {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap()
}

fn params(common_name: &str, hosts: &[&str], expiry_year: i32) -> CertificateParams {
    let mut params =
        CertificateParams::new(hosts.iter().map(ToString::to_string).collect::<Vec<_>>()).unwrap();
    params
        .distinguished_name
        .push(DnType::CommonName, common_name);
    params.not_after = rcgen::date_time_ymd(expiry_year, 1, 1);
    params
}

fn unique(prefix: &str) -> String {
    static NEXT: AtomicU32 = AtomicU32::new(1);
    format!("{prefix}-{}", NEXT.fetch_add(1, Ordering::Relaxed))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_and_host_names_get_their_own_kinds_of_alternative_name() {
        let names = params("broker", &["localhost", "127.0.0.1"], 2099).subject_alt_names;
        assert!(
            matches!(
                names[..],
                [rcgen::SanType::DnsName(_), rcgen::SanType::IpAddress(_)]
            ),
            "{names:?}"
        );
    }
}
