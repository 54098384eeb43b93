//! Peers that send too little, or send too slowly. A timeout must close each of them.

use packhorse_client_core::codec::{
    FrameHeader, FrameKind, PROTOCOL_HEADER, SASL_PROTOCOL_HEADER, SaslInit,
};
use packhorse_crash::{OPEN, Peer};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

/// The slow peers, each on its own thread so that the other attacks can run meanwhile.
pub(crate) struct Slow(
    Vec<(
        &'static str,
        std::thread::JoinHandle<Result<Duration, String>>,
    )>,
);

impl Slow {
    pub(crate) fn start(to: SocketAddr) -> Slow {
        let mut login = SASL_PROTOCOL_HEADER.to_vec();
        FrameHeader::encode(&mut login, FrameKind::Sasl, 0, |out| {
            SaslInit {
                mechanism: "ANONYMOUS",
                initial_response: None,
                hostname: None,
            }
            .encode(out);
        });

        let half_login = login[..login.len() - 5].to_vec();
        let logged_in = [&login[..], &PROTOCOL_HEADER].concat();
        let mut half_open = logged_in.clone();
        FrameHeader::encode(&mut half_open, FrameKind::Amqp, 0, |out| OPEN.encode(out));
        half_open.pop();

        let silent: Vec<(&'static str, Vec<u8>)> = vec![
            ("nothing", Vec::new()),
            ("half a header", b"AMQ".to_vec()),
            ("a header alone", SASL_PROTOCOL_HEADER.to_vec()),
            ("half a login", half_login),
            ("a login alone", login.clone()),
            ("no open", logged_in.clone()),
            ("half an open", half_open.clone()),
            ("a header without SASL", PROTOCOL_HEADER.to_vec()),
            (
                "empty frames instead of open",
                [&logged_in[..], &[0, 0, 0, 8, 2, 0, 0, 0].repeat(10)].concat(),
            ),
        ];

        let mut all = Vec::new();
        for (name, bytes) in silent {
            all.push((
                name,
                std::thread::spawn(move || send_slowly(to, &bytes, &[])),
            ));
        }

        for (name, bytes, slow_from) in [
            ("slow loris in the login", login, 9),
            ("slow loris in open", half_open, 50),
        ] {
            let drip = move || send_slowly(to, &bytes[..slow_from], &bytes[slow_from..]);
            all.push((name, std::thread::spawn(drip)));
        }
        Slow(all)
    }

    pub(crate) fn check(self) {
        for (name, thread) in self.0 {
            let took = thread
                .join()
                .unwrap_or_else(|_| panic!("{name}: its thread panicked"));
            let took = took.unwrap_or_else(|why| panic!("{name}: {why}"));
            println!("{name:<32} ended after {:>5} ms", took.as_millis());
        }
    }
}

#[expect(clippy::disallowed_methods, reason = "a slow peer is slow")]
pub(crate) fn drip_pause() {
    std::thread::sleep(Duration::from_millis(250));
}

/// Sends `at_once`, and then `slowly` one byte at a time. Each byte arrives well within the timeout, but the handshake
/// never completes. Returns how long the broker took to end the connection.
fn send_slowly(
    to: SocketAddr,
    at_once: &[u8],
    slowly: &[u8],
) -> Result<std::time::Duration, String> {
    let begin = Instant::now();
    let mut peer = Peer::connect(to);
    peer.say(at_once);

    for byte in slowly {
        drip_pause();
        if peer.is_ended() {
            return Ok(begin.elapsed());
        }
        peer.say(&[*byte]);
    }

    if peer.ends() {
        Ok(begin.elapsed())
    } else {
        Err("it was not ended".to_string())
    }
}
