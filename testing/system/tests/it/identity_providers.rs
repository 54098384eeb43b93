//! Identity providers that misbehave.

use crate::users::{basic, call, start_with_flags};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::json;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Serves one connection after the other until the tests end.
fn mock(serve: impl Fn(TcpStream) -> std::io::Result<()> + Send + 'static) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        for socket in listener.incoming().flatten() {
            let _ = serve(socket);
        }
    });
    address
}

/// Encodes a short BER element.
fn ber(tag: u8, content: &[u8]) -> Vec<u8> {
    [&[tag, content.len() as u8], content].concat()
}

/// Serves a directory that finds `entry` in every search, and refuses every bind with a text in Latin-1.
fn directory(entry: Vec<u8>) -> SocketAddr {
    mock(move |mut socket| {
        loop {
            let mut request = [0; 4096];
            if socket.read(&mut request)? == 0 {
                return Ok(());
            }

            let header_bytes = if request[1] < 0x80 {
                2
            } else {
                2 + usize::from(request[1] & 0x7f)
            };
            let (id, operation) = request[header_bytes..].split_at(3);
            let message = |tag, body: &[u8]| ber(0x30, &[id, &ber(tag, body)].concat());
            let result =
                |code, text: &[u8]| [ber(0x0a, &[code]), ber(0x04, b""), ber(0x04, text)].concat();
            match operation[0] {
                0x60 => socket.write_all(&message(0x61, &result(49, b"ung\xfcltig")))?,
                0x63 => socket
                    .write_all(&[message(0x64, &entry), message(0x65, &result(0, b""))].concat())?,
                _ => return Ok(()),
            }
        }
    })
}

#[test]
fn a_malformed_answer_of_the_directory_fails_only_that_login() {
    let without_attributes = ber(0x04, b"uid=ann,dc=x");
    let attribute = ber(
        0x30,
        &[ber(0x04, b"uid"), ber(0x31, &ber(0x04, b"ann"))].concat(),
    );
    let complete = [without_attributes.clone(), ber(0x30, &attribute)].concat();

    for entry in [complete, without_attributes] {
        let dir = tempfile::tempdir().unwrap();
        let flags = format!(
            "--set ldap.url=ldap://{} --set ldap.base_dn=dc=x --set auth.failure_delay_ms=0",
            directory(entry)
        );
        let broker = start_with_flags(dir.path(), &flags);

        // More logins than the provider has threads.
        for _ in 0..10 {
            assert_eq!(
                call(&broker, &[basic("ann")], "GET", "/api/v1/queues", "").0,
                401
            );
        }
        assert_eq!(
            call(&broker, &[basic("admin")], "GET", "/api/v1/queues", "").0,
            200
        );
    }
}

#[test]
fn cached_keys_stay_when_a_refresh_fails() {
    let is_down = Arc::new(AtomicBool::new(false));
    let has_failed = Arc::clone(&is_down);
    let issuer = mock(move |mut socket| {
        BufReader::new(&socket)
            .lines()
            .map_while(Result::ok)
            .find(String::is_empty);
        let url = format!("http://{}", socket.local_addr()?);
        let key = json!({ "kty": "OKP", "crv": "Ed25519", "kid": "known", "x": URL_SAFE_NO_PAD.encode([7; 32]) });
        let body = json!({ "issuer": url, "jwks_uri": url, "keys": [key] }).to_string();
        let status = if has_failed.load(Ordering::SeqCst) {
            503
        } else {
            200
        };
        write!(
            socket,
            "HTTP/1.1 {status} -\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}",
            body.len()
        )
    });
    let dir = tempfile::tempdir().unwrap();
    let flags = format!(
        "--set oidc.issuer=http://{issuer} --set oidc.audience=a --set oidc.key_cache_ms=1h"
    );
    let broker = start_with_flags(
        dir.path(),
        &format!("{flags} --set auth.failure_delay_ms=0"),
    );

    // A token that is checked against a key gets 401 for its signature. Without keys, the answer is 503.
    let status = |key_id: &str| {
        let header = URL_SAFE_NO_PAD.encode(json!({ "alg": "EdDSA", "kid": key_id }).to_string());
        let token = format!("Bearer {header}.e30.{}", URL_SAFE_NO_PAD.encode([0; 64]));
        call(
            &broker,
            &[("authorization", token)],
            "GET",
            "/api/v1/queues",
            "",
        )
        .0
    };
    assert_eq!(status("known"), 401);

    is_down.store(true, Ordering::SeqCst);
    assert_eq!(status("unknown"), 503);
    assert_eq!(status("known"), 401);
}
