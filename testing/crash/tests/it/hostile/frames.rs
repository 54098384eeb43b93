//! Malformed frames, `open`s, messages, protocol headers and logins. Each must get the response that the standard
//! requires.

use super::{Run, text};
use packhorse_client_core::codec::{
    FrameHeader, FrameKind, Open, PROTOCOL_HEADER, SASL_PROTOCOL_HEADER, SaslInit, SaslResponse,
};
use packhorse_crash::frames::{self, Case, Owed};
use packhorse_crash::{Heard, OPEN, Peer};

fn check(case: &Case, all: &[Heard], when: &str) {
    let last = all
        .last()
        .unwrap_or_else(|| panic!("{} {when}: not a word", case.name));
    match case.owed {
        Owed::Close(condition) => {
            assert_eq!(
                (last.what, last.condition()),
                ("close", condition),
                "{} {when}: {all:?}",
                case.name
            );
            let (_, sentence) = last.error.as_ref().unwrap();
            assert!(
                sentence.len() > 10,
                "{} {when}: a sentence for people: {sentence:?}",
                case.name
            );
        }
        Owed::Fine => assert!(
            all.iter().all(|heard| heard.error.is_none()),
            "{} {when}: {all:?}",
            case.name
        ),
        Owed::Reject(_) => unreachable!("messages are looked at where they are sent"),
    }
}

pub(crate) fn frames_after_login(run: &Run) {
    for case in frames::connection_cases() {
        let mut peer = Peer::opened(run.to);
        let all = peer.say(&case.bytes).hang_up().rest();
        if case.owed != Owed::Fine {
            check(&case, &all, "after open");
        }

        // Send the frame pipelined behind the login and the `open`.
        let mut peer = Peer::connect(run.to);
        // Closing the socket before the reply to `open` would cancel that reply.
        let mut all = vec![peer.log_in().open(&OPEN).say(&case.bytes).until("open")];
        all.extend(peer.hang_up().rest());
        check(&case, &all, "pipelined");

        // Send the frame in the middle of an active session.
        let mut peer = Peer::begun(run.to);
        peer.sender(0, "hostile").until_credit();
        peer.transfer(0, 0, &text()).say(&case.bytes).hang_up();

        let all = peer.rest();
        if let Owed::Close(condition) = case.owed {
            // A second `begin` on channel 0 is an error too, but the broker sees that only if the frame can be decoded.
            assert_eq!(all.last().unwrap().what, "close", "{}", case.name);
            assert_eq!(all.last().unwrap().condition(), condition, "{}", case.name);
        }
    }
}

pub(crate) fn frames_before_login(run: &Run) {
    for case in frames::connection_cases()
        .iter()
        .chain(&frames::open_cases())
        .chain(&frames::message_cases())
    {
        // As the first bytes of a connection: the broker sends at most its protocol header, and closes.
        let mut peer = Peer::connect(run.to);
        let all = peer.say(&case.bytes).hang_up().rest();
        assert!(
            all.len() <= 1 && all.iter().all(|heard| heard.what == "header"),
            "{}: {all:?}",
            case.name
        );

        // In place of `sasl-init`: the broker sends its mechanisms, and closes without a login.
        let mut peer = Peer::connect(run.to);
        let all = peer
            .say(&SASL_PROTOCOL_HEADER)
            .say(&case.bytes)
            .hang_up()
            .rest();
        assert!(
            all.iter()
                .all(|heard| ["header", "sasl-mechanisms"].contains(&heard.what)),
            "{} in the login: {all:?}",
            case.name
        );

        // As the body of a SASL frame.
        let mut peer = Peer::connect(run.to);
        peer.say(&SASL_PROTOCOL_HEADER);
        let body = case.bytes.get(8..).unwrap_or_default().to_vec();
        let all = peer
            .sasl(|out| out.extend_from_slice(&body))
            .hang_up()
            .rest();
        assert!(
            all.iter().all(|heard| heard.what != "open"),
            "{} as a SASL frame: {all:?}",
            case.name
        );
    }
}

pub(crate) fn openings(run: &Run) {
    for case in frames::open_cases() {
        let mut peer = Peer::connect(run.to);
        check(
            &case,
            &peer.log_in().say(&case.bytes).hang_up().rest(),
            "in place of open",
        );

        // Without SASL.
        let mut peer = Peer::connect(run.to);
        check(
            &case,
            &peer.say(&PROTOCOL_HEADER).say(&case.bytes).hang_up().rest(),
            "in place of open, no SASL",
        );
    }
}

pub(crate) fn tiny_frame_sizes(run: &Run) {
    for size in 0..512 {
        let mut peer = Peer::connect(run.to);
        let reply = peer
            .log_in()
            .open(&Open {
                max_frame_size: size,
                ..OPEN
            })
            .closed();

        let (condition, sentence) = reply.error.unwrap_or_default();
        assert_eq!(condition, "amqp:connection:framing-error", "{size}");
        assert!(
            sentence.contains("512") && sentence.contains(&size.to_string()),
            "limit and value: {sentence}"
        );
    }

    // The minimum of 512 bytes is accepted, and the broker's frames fit in it.
    let mut peer = Peer::connect(run.to);
    peer.log_in()
        .open(&Open {
            max_frame_size: 512,
            ..OPEN
        })
        .begin(0)
        .sender(0, "hostile")
        .until_credit();
}

pub(crate) fn messages(run: &Run) {
    let mut peer = Peer::begun(run.to);
    peer.sender(0, "hostile-messages").until_credit();
    for (delivery, case) in frames::message_cases().into_iter().enumerate() {
        // All cases use the same link, which must survive them.
        peer.transfer(0, delivery as u32, &case.bytes);
        let reply = peer.until("disposition");
        assert_eq!(reply.delivery, Some(delivery as u32), "{}", case.name);

        match case.owed {
            Owed::Reject(condition) => {
                assert_eq!(
                    (&*reply.state, reply.condition()),
                    ("rejected", condition),
                    "{}: {reply:?}",
                    case.name
                );
            }
            _ => assert_eq!(reply.state, "accepted", "{}: {reply:?}", case.name),
        }
    }

    assert_eq!(
        run.broker.queue("hostile-messages")["ready"],
        1,
        "only the legal one is there"
    );
}

pub(crate) fn foreign_protocols(run: &Run) {
    for (name, hello) in frames::foreign_hellos() {
        let all = Peer::connect(run.to).say(&hello).rest();
        assert_eq!(
            all.iter().map(|heard| heard.what).collect::<Vec<_>>(),
            ["header"],
            "{name}"
        );
        assert_eq!(
            all[0].channel, 3,
            "{name}: the header of SASL is what we want"
        );
    }

    run.broker.logged(&["speaks TLS to a port without TLS"]);
    // Connections that close without sending anything.
    for _ in 0..100 {
        drop(Peer::connect(run.to));
        assert!(Peer::connect(run.to).hang_up().ends());
    }

    // Garbage on the HTTP port.
    for garbage in [
        &b"\x16\x03\x01\x02\x00\x01"[..],
        b"AMQP\x00\x01\x00\x00",
        &[0xff; 70_000],
        b"GET /\r\n",
        b"POST ",
    ] {
        assert!(
            Peer::connect(run.broker.http())
                .say(garbage)
                .hang_up()
                .ends()
        );
    }
}

pub(crate) fn bad_logins(run: &Run) {
    send_wrong_credentials(run);
    break_sasl_exchange(run);
    run.broker
        .logged(&["a PLAIN response must have exactly 2 NUL bytes"]);
}

fn sasl_init(mechanism: &str, initial_response: Option<&[u8]>) -> Vec<u8> {
    let init = SaslInit {
        mechanism,
        initial_response,
        hostname: None,
    };
    let mut frame = Vec::new();
    FrameHeader::encode(&mut frame, FrameKind::Sasl, 0, |out| init.encode(out));
    frame
}

/// Checks that unknown mechanisms and malformed PLAIN responses fail the login.
fn send_wrong_credentials(run: &Run) {
    let huge = vec![b'x'; 15 << 10];
    let logins: &[(&str, &[u8])] = &[
        ("GSSAPI", b""),
        ("", b""),
        // A peer must not be able to start a new line in the log.
        ("X\nERROR forged", b""),
        ("plain", b"\0a\0b"),
        (&"M".repeat(10_000), b""),
        ("PLAIN", b""),
        ("PLAIN", b"no nul bytes"),
        ("PLAIN", b"a\0b"),
        ("PLAIN", b"\0\0pw"),
        ("PLAIN", b"a\0b\0c\0d"),
        ("PLAIN", b"\0\xff\0x"),
        ("PLAIN", b"other\0me\0pw"),
        ("PLAIN", &huge),
    ];

    for (mechanism, response) in logins {
        let mut peer = Peer::connect(run.to);
        peer.say(&SASL_PROTOCOL_HEADER);
        peer.say(&sasl_init(mechanism, Some(response)));

        let name = format!(
            "{} {}",
            &mechanism[..mechanism.len().min(20)],
            response[..response.len().min(20)].escape_ascii()
        );
        let all = peer.rest();
        let last = all.last().map(|heard| (heard.what, &*heard.state));
        assert_eq!(last, Some(("sasl-outcome", "Auth")), "{name}: {all:?}");
    }
}

/// Checks that no connection opens after an oversized frame, or after frames that are out of order.
fn break_sasl_exchange(run: &Run) {
    let mut response = Vec::new();
    FrameHeader::encode(&mut response, FrameKind::Sasl, 0, |out| {
        SaslResponse { response: b"x" }.encode(out)
    });

    for (name, after_header) in [
        ("over", sasl_init("PLAIN", Some(&[b'x'; 17 << 10]))),
        ("responses", response.repeat(100)),
        ("inits", sasl_init("ANONYMOUS", None).repeat(100)),
        ("headers", SASL_PROTOCOL_HEADER.repeat(99)),
        ("no login", PROTOCOL_HEADER.to_vec()),
    ] {
        let bytes = [&SASL_PROTOCOL_HEADER[..], &after_header].concat();
        let all = Peer::connect(run.to).say(&bytes).rest();
        assert!(
            all.iter().all(|heard| heard.what != "open"),
            "{name}: {all:?}"
        );
    }
}
