//! Renewals while the provider fails.

use super::*;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::signature::{Ed25519KeyPair, KeyPair};
use serde_json::json;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::sync::Mutex;

fn key_pair(id: u8) -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[id; 32]).unwrap()
}

/// Serves the key with the id in `published`, or the status 503 without one. Returns the URL.
fn serve_issuer(published: Arc<Mutex<Option<u8>>>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let mut document = json!({ "issuer": url, "jwks_uri": url });

    std::thread::spawn(move || {
        for mut socket in listener.incoming().flatten() {
            let mut request = BufReader::new(&socket).lines().map_while(Result::ok);
            request.find(String::is_empty);

            let mut status = 503;
            if let Some(id) = *published.lock().unwrap() {
                let public = URL_SAFE_NO_PAD.encode(key_pair(id).public_key());
                document["keys"] = json!([{ "kty": "OKP", "crv": "Ed25519", "x": public }]);
                status = 200;
            }
            let response = format!("HTTP/1.1 {status} -\r\nconnection: close\r\n\r\n{document}");
            socket.write_all(response.as_bytes()).unwrap();
        }
    });
    url
}

fn token(issuer: &str, key: u8) -> String {
    let claims = json!({ "iss": issuer, "aud": "broker", "sub": "ann", "exp": u32::MAX });
    let parts = [json!({ "alg": "EdDSA" }), claims];
    let signed = parts
        .map(|part| URL_SAFE_NO_PAD.encode(part.to_string()))
        .join(".");
    let signature = key_pair(key).sign(signed.as_bytes());
    format!("{signed}.{}", URL_SAFE_NO_PAD.encode(signature))
}

#[test]
fn only_a_renewal_uses_the_known_keys_during_an_outage() {
    let published = Arc::new(Mutex::new(Some(1)));
    let issuer = serve_issuer(Arc::clone(&published));
    let options = OidcOptions {
        issuer: issuer.clone(),
        tls: ClientOptions::default(),
        discovery_token: Arc::new(Box::new(|| Ok(String::new()))),
        audience: vec!["broker".into()],
        audience_claim: "aud".into(),
        algorithms: vec!["EdDSA".into()],
        key_cache: Duration::ZERO,
        name_claim: "sub".into(),
        group_claims: Vec::new(),
        client_id: String::new(),
        client_secret: Box::new(|| Ok(String::new())),
        scopes: Vec::new(),
        redirect_url: String::new(),
    };
    let oidc = Oidc::new(options).unwrap();
    let log_in = |key| oidc.verify("", &token(&issuer, key), Instant::now());
    let renew = |key| oidc.verify_renewal("", &token(&issuer, key), Instant::now());
    log_in(1).unwrap();

    *published.lock().unwrap() = None;
    renew(1).unwrap();
    assert_eq!(
        renew(2).unwrap_err().kind,
        packhorse_access::ErrorKind::Unavailable
    );
    assert!(log_in(1).is_err());

    // A withdrawn key stays withdrawn in the next outage.
    for state in [Some(2), None] {
        *published.lock().unwrap() = state;
        assert!(renew(1).is_err());
    }
}
