//! Files as OpenSSL writes them and as editors leave them.

use crate::{assert_fails, connect, serving, trusting};
use packhorse_certs::{Authority, Issued};
use packhorse_tls::{ServerOptions, peer_identity};
use std::fs;
use std::process::Command;
use tempfile::TempDir;

/// Runs a script in a new directory.
fn openssl(script: &str) -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    let output = Command::new("sh")
        .args(["-ec", script])
        .current_dir(&dir)
        .output()
        .unwrap();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    dir
}

fn files(dir: &TempDir, cert: &str, key: &str) -> ServerOptions {
    serving(&Issued {
        cert: dir.path().join(cert),
        key: dir.path().join(key),
    })
}

#[test]
#[ignore = "needs openssl"]
fn a_self_signed_certificate_with_any_key_format_is_its_own_ca_file() {
    let script = "openssl genrsa -traditional -out pkcs1 2048
        openssl pkey -in pkcs1 -out pkcs8
        openssl ecparam -genkey -name prime256v1 -out sec1
        openssl ecparam -genkey -name secp384r1 -out p384
        openssl genpkey -algorithm ed25519 -out ed25519
        for key in *; do openssl req -x509 -key $key -subj /CN=localhost -out $key.pem; done";
    let dir = openssl(script);
    let stranger = trusting(&Authority::new(&dir).cert);
    for key in ["pkcs1", "pkcs8", "sec1", "p384", "ed25519"] {
        let server = files(&dir, &format!("{key}.pem"), key);
        connect(&trusting(&server.cert_file), "localhost", &server).expect(key);
        assert_fails(
            connect(&trusting(&server.cert_file), "other", &server),
            "only valid for localhost",
        );
        assert_fails(connect(&stranger, "localhost", &server), "not trusted");
    }
}

#[test]
#[ignore = "needs openssl"]
fn a_chain_is_served_in_either_order() {
    let script = "new='openssl req -x509 -newkey ed25519 -nodes'
        $new -subj /CN=root -keyout root.key -out root
        $new -subj /CN=middle -keyout middle.key -out middle -CA root -CAkey root.key
        $new -subj /CN=Hosts/CN=leaf -keyout key -out leaf -CA middle -CAkey middle.key \
            -addext basicConstraints=CA:FALSE -addext subjectAltName=DNS:broker
        cat leaf middle > forward; cat root middle leaf > backward";
    let dir = openssl(script);
    let client = trusting(&dir.path().join("root"));
    for chain in ["forward", "backward"] {
        let [client, _] = connect(&client, "broker", &files(&dir, chain, "key")).expect(chain);
        assert_eq!(peer_identity(client.state()).unwrap(), "leaf");
    }
    assert_fails(
        connect(&client, "broker", &files(&dir, "leaf", "key")),
        "not trusted",
    );
}

#[test]
fn a_combined_file_survives_editors() {
    let dir = tempfile::tempdir().unwrap();
    let ca = Authority::new(&dir);
    let issued = ca.server(&["broker"]);
    let [cert, key] = [&issued.cert, &issued.key].map(|path| fs::read_to_string(path).unwrap());
    let both = format!("{cert}{key}");

    let mut server = serving(&issued);
    server.key_file = None;
    for bytes in [
        format!("Bag Attributes\n  friendlyName: é\n{key}\n\n{cert}").into_bytes(),
        format!("\u{feff}{both}").replace('\n', "\r\n").into_bytes(),
        format!("{}{}", cert.trim(), key.trim()).into_bytes(),
        format!("\u{feff}{cert}\u{feff}{key}").into_bytes(),
        format!("{both}\0").into_bytes(),
        [
            &b"Bag Attributes\n  friendlyName: \xe9\n"[..],
            both.as_bytes(),
        ]
        .concat(),
        both.replace('\n', " \n\t").into_bytes(),
        format!("\u{feff}{both}")
            .encode_utf16()
            .flat_map(u16::to_be_bytes)
            .collect(),
        format!("\u{feff}{both}")
            .encode_utf16()
            .flat_map(u16::to_le_bytes)
            .collect(),
    ] {
        fs::write(&issued.cert, bytes).unwrap();
        connect(&trusting(&ca.cert), "broker", &server).unwrap();
    }
}

#[test]
fn a_block_with_invalid_bytes_or_in_a_second_encoding_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let issued = Authority::new(&dir).server(&["broker"]);
    let cert = fs::read_to_string(&issued.cert).unwrap();

    let mut damaged = cert.clone().into_bytes();
    damaged.insert(40, 0xe9);
    let marked = format!("\u{feff}{cert}");
    let utf16 = Vec::from_iter(marked.encode_utf16().flat_map(u16::to_le_bytes));

    for (bytes, cause) in [
        (damaged, "damaged"),
        ([cert.as_bytes(), &utf16].concat(), "one encoding"),
        ([&utf16, cert.as_bytes()].concat(), "one encoding"),
    ] {
        fs::write(&issued.cert, bytes).unwrap();
        let error = serving(&issued).load().err().expect(cause).to_string();
        let name = issued.cert.to_str().unwrap();
        assert!(error.contains(name) && error.contains(cause), "{error}");
    }
}

#[test]
#[ignore = "needs openssl"]
fn an_unusable_file_gets_advice_and_is_not_quoted() {
    let script = r"openssl ecparam -genkey -noout -name prime256v1 -out key
        openssl ecparam -genkey -name prime256v1 -out other
        openssl genrsa -out short 1024
        openssl req -x509 -key key -subj /CN=b -out cert
        openssl req -new -key key -subj /CN=b -out csr
        openssl pkey -in key -aes128 -passout pass:secret -out encrypted
        openssl ec -in key -aes128 -passout pass:secret -out legacy
        openssl pkcs12 -export -in cert -inkey key -passout pass:secret -out p12
        openssl x509 -in cert -outform DER -out der
        printf '\376\355\376\355\0\0\0\2' > jks
        cat cert legacy > combined; head -n 2 key > cut; tr -d '\n' < key > joined; : > empty";
    let dir = openssl(script);
    let secret = fs::read_to_string(dir.path().join("key")).unwrap();

    for (cert, key, advice) in [
        ("cert", "other", "other: the private key does not match"),
        ("cert", "short", "2048 to 4096 bits"),
        ("cert", "encrypted", "openssl pkey"),
        ("cert", "legacy", "openssl pkey"),
        ("combined", "combined", "openssl pkey"),
        ("cert", "cert", "no private key"),
        ("cert", "cut", "damaged"),
        ("cert", "joined", "damaged"),
        ("cert", "missing", "missing: cannot read"),
        ("cert", &secret, "save the data to a file"),
        ("key", "cert", "swapped"),
        ("csr", "key", "signing request"),
        ("p12", "key", "openssl pkcs12"),
        ("jks", "key", "keytool -importkeystore"),
        ("der", "key", "-inform DER"),
        ("empty", "key", "no certificate"),
        ("/dev/zero", "key", "at most 4194304 bytes"),
    ] {
        let error = files(&dir, cert, key)
            .load()
            .err()
            .expect(advice)
            .to_string();
        assert!(
            error.contains(advice) && !secret.lines().any(|line| error.contains(line)),
            "{advice}: {error}"
        );
    }
}

#[test]
#[ignore = "needs openssl"]
fn the_advised_conversions_work() {
    let script = "openssl ecparam -genkey -noout -name prime256v1 -out key
        openssl req -x509 -key key -subj /CN=b | openssl x509 -trustout -out trusted
        openssl x509 -in trusted -out cert
        openssl ec -in key -no_public -out java
        openssl ec -in key -param_enc explicit -out libressl
        for key in java libressl; do openssl ec -in $key -param_enc named_curve -out $key.pem; done";
    let dir = openssl(script);
    assert_fails(
        files(&dir, "trusted", "key").load(),
        "openssl x509 -in FILE",
    );
    for key in ["java", "libressl"] {
        assert_fails(
            files(&dir, "cert", key).load(),
            "openssl ec -in FILE -param_enc named_curve",
        );
        files(&dir, "cert", &format!("{key}.pem"))
            .load()
            .expect(key);
    }
}

#[test]
#[ignore = "needs openssl"]
fn a_renewal_in_the_same_file_is_served() {
    let script = "openssl req -x509 -newkey ed25519 -nodes -keyout key -subj /CN=b -days 1 -out old
        openssl req -x509 -key key -subj /CN=b -days 90 -out new
        cat old new > appended; cat new old > prepended";
    let dir = openssl(script);
    let expiry = |cert| files(&dir, cert, "key").load().unwrap().expires;
    assert_eq!(["appended", "prepended"].map(expiry), [expiry("new"); 2]);
}

#[test]
#[ignore = "needs openssl"]
fn the_manual_issues_usable_client_certificates() {
    let blocks = include_str!("../../../../docs/operations/tls.md")
        .split("```sh\n")
        .skip(1);
    let recipes: String = blocks
        .map(|rest| rest.split_once("```").unwrap().0)
        .collect();
    let script = format!(
        "{recipes}
        openssl x509 -req -in billing.csr -CA clients.pem -CAkey clients.key -text -out bare.pem"
    );
    let dir = openssl(&script);
    let path = |name: &str| dir.path().join(name);

    let ca = Authority::new(&dir);
    let mut client = trusting(&ca.cert);
    let mut server = serving(&ca.server(&["b"]));
    server.client_ca_file = Some(path("clients.pem"));

    for user in ["shop", "billing"] {
        client.cert_file = Some(path(user).with_extension("pem"));
        client.key_file = Some(path(user).with_extension("key"));
        let [_, session] = connect(&client, "b", &server).unwrap();
        assert_eq!(peer_identity(session.state()).unwrap(), user);
    }

    client.cert_file = Some(path("bare.pem"));
    // OpenSSL 3.2 and later always write version 3.
    if fs::read_to_string(path("bare.pem"))
        .unwrap()
        .contains("Version: 1")
    {
        assert_fails(connect(&client, "b", &server), "-extfile FILE");
    }
}
