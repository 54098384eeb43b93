//! What real clients do that is unusual: a late `open`, PLAIN in two steps, a footer before the
//! body.

use crate::world::{each, each_with};
use packhorse_amqp10::codec::{Open, PROTOCOL_HEADER, SaslResponse};
use packhorse_amqp10::message::write_data;
use packhorse_broker::{Command, Reply};

#[test]
fn a_peer_that_has_logged_in_may_open_a_day_later() {
    each(|world| {
        // The protocol header goes out with the login or with the `open`.
        let peers = [0, PROTOCOL_HEADER.len()].map(|early| {
            let p = world.peer_at(0, true);
            world[p].login("ANONYMOUS", None);
            world[p].raw(&PROTOCOL_HEADER[..early]);
            (p, early)
        });

        world.run();
        world.pass(86_400_000);
        let Reply::Shard(report) = world.ask_at(0, Command::Status) else {
            panic!("a report")
        };
        assert_eq!(report.connections, 2);

        for (p, early) in peers {
            world[p].raw(&PROTOCOL_HEADER[early..]);
            world[p].frame(0, |out| {
                Open {
                    container_id: "pool",
                    ..Open::default()
                }
                .encode(out)
            });
            world[p].begin(100);
            world.run();
            assert_eq!(
                world[p].said()[2..],
                ["outcome ok", "header 0", "open", "begin"]
            );
        }
    });
}

#[test]
fn a_configured_open_timeout_replaces_the_login_timeout() {
    each_with(
        |config| config.open_timeout_ms = 30_000,
        |world| {
            let p = world.peer();
            world[p].login("ANONYMOUS", None);
            world.run();
            world.pass(29_000);
            assert!(!world.logged("timed out"));
            world.pass(7_000);
            assert!(
                world.peer_pipe(p).closed
                    && world.logged("timed out after 30000 ms waiting for the open frame")
            );
            assert_eq!(
                world[p].said()[3..],
                ["header 0", "open", "close amqp:resource-limit-exceeded"]
            );
        },
    );
}

#[test]
fn a_peer_that_skips_or_abandons_the_login_times_out() {
    each(|world| {
        let bare = world.peer();
        let challenged = world.peer();
        world[bare].raw(&PROTOCOL_HEADER);
        world[challenged].login("PLAIN", None);
        world.run();
        world.pass(9_000);
        assert!(!world.peer_pipe(bare).closed && !world.peer_pipe(challenged).closed);
        world.pass(7_000);
        assert!(world.peer_pipe(bare).closed && world.peer_pipe(challenged).closed);
    });
}

#[test]
fn plain_without_an_initial_response_is_challenged_once() {
    each(|world| {
        for (response, outcome) in [
            (&b"\0guest\0secret"[..], "outcome ok"),
            (b"", "outcome auth"),
        ] {
            let p = world.peer();
            world[p].login("PLAIN", None);
            world.run();
            assert!(
                world[p].frames[1].ends_with(b"\x00\x53\x42\xc0\x03\x01\xa0\x00"),
                "an empty challenge"
            );
            world[p].sasl(|out| SaslResponse { response }.encode(out));
            world.run();
            assert_eq!(world[p].said()[3..], [outcome]);
        }
    });
}

#[test]
fn a_footer_before_the_body_is_passed_on_unchanged() {
    each(|world| {
        let c = world.client("c");
        let s = world[c].sender("q");
        let r = world[c].receiver("q", 10);
        let dead = world[c].receiver("DLQ", 10);
        for (at, length) in [2, 1_100_000].into_iter().enumerate() {
            let mut message =
                b"\x00\x53\x73\x45\x00\x53\x78\xc1\x08\x02\xa1\x03sum\x52\x01".to_vec();
            write_data(&mut message, &vec![7; length]);
            world[c].send(s, message.clone());
            world.run();
            world[c].reject(r, at, "app:failed", "on purpose");
            world.run();
            for link in [r, dead] {
                assert!(
                    world[c].links[link].got[at].view().bare_and_footer() == message,
                    "{length} bytes"
                );
            }
        }
    });
}

/// Proton does this, and so Qpid JMS after a commit that completes the close of a consumer.
#[test]
fn a_handle_or_channel_may_be_reused_before_its_end_is_answered() {
    each(|world| {
        let p = world.peer_open("c");
        world[p].attach_sender("old", 0, "q");

        for (n, name) in (0..).zip(["same handle", "same channel"]) {
            world.run();
            world.hold_store();
            world[p].transfer(0, n, &crate::world::number(n.into()));

            if n == 0 {
                world[p].detach(0, true);
            } else {
                world[p].end();
                world[p].begin(100);
            }
            world[p].attach_sender(name, 0, "q");
            world.run();
            world.free_store();
        }

        world.run();
        world[p].transfer(0, 0, &crate::world::number(2));
        assert_eq!(
            world.take("q"),
            [(0, 0), (1, 0), (2, 0)],
            "{:?}",
            world[p].said()
        );
    });
}
