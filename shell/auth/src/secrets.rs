//! Reading, generating and hashing secrets.

use argon2::{Argon2, PasswordHasher, PasswordVerifier};
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use packhorse_access::{Error, ErrorKind, PasswordHash};
use packhorse_sasl::PART_LIMIT_BYTES;
use packhorse_sasl::scram::{self, Verifier};
use sha2::{Digest, Sha256, Sha512};
use std::io::{self, Read};

/// How every bearer token begins, so that one can be recognized where it does not belong.
pub const TOKEN_PREFIX: &str = "pht_";
/// The most memory that a stored hash may demand. New hashes use 19 MiB.
const MAX_MEMORY_KIB: u32 = 256 << 10;

/// The length of the salt in a hash that was imported from RabbitMQ.
const IMPORTED_SALT_BYTES: usize = 4;
const SHA256_BYTES: usize = 32;
const SHA512_BYTES: usize = 64;

pub(crate) fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).expect("the operating system provides random bytes");
    bytes
}

/// Generates the id of a new user.
pub fn new_user_id() -> u32 {
    u32::from_le_bytes(random())
}

/// Generates a bearer token.
pub fn new_token() -> String {
    format!("{TOKEN_PREFIX}{}", URL_SAFE_NO_PAD.encode(random::<32>()))
}

/// Reads a password from a file or pipe, without a byte order mark and final line endings.
pub fn read_password(source: impl Read) -> io::Result<String> {
    let mut bytes = Vec::new();
    source
        .take(2 * packhorse_sasl::TOKEN_LIMIT_BYTES as u64)
        .read_to_end(&mut bytes)?;

    let (text, encoding, is_malformed) = encoding_rs::UTF_8.decode(&bytes);
    if is_malformed {
        return Err(io::Error::other(format!(
            "the password must be {}, got invalid bytes",
            encoding.name()
        )));
    }
    Ok(text.trim_end_matches(['\r', '\n']).into())
}

/// Validates and hashes a new password, which takes tens of milliseconds.
pub fn hash_password(password: &str) -> Result<PasswordHash, Error> {
    hash_password_with_salt(password, random())
}

/// As [`hash_password`], but brokers that later form a cluster can tell with
/// [`PasswordHash::has_same_password`] that each was given the same password for `user`.
///
/// The check value is in the Argon2 salt, which no client sees. It comes from Argon2 too, so it is
/// no cheaper to test a guess against than the hash.
pub fn hash_comparable_password(user: &str, password: &str) -> Result<PasswordHash, Error> {
    let mut check = [0; 32];
    let fixed_salt = scram::hmac(b"packhorse check value", user.as_bytes());
    Argon2::default()
        .hash_password_into(
            scram::normalize(password).as_bytes(),
            &fixed_salt,
            &mut check,
        )
        .map_err(|error| ErrorKind::Storage.error(format!("cannot hash the password: {error}")))?;

    let mut salt = random::<32>();
    let argon2_salt = &mut salt[16..];
    argon2_salt[..3].copy_from_slice(&PasswordHash::CHECKED_SALT);
    argon2_salt[3..6].copy_from_slice(&check[..3]);
    hash_password_with_salt(password, salt)
}

/// As [`hash_password`], for nodes that must arrive at the same hash independently.
pub fn hash_password_with_salt(password: &str, salt: [u8; 32]) -> Result<PasswordHash, Error> {
    let normalized = scram::normalize(password);
    let invalid = |rule: &str| Err(ErrorKind::Invalid.error(format!("the password must {rule}")));
    if normalized.is_empty() {
        return invalid("not be empty");
    }
    if password.len() > PART_LIMIT_BYTES {
        return invalid(&format!("have at most {PART_LIMIT_BYTES} bytes"));
    }
    if password.contains(['\0', '\r', '\n']) {
        return invalid("be a single line without NUL characters");
    }

    // Each stored form gets one half of the salt.
    let scram_salt = std::array::from_fn(|at| salt[at]);
    let argon2_salt = &salt[16..];
    let argon2id = Argon2::default()
        .hash_password_with_salt(normalized.as_bytes(), argon2_salt)
        .map_err(|error| ErrorKind::Storage.error(format!("cannot hash the password: {error}")))?;

    Ok(PasswordHash {
        argon2id: argon2id.to_string(),
        scram: Verifier::new(password, scram_salt),
    })
}

/// Returns whether `text` is an Argon2id hash in PHC format that needs at most 256 MiB.
pub fn is_argon2id(text: &str) -> bool {
    let Ok(hash) = argon2::PasswordHash::new(text) else {
        return false;
    };

    let is_bounded =
        argon2::Params::try_from(&hash).is_ok_and(|params| params.m_cost() <= MAX_MEMORY_KIB);
    hash.algorithm == argon2::ARGON2ID_IDENT && hash.hash.is_some() && is_bounded
}

/// Decodes an imported hash: a salt, followed by the SHA-256 or SHA-512 of that salt and the
/// password.
fn decode_imported(text: &str) -> Option<Vec<u8>> {
    let encoded = text.strip_prefix(PasswordHash::IMPORTED)?;
    let bytes = STANDARD.decode(encoded).ok()?;

    match bytes.len().checked_sub(IMPORTED_SALT_BYTES)? {
        SHA256_BYTES | SHA512_BYTES => Some(bytes),
        _ => None,
    }
}

/// Returns the stored form of a hash that begins with [`PasswordHash::IMPORTED`], if that is valid.
pub fn import_hash(text: &str) -> Option<PasswordHash> {
    decode_imported(text)?;

    // SCRAM needs the password itself to derive a verifier.
    Some(PasswordHash {
        argon2id: text.into(),
        scram: Verifier::decoy(&random::<32>(), ""),
    })
}

/// Returns whether `text` is a valid imported hash of `password`.
fn matches_imported(password: &str, text: &str) -> bool {
    let Some(stored) = decode_imported(text) else {
        return false;
    };

    let (salt, expected) = stored.split_at(IMPORTED_SALT_BYTES);
    let salted = [salt, password.as_bytes()].concat();
    let actual = if expected.len() == SHA256_BYTES {
        Sha256::digest(salted).to_vec()
    } else {
        Sha512::digest(salted).to_vec()
    };

    // Hashing both digests again gives them the fixed size that the constant-time comparison takes.
    !password.is_empty()
        && scram::keys_equal(
            &Sha256::digest(actual).into(),
            &Sha256::digest(expected).into(),
        )
}

/// Checks a password against both stored forms, or against an imported hash.
pub fn verify_password(password: &str, hash: &PasswordHash) -> bool {
    // The cheaper form comes first, so a guess never costs Argon2's memory.
    if hash.scram.matches(password) && matches_argon2id(password, &hash.argon2id) {
        return true;
    }

    matches_imported(password, &hash.argon2id)
}

/// Returns whether `text` is a valid Argon2 hash of `password`.
fn matches_argon2id(password: &str, text: &str) -> bool {
    let Ok(hash) = argon2::PasswordHash::new(text) else {
        return false;
    };

    let password = scram::normalize(password);
    Argon2::default()
        .verify_password(password.as_bytes(), &hash)
        .is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_must_match_both_stored_forms() {
        let hash = hash_password("caf\u{e9}").unwrap();
        assert!(
            is_argon2id(&hash.argon2id)
                && !is_argon2id(&hash.argon2id.replace("m=19456", "m=1945600"))
        );
        assert!(verify_password("cafe\u{301}", &hash));
        assert!(!verify_password("other", &hash));
        assert!(!verify_password(
            "other",
            &PasswordHash {
                scram: Verifier::new("other", [0; 16]),
                ..hash
            }
        ));
    }

    #[test]
    fn comparable_hashes_differ_and_still_show_an_equal_password() {
        let [first, same, other] = ["secret", "secret", "other"]
            .map(|password| hash_comparable_password("admin", password).unwrap());
        assert!(first != same && verify_password("secret", &first));
        assert!(first.has_same_password(&same));
        assert!(!first.has_same_password(&other));

        let [first, other] =
            ["secret", "other"].map(|password| hash_password_with_salt(password, [7; 32]).unwrap());
        assert!(!first.has_same_password(&other));
    }

    #[test]
    fn imported_hashes_match_only_their_password() {
        for text in [
            "c2FsdL7ekDhtRQzqi3e4IviIcGXk5avxMsL53M/Mf71Mul41",
            "c2FsdJkBhH/4x2vV+0c7e9Lk9N3REDMqUqiI/WnesnZhOIXd84LlzxIQ7Q3s24AQrjmUMxqeBjnDyn6eixEN1Ql4znY=",
        ] {
            let hash = import_hash(&format!("$rabbitmq${text}")).unwrap();
            assert_eq!(
                ["secret", "other", "", text].map(|password| verify_password(password, &hash)),
                [true, false, false, false]
            );
        }
        assert!(import_hash("$rabbitmq$c2FsdA==").is_none());
    }

    #[test]
    fn only_what_editors_add_is_stripped_from_a_password() {
        for text in [" p w ", " p w \n", "\u{feff} p w \r\n\r\n"] {
            assert_eq!(read_password(text.as_bytes()).unwrap(), " p w ");
        }
        assert_eq!(read_password(&b"\xff\xfe\xfc\0\r\0\n\0"[..]).unwrap(), "ü");
        for malformed in [&b"p\xfc"[..], &b"\xff\xfep\0w"[..]] {
            let error = read_password(malformed).unwrap_err().to_string();
            assert!(error.contains("invalid bytes"), "{error}");
        }
        for invalid in ["", "two\nlines", &read_password(io::repeat(b'x')).unwrap()] {
            assert_eq!(hash_password(invalid).unwrap_err().kind, ErrorKind::Invalid);
        }
    }
}
