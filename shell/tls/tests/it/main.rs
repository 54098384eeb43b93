//! Files and sessions, with both peers in memory.

mod files;
mod sessions;

use packhorse_certs::Issued;
use packhorse_tls::rustls::{ClientConnection, ServerConnection};
use packhorse_tls::{ClientOptions, ServerOptions, Session, explain, server_name};
use std::io::ErrorKind;
use std::os::unix::net::UnixStream;
use std::path::Path;

fn serving(files: &Issued) -> ServerOptions {
    ServerOptions {
        cert_file: files.cert.clone(),
        key_file: Some(files.key.clone()),
        ..ServerOptions::default()
    }
}

fn trusting(ca: &Path) -> ClientOptions {
    ClientOptions {
        ca_file: Some(ca.into()),
        ..ClientOptions::default()
    }
}

/// Returns the client's and the server's session, or the first error of either.
fn connect(
    client: &ClientOptions,
    host: &str,
    server: &ServerOptions,
) -> Result<[Session; 2], String> {
    let mut sessions = [
        Session::new(
            ClientConnection::new(client.load().unwrap(), server_name(host).unwrap()).unwrap(),
        ),
        Session::new(ServerConnection::new(server.load().unwrap().config).unwrap()),
    ];

    let mut sockets: [UnixStream; 2] = UnixStream::pair().unwrap().into();
    for side in [0, 1, 0, 1] {
        sockets[side].set_nonblocking(true).unwrap();
        match sessions[side].handshake(&mut sockets[side]) {
            Err(error) if error.kind() != ErrorKind::WouldBlock => return Err(explain(&error)),
            _ => {}
        }
    }

    assert!(
        sessions
            .iter()
            .all(|session| !session.state().is_handshaking())
    );
    Ok(sessions)
}

#[track_caller]
fn assert_fails<T>(result: Result<T, impl ToString>, expected: &str) {
    let error = result
        .err()
        .unwrap_or_else(|| panic!("expected: {expected}"))
        .to_string();
    assert!(error.contains(expected), "{error}");
}
