//! SCRAM-SHA-256 (RFC 5802, RFC 7677) without channel binding. The caller supplies all randomness.
//!
//! 1. The client names its user and sends a nonce: [`ClientFirst`].
//! 2. The server extends the nonce, and sends the salt and iteration count of the user's
//!    [`Verifier`].
//! 3. The client proves that it knows the password. [`Server::finish`] checks the proof.
//! 4. The server signs the exchange, which proves that it has the verifier.

use crate::{ClientError, Malformed, PART_LIMIT_BYTES};
use alloc::borrow::Cow;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use core::fmt;
use hmac::{Hmac, KeyInit, Mac};
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

/// The smallest iteration count that RFC 7677 recommends. The client refuses less.
pub const MIN_ITERATIONS: u32 = 4096;
/// The longest first message of a client, which the server keeps until the login ends.
const FIRST_LIMIT_BYTES: usize = 2 * PART_LIMIT_BYTES;

/// The GS2 header that our client sends: no channel binding and no authorization identity.
const CLIENT_HEADER: &str = "n,,";

/// A SHA-256 output.
pub type Key = [u8; 32];

/// Computes HMAC-SHA-256.
pub fn hmac(key: &[u8], message: &[u8]) -> Key {
    let mac = Hmac::<Sha256>::new_from_slice(key).expect("HMAC takes a key of any length");
    mac.chain_update(message).finalize().into_bytes().into()
}

/// Compares two keys in constant time.
pub fn keys_equal(a: &Key, b: &Key) -> bool {
    a.ct_eq(b).into()
}

/// Applies SASLprep (RFC 4013). A text that it prohibits, such as one with an emoji, is used
/// unchanged.
pub fn normalize(text: &str) -> Cow<'_, str> {
    stringprep::saslprep(text).unwrap_or(Cow::Borrowed(text))
}

fn xor(a: Key, b: Key) -> Key {
    core::array::from_fn(|at| a[at] ^ b[at])
}

fn decode_key(text: &str) -> Option<Key> {
    STANDARD.decode(text).ok()?.try_into().ok()
}

/// `ClientKey` and `ServerKey` of RFC 5802.
struct DerivedKeys {
    client_key: Key,
    server_key: Key,
}

fn derive_keys(password: &str, salt: &[u8], iterations: u32) -> DerivedKeys {
    let password = normalize(password);
    let salted_password =
        pbkdf2::pbkdf2_hmac_array::<Sha256, 32>(password.as_bytes(), salt, iterations);

    DerivedKeys {
        client_key: hmac(&salted_password, b"Client Key"),
        server_key: hmac(&salted_password, b"Server Key"),
    }
}

/// `StoredKey` of RFC 5802: the hash of the client key, which is all that a server keeps of that
/// key.
fn stored_key_of(client_key: Key) -> Key {
    Sha256::digest(client_key).into()
}

/// What a server stores instead of a password.
#[derive(Clone, PartialEq, Eq)]
pub struct Verifier {
    iterations: u32,
    salt: Vec<u8>,
    stored_key: Key,
    server_key: Key,
}

impl Verifier {
    /// Derives the verifier of a password, which takes milliseconds. `salt` must be random.
    pub fn new(password: &str, salt: [u8; 16]) -> Verifier {
        let keys = derive_keys(password, &salt, MIN_ITERATIONS);
        Verifier {
            iterations: MIN_ITERATIONS,
            salt: salt.into(),
            stored_key: stored_key_of(keys.client_key),
            server_key: keys.server_key,
        }
    }

    /// Returns a verifier that no password matches. Like a real one, it shows the same salt at each
    /// attempt.
    pub fn decoy(secret: &[u8], user: &str) -> Verifier {
        let salt = hmac(secret, user.as_bytes())[..16].into();
        Verifier {
            iterations: MIN_ITERATIONS,
            salt,
            stored_key: [0; 32],
            server_key: [0; 32],
        }
    }

    /// Checks a password that was sent in clear, which takes milliseconds.
    pub fn matches(&self, password: &str) -> bool {
        let keys = derive_keys(password, &self.salt, self.iterations);
        keys_equal(&stored_key_of(keys.client_key), &self.stored_key)
    }

    /// Returns the text form of RFC 5803.
    pub fn encode(&self) -> String {
        let salt = STANDARD.encode(&self.salt);
        let stored = STANDARD.encode(self.stored_key);
        let server = STANDARD.encode(self.server_key);
        format!("SCRAM-SHA-256${}:{salt}${stored}:{server}", self.iterations)
    }

    /// Parses the text form of RFC 5803.
    pub fn decode(text: &str) -> Option<Verifier> {
        let (parameters, keys) = text.strip_prefix("SCRAM-SHA-256$")?.split_once('$')?;
        let (iterations, salt) = parameters.split_once(':')?;
        let (stored, server) = keys.split_once(':')?;

        let iterations = iterations.parse().ok()?;
        if iterations < MIN_ITERATIONS {
            return None;
        }

        Some(Verifier {
            iterations,
            salt: STANDARD.decode(salt).ok()?,
            stored_key: decode_key(stored)?,
            server_key: decode_key(server)?,
        })
    }
}

impl fmt::Debug for Verifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Verifier").finish_non_exhaustive()
    }
}

/// The first message of a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientFirst {
    user: String,
    /// The GS2 header, which the final message must repeat.
    header: String,
    /// The message without its header.
    bare: String,
    /// The client's nonce. The challenge appends the server's.
    nonce: String,
}

impl ClientFirst {
    pub(crate) fn parse(message: &[u8]) -> Result<ClientFirst, Malformed> {
        if message.len() > FIRST_LIMIT_BYTES {
            return Err(Malformed::TooLong {
                bytes: message.len(),
            });
        }

        let invalid = Malformed::Scram("the first message must have the form n,,n=USER,r=NONCE");
        let message = str::from_utf8(message).map_err(|_| invalid)?;
        let (binding, rest) = message.split_once(',').ok_or(invalid)?;
        if !matches!(binding, "n" | "y") {
            return Err(Malformed::Scram("channel binding is not supported"));
        }

        let (authorization, bare) = rest.split_once(',').ok_or(invalid)?;
        let [user, nonce] = attributes(bare, ["n=", "r="]).ok_or(invalid)?;
        if !authorization.is_empty() && authorization.strip_prefix("a=") != Some(user) {
            return Err(Malformed::ActingForAnother);
        }

        let mut escapes = user.split('=').skip(1);
        if !escapes.all(|escape| escape.starts_with("2C") || escape.starts_with("3D")) {
            return Err(Malformed::Scram(
                "an equals sign in a user name must be sent as =3D",
            ));
        }

        Ok(ClientFirst {
            user: user.replace("=2C", ",").replace("=3D", "="),
            header: format!("{binding},{authorization},"),
            bare: bare.into(),
            nonce: nonce.into(),
        })
    }

    /// Returns the name that the client claims.
    pub fn user(&self) -> &str {
        &self.user
    }

    /// Returns the server's state and its challenge. `nonce` must be unpredictable and never
    /// repeat.
    pub fn challenge(self, verifier: Verifier, nonce: &[u8]) -> (Server, Vec<u8>) {
        self.challenge_with(verifier, &STANDARD.encode(nonce))
    }

    fn challenge_with(mut self, verifier: Verifier, nonce: &str) -> (Server, Vec<u8>) {
        self.nonce.push_str(nonce);
        let server = Server {
            first: self,
            verifier,
        };
        let challenge = server.challenge().into();
        (server, challenge)
    }
}

/// Returns the values of the leading attributes, which must have these prefixes and not be empty.
/// Extensions may follow.
fn attributes<'a, const N: usize>(message: &'a str, prefixes: [&str; N]) -> Option<[&'a str; N]> {
    let mut parts = message.split(',');
    let mut values = [""; N];
    for (value, prefix) in values.iter_mut().zip(prefixes) {
        *value = parts.next()?.strip_prefix(prefix)?;
        if value.is_empty() {
            return None;
        }
    }
    Some(values)
}

/// A server that waits for the client's proof.
#[derive(Debug)]
pub struct Server {
    first: ClientFirst,
    verifier: Verifier,
}

impl Server {
    fn challenge(&self) -> String {
        format!(
            "r={},s={},i={}",
            self.first.nonce,
            STANDARD.encode(&self.verifier.salt),
            self.verifier.iterations
        )
    }

    /// Checks the client's final message. Returns the data for the outcome if the proof is right.
    pub fn finish(self, message: &[u8]) -> Option<Vec<u8>> {
        let (without_proof, proof) = str::from_utf8(message).ok()?.rsplit_once(",p=")?;
        let [binding, nonce] = attributes(without_proof, ["c=", "r="])?;
        if binding != STANDARD.encode(&self.first.header) || nonce != self.first.nonce {
            return None;
        }

        // The proof is the client key XOR the client's signature, so a second XOR recovers the key.
        let transcript = format!("{},{},{without_proof}", self.first.bare, self.challenge());
        let proof = decode_key(proof)?;
        let client_signature = hmac(&self.verifier.stored_key, transcript.as_bytes());
        let client_key = xor(proof, client_signature);
        if !keys_equal(&stored_key_of(client_key), &self.verifier.stored_key) {
            return None;
        }

        let server_signature = hmac(&self.verifier.server_key, transcript.as_bytes());
        Some(format!("v={}", STANDARD.encode(server_signature)).into())
    }
}

/// The server's first message.
struct Challenge<'a> {
    /// The whole message, which the proof signs.
    text: &'a str,
    /// The client's nonce, followed by the server's.
    nonce: &'a str,
    salt: Vec<u8>,
    iterations: u32,
}

impl<'a> Challenge<'a> {
    /// Returns `None` if the message is malformed, or its nonce does not extend `client_nonce`.
    fn parse(message: &'a [u8], client_nonce: &str) -> Option<Challenge<'a>> {
        let text = str::from_utf8(message).ok()?;
        let [nonce, salt, iterations] = attributes(text, ["r=", "s=", "i="])?;

        let server_nonce = nonce.strip_prefix(client_nonce)?;
        if server_nonce.is_empty() {
            return None;
        }

        Some(Challenge {
            text,
            nonce,
            salt: STANDARD.decode(salt).ok()?,
            iterations: iterations.parse().ok()?,
        })
    }
}

/// A client that waits for the server's challenge.
pub(crate) struct Prover {
    /// The first message without its GS2 header.
    bare: String,
    nonce: String,
    password: String,
}

impl Prover {
    /// Returns the client's state and its first message.
    pub(crate) fn new(user: &str, password: &str, nonce: &[u8]) -> (Prover, Vec<u8>) {
        let nonce = STANDARD.encode(nonce);
        let escaped_user = normalize(user).replace('=', "=3D").replace(',', "=2C");
        let bare = format!("n={escaped_user},r={nonce}");
        let first = format!("{CLIENT_HEADER}{bare}").into();

        let prover = Prover {
            bare,
            nonce,
            password: password.into(),
        };
        (prover, first)
    }

    /// Returns the final message, and the signature that the server must answer with.
    pub(crate) fn prove(
        &self,
        challenge: &[u8],
        max_iterations: u32,
    ) -> Result<(Vec<u8>, Key), ClientError> {
        let Challenge {
            text,
            nonce,
            salt,
            iterations,
        } = Challenge::parse(challenge, &self.nonce).ok_or(ClientError::InvalidChallenge)?;
        if !(MIN_ITERATIONS..=max_iterations).contains(&iterations) {
            return Err(ClientError::Iterations {
                asked: iterations,
                max: max_iterations,
            });
        }

        let keys = derive_keys(&self.password, &salt, iterations);
        let without_proof = format!("c={},r={nonce}", STANDARD.encode(CLIENT_HEADER));
        let transcript = format!("{},{text},{without_proof}", self.bare);

        let client_signature = hmac(&stored_key_of(keys.client_key), transcript.as_bytes());
        let proof = STANDARD.encode(xor(keys.client_key, client_signature));
        let message = format!("{without_proof},p={proof}").into();

        let server_signature = hmac(&keys.server_key, transcript.as_bytes());
        Ok((message, server_signature))
    }
}

/// Returns whether the server's final message carries the expected signature.
pub(crate) fn is_signed(message: &[u8], expected: &Key) -> bool {
    if let Ok(text) = str::from_utf8(message)
        && let Some([signature]) = attributes(text, ["v="])
        && let Some(signature) = decode_key(signature)
    {
        keys_equal(&signature, expected)
    } else {
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_sides_reproduce_the_example_of_rfc_7677() {
        let salt = STANDARD
            .decode("W22ZaJ0SNY7soEsUEjb6gQ==")
            .unwrap()
            .try_into()
            .unwrap();
        let verifier = Verifier::decode(&Verifier::new("pencil", salt).encode()).unwrap();
        let (prover, first) = Prover::new(
            "user",
            "pencil",
            &STANDARD.decode("rOprNGfwEbeRWgbNEkqO").unwrap(),
        );
        let (server, challenge) = ClientFirst::parse(&first)
            .unwrap()
            .challenge_with(verifier, "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0");
        let (proof, signature) = prover.prove(&challenge, MIN_ITERATIONS).unwrap();
        assert!(proof.ends_with(b",p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ="));
        let last = server.finish(&proof).unwrap();
        assert_eq!(last, b"v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=");
        assert!(is_signed(&last, &signature));
    }

    #[test]
    fn a_proof_needs_the_password_and_cannot_be_replayed() {
        let verifier = Verifier::new("caf\u{e9}", [1; 16]);
        let attempt = |verifier: &Verifier, password, nonce: &[u8]| {
            let (prover, first) = Prover::new("a,=2C", password, b"client");
            let first = ClientFirst::parse(&first).unwrap();
            assert_eq!(first.user(), "a,=2C");
            let (_, challenge) = first.clone().challenge(verifier.clone(), b"server");
            let (proof, _) = prover.prove(&challenge, MIN_ITERATIONS).unwrap();
            first
                .challenge(verifier.clone(), nonce)
                .0
                .finish(&proof)
                .is_some()
        };
        assert!(attempt(&verifier, "cafe\u{301}", b"server"));
        assert!(!attempt(&verifier, "cafe", b"server"));
        assert!(!attempt(&verifier, "caf\u{e9}", b"later"));
        assert!(!attempt(&Verifier::decoy(b"secret", "a"), "", b"server"));
    }

    #[test]
    fn malformed_first_messages_are_refused() {
        for text in [
            "",
            "n,,n=,r=x",
            "n,,n=a",
            "p=x,,n=a,r=x",
            "n,a=b,n=a,r=x",
            "n,,m=x,n=a,r=x",
            "n,,n=a=,r=x",
        ] {
            assert!(ClientFirst::parse(text.as_bytes()).is_err(), "{text}");
        }
        assert!(ClientFirst::parse(b"y,a=a,n=a,r=x,extension=1").is_ok());
    }
}
