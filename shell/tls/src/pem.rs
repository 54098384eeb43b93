//! Loads certificates and keys from PEM files, and recognizes the formats that are mistaken for
//! them.

use crate::Error;
use crate::certificate::Certificate;
use rustls::RootCertStore;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer, UnixTime};
use rustls::sign::{CertifiedKey, SigningKey};
use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::sync::Arc;

/// Maximum file size. A bundle of all public roots has about 250 kB.
const MAX_FILE_BYTES: u64 = 4 << 20;
/// Replaces the parser's errors, which can quote a line of a key.
const MALFORMED: &str =
    "the PEM data is damaged; each block must have a BEGIN line, Base64 lines and an END line";
const ENCRYPTED: &str =
    "the private key is encrypted; remove the passphrase with `openssl pkey -in FILE -out key.pem`";

/// What a client or server presents in a handshake.
pub(crate) struct Identity {
    /// The private key with its certificate chain.
    pub(crate) key: CertifiedKey,
    /// The first certificate of the chain, which is the key's own.
    pub(crate) certificate: Certificate,
}

/// The contents of a CA file.
pub(crate) struct Roots {
    /// The certificates as trust anchors.
    pub(crate) store: RootCertStore,
    /// The same certificates as they are in the file.
    pub(crate) certificates: Vec<CertificateDer<'static>>,
}

/// Loads a certificate chain and its key. Without `key_file`, the key must be in the certificate's
/// file.
pub(crate) fn identity(cert_file: &Path, key_file: Option<&Path>) -> Result<Identity, Error> {
    let in_file = certificates(cert_file)?;
    let key_file = key_file.unwrap_or(cert_file);
    let key = private_key(key_file)?;

    // Separate the certificates of this key from those of its issuers.
    let mut own = Vec::new();
    let mut chain = Vec::new();
    for (index, der) in in_file.into_iter().enumerate() {
        let parsed = Certificate::parse(&der).map_err(|error| damaged(cert_file, index, error))?;
        if key
            .public_key()
            .is_some_and(|spki| parsed.has_public_key(&spki))
        {
            own.push((der, parsed));
        } else {
            chain.push(der);
        }
    }

    // A renewal may have been appended to the file. Prefer a certificate that is already valid,
    // then the last to expire.
    let now = UnixTime::now();
    let best = own
        .into_iter()
        .max_by_key(|(_, parsed)| (parsed.not_before() <= now, parsed.not_after()));
    let Some((der, certificate)) = best else {
        let advice = "use the key that the certificate was issued for";
        let problem = format!(
            "the private key does not match the certificate in {}; {advice}",
            cert_file.display()
        );
        return Err(Error::file(key_file, problem));
    };

    // TLS sends the key's own certificate first, but some tools write the root first.
    chain.insert(0, der);
    Ok(Identity {
        key: CertifiedKey::new(chain, key),
        certificate,
    })
}

/// Loads a CA file.
pub(crate) fn roots(path: &Path) -> Result<Roots, Error> {
    let certificates = certificates(path)?;

    let mut store = RootCertStore::empty();
    for (index, certificate) in certificates.iter().enumerate() {
        store
            .add(certificate.clone())
            .map_err(|error| damaged(path, index, error))?;
    }
    Ok(Roots {
        store,
        certificates,
    })
}

pub(crate) fn revocation_lists(
    path: &Path,
) -> Result<Vec<CertificateRevocationListDer<'static>>, Error> {
    let text = read(path)?;
    let lists: Result<Vec<_>, _> =
        CertificateRevocationListDer::pem_slice_iter(text.as_bytes()).collect();

    match lists {
        Ok(lists) if !lists.is_empty() => Ok(lists),
        Ok(_) => Err(Error::file(
            path,
            "no revocation list found; expected a PEM block that starts with BEGIN X509 CRL",
        )),
        Err(_) => Err(Error::file(path, MALFORMED)),
    }
}

fn damaged(path: &Path, index: usize, error: impl std::fmt::Display) -> Error {
    Error::file(
        path,
        format!(
            "certificate {} is damaged ({error}); export it again",
            index + 1
        ),
    )
}

/// Loads all certificates of a file, which must have at least one.
fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, Error> {
    let text = read(path)?;
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text.as_bytes()).collect();

    let problem = match chain {
        Ok(chain) if !chain.is_empty() => return Ok(chain),
        Ok(_) => explain_missing_certificate(&text),
        Err(_) if text.contains("ENCRYPTED") => ENCRYPTED,
        Err(_) => MALFORMED,
    };
    Err(Error::file(path, problem))
}

/// Says what a PEM file holds in place of a certificate.
fn explain_missing_certificate(text: &str) -> &'static str {
    if text.contains("CERTIFICATE REQUEST-") {
        "this is a signing request; use the certificate issued for it"
    } else if text.contains("BEGIN PKCS7") {
        "this is a PKCS#7 bundle; convert it with `openssl pkcs7 -print_certs -in FILE -out cert.pem`"
    } else if text.contains("BEGIN TRUSTED CERTIFICATE") || text.contains("BEGIN X509 CERTIFICATE")
    {
        "this certificate is in an OpenSSL format; convert it with `openssl x509 -in FILE -out cert.pem`"
    } else if text.contains("PRIVATE KEY-") {
        "found a private key but no certificate; are the two files swapped?"
    } else {
        "no certificate found; the file must contain a PEM block that starts with BEGIN CERTIFICATE"
    }
}

/// Loads the first private key of a file.
fn private_key(path: &Path) -> Result<Arc<dyn SigningKey>, Error> {
    let text = read(path)?;
    let problem = match PrivateKeyDer::pem_slice_iter(text.as_bytes()).next() {
        None | Some(Err(_)) if text.contains("ENCRYPTED") => ENCRYPTED,
        Some(Ok(key)) => match crate::provider().key_provider.load_private_key(key) {
            Ok(key) => return Ok(key),
            Err(_) => {
                "the private key must be RSA with 2048 to 4096 bits, ECDSA with P-256 or P-384, or Ed25519; if it is \
                 an EC key from Java or LibreSSL, convert it with `openssl ec -in FILE -param_enc named_curve -out key.pem`"
            }
        },
        Some(Err(_)) => MALFORMED,
        None if text.contains("BEGIN OPENSSH") => {
            "this is an SSH key; use the key that the certificate was issued for"
        }
        None => "no private key found; give the PEM file that contains the certificate's key",
    };
    Err(Error::file(path, problem))
}

/// Returns at most the given number of bytes of a file.
type Reader = fn(&Path, u64) -> std::io::Result<Vec<u8>>;

static READER: std::sync::OnceLock<Reader> = std::sync::OnceLock::new();

/// Makes this process read PEM files through `reader`. Only the first call has an effect.
pub fn set_file_reader(reader: Reader) {
    READER.get_or_init(|| reader);
}

/// Returns at most `max_bytes` of a file.
///
/// # Errors
/// It cannot be read.
pub fn read_start(path: &Path, max_bytes: u64) -> std::io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?.take(max_bytes).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Reads a PEM file as normalized text. Refuses the binary formats that are mistaken for PEM.
fn read(path: &Path) -> Result<String, Error> {
    // The other errors quote the path, which in this case could contain a private key.
    if path.to_string_lossy().contains("-----BEGIN") {
        return Err(Error(
            "expected the path of a PEM file, got PEM data; save the data to a file".into(),
        ));
    }

    let reader = READER.get().copied().unwrap_or(read_start);
    let bytes = reader(path, MAX_FILE_BYTES + 1)
        .map_err(|error| Error::file(path, format!("cannot read the file: {error}")))?;
    if bytes.len() as u64 > MAX_FILE_BYTES {
        return Err(Error::file(
            path,
            format!("a PEM file must be at most {MAX_FILE_BYTES} bytes"),
        ));
    }

    if let Some(problem) = binary_format(&bytes) {
        return Err(Error::file(path, problem));
    }

    // Invalid bytes are harmless between the blocks, where `openssl pkcs12` writes a key's name in
    // Latin-1. Inside a block, the parser refuses them.
    let (text, encoding, _) = encoding_rs::UTF_8.decode(&bytes);
    // The parser would skip a block in another encoding, such as an appended revocation list.
    let text = text.trim_end_matches('\0');
    let has_ascii_block = bytes.windows(10).any(|start| start == b"-----BEGIN");
    if text.contains('\0') || (has_ascii_block && encoding != encoding_rs::UTF_8) {
        return Err(Error::file(
            path,
            "a PEM file must be text in one encoding, without NUL bytes; save the file as UTF-8",
        ));
    }
    Ok(normalize(text))
}

/// Undoes what editors and `cat` do to PEM: indentation, and blocks joined on one line.
fn normalize(text: &str) -> String {
    let text = text.replace("-----BEGIN", "\n-----BEGIN");
    let lines: Vec<_> = text
        .split(['\r', '\n'])
        .map(str::trim)
        .filter(|line| !line.is_empty())
        .collect();
    lines.join("\n")
}

/// Recognizes a binary format by its first bytes, and says how to convert it.
fn binary_format(bytes: &[u8]) -> Option<&'static str> {
    Some(match bytes {
        [0xfe, 0xed, 0xfe, 0xed, ..] | [0xce, 0xce, 0xce, 0xce, ..] => {
            "this is a Java keystore (JKS); convert it to PEM with `keytool -importkeystore -srckeystore FILE \
             -destkeystore store.p12 -deststoretype PKCS12`, then `openssl pkcs12 -in store.p12 -nodes -out store.pem`"
        }
        // An ASN.1 sequence that starts with version 3.
        [0x30, 0x80, 2, 1, 3, ..]
        | [0x30, 0x82, _, _, 2, 1, 3, ..]
        | [0x30, 0x83, _, _, _, 2, 1, 3, ..] => {
            "this is a PKCS#12 file, such as a Java keystore; convert it to PEM with \
             `openssl pkcs12 -in FILE -nodes -out store.pem`"
        }
        [0x30, 0x81 | 0x82, ..] | [0x30, _, 2, 1, ..] => {
            "this is a DER file; convert it to PEM with `openssl x509 -inform DER -in FILE -out cert.pem` or \
             `openssl pkey -inform DER -in FILE -out key.pem`"
        }
        _ => return None,
    })
}
