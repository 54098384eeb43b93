//! Fuzzes the parsers of SASL messages, SCRAM verifiers, address patterns and LDAP names. Each line is one message.
#![no_main]

use packhorse_access::is_same_group;
use packhorse_model::Pattern;
use packhorse_sasl::scram::{MIN_ITERATIONS, Verifier};
use packhorse_sasl::{Claim, Credentials, Mechanism, Negotiator};

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    let mut lines = data.splitn(2, |byte| *byte == b'\n');
    let (first, second) = (
        lines.next().unwrap_or_default(),
        lines.next().unwrap_or_default(),
    );
    for mechanism in Mechanism::SUPPORTED {
        if let Ok(Claim::Scram(claim)) = packhorse_sasl::parse(*mechanism, first) {
            let (server, _) = claim.challenge(Verifier::decoy(b"secret", "user"), b"");
            assert_eq!(server.finish(second), None);
        }
    }

    let mut credentials = Credentials::password("user", "password");
    credentials.max_iterations = MIN_ITERATIONS;
    let (mut client, _) = Negotiator::start(&credentials, ["SCRAM-SHA-256"], [0; 16]).unwrap();
    let _ = client.respond(first);
    assert!(client.finish(Some(second)).is_err());

    let text = String::from_utf8_lossy(first);
    if let Some(verifier) = Verifier::decode(&text) {
        assert_eq!(Verifier::decode(&verifier.encode()), Some(verifier));
    }
    if let Ok(pattern) = Pattern::new(&text) {
        assert!(pattern.matches(&text));
        pattern.matches(&String::from_utf8_lossy(second));
    }

    let other = String::from_utf8_lossy(second);
    assert_eq!(is_same_group(&text, &other), is_same_group(&other, &text));
});
