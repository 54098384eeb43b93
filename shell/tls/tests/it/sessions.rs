//! Who is trusted, and that bytes arrive whatever the sizes of reads.

use crate::{assert_fails, connect, serving, trusting};
use packhorse_certs::Authority;
use packhorse_tls::peer_identity;
use std::io::{ErrorKind, IoSlice};

#[test]
fn a_server_needs_a_trusted_current_certificate_for_its_name() {
    let dir = tempfile::tempdir().unwrap();
    let ca = Authority::new(&dir);
    let good = ca.server(&["broker", "::1"]);
    let expired = ca.server_until(&["broker"], 2001);

    // The client trusts first the issuer, and then each certificate itself.
    for (for_good, for_expired) in [(&ca.cert, &ca.cert), (&good.cert, &expired.cert)] {
        connect(&trusting(for_good), "BROKER", &serving(&good)).unwrap();
        connect(&trusting(for_good), "[::1]", &serving(&good)).unwrap();
        assert_fails(
            connect(&trusting(for_good), "other", &serving(&good)),
            "another host name",
        );
        assert_fails(
            connect(&trusting(for_expired), "broker", &serving(&expired)),
            "has expired",
        );
    }
    assert_fails(
        connect(
            &trusting(&Authority::new(&dir).cert),
            "broker",
            &serving(&good),
        ),
        "not trusted",
    );
}

#[test]
fn only_a_verified_client_certificate_gives_an_identity() {
    let dir = tempfile::tempdir().unwrap();
    let ca = Authority::new(&dir);
    let mut server = serving(&ca.server(&["broker"]));
    server.client_ca_file = Some(ca.cert.clone());
    let mut identity = |issuer: Option<&Authority>, required| {
        let mut client = trusting(&ca.cert);
        if let Some(issuer) = issuer {
            let issued = issuer.client("zoë");
            client.cert_file = Some(issued.cert);
            client.key_file = Some(issued.key);
        }
        server.require_client_cert = required;
        connect(&client, "broker", &server).map(|[_, server]| peer_identity(server.state()))
    };

    assert_eq!(identity(None, false), Ok(None));
    assert_fails(identity(None, true), "requires a client certificate");
    for required in [false, true] {
        assert_eq!(identity(Some(&ca), required), Ok(Some("zoë".into())));
        assert_fails(
            identity(Some(&Authority::new(&dir)), required),
            "not trusted",
        );
    }
}

#[test]
fn buffered_input_is_announced_for_every_buffer_size() {
    let dir = tempfile::tempdir().unwrap();
    let ca = Authority::new(&dir);
    let sent: Vec<u8> = (0..200_000u32).map(|n| (n % 251) as u8).collect();
    for size in [
        7, 4096, 16_383, 16_384, 16_405, 16_406, 20_000, 65_536, 300_000,
    ] {
        let [mut client, mut server] =
            connect(&trusting(&ca.cert), "b", &serving(&ca.server(&["b"]))).unwrap();

        let mut wire = Vec::new();
        let mut written = 0;
        while written < sent.len() {
            written += client
                .write(&mut wire, &[IoSlice::new(&sent[written..])])
                .unwrap();
        }
        client.close();
        client.flush(&mut wire).unwrap();

        let mut wire = &wire[..];
        let mut buffer = vec![0; size];
        let mut received = Vec::new();
        loop {
            assert!(
                server.has_input() || !wire.is_empty(),
                "a reader of {size} bytes would wait forever"
            );
            match server.read(&mut wire, &mut buffer) {
                Ok(0) => break,
                Ok(length) => received.extend_from_slice(&buffer[..length]),
                Err(error) => assert_eq!(error.kind(), ErrorKind::WouldBlock),
            }
        }
        assert!(received == sent && !server.has_input(), "{size}");
    }
}
