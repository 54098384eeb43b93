//! Logins, heart-beats, receipts and errors.

use super::drain;
use crate::permissions::users;
use crate::world::{each, in_one};
use packhorse_broker::Security;

#[test]
fn receipts_wait_for_durability_and_keep_their_order() {
    each(|world| {
        ["a", "b"].into_iter().for_each(|name| world.declare(name));
        let c = world.stomp("");
        world.hold_store();
        c.expect(
            world,
            "SEND destination:a receipt:1|x; BEGIN transaction:t receipt:2; SEND destination:b|y; DISCONNECT receipt:3",
            "",
        );
        world.free_store();
        c.expect(world, "", "RECEIPT 1, RECEIPT 2, RECEIPT 3");
        assert!(world.pipes[c.pipe].closed);
        world.crash(1);
        drain(world, "a", "x");
        drain(world, "b", "y");
    });
}

#[test]
fn frames_run_even_if_the_client_hangs_up_at_once() {
    each(|world| {
        world.set_users(users(&[("app", "")]));
        let frames = "CONNECT login:app passcode:secret; SEND destination:q|1; BEGIN transaction:t; \
                      SEND destination:q transaction:t|2; COMMIT transaction:t; SEND destination:q|3; \
                      BEGIN transaction:t; SEND destination:q transaction:t|4";
        world
            .stomp_socket(true, Security::default())
            .hang_up(world, frames);
        world.restart();
        drain(world, "q", "1, 2, 3");
    });
}

#[test]
fn a_bad_frame_gets_an_error_after_the_earlier_receipts() {
    in_one(
        |config| config.max_message_bytes = 10,
        |world| {
            let frames =
                "SEND destination:q receipt:1|x; MESSAGE receipt:2; SEND destination:q receipt:3|y";
            world.stomp("").expect(world, frames, "RECEIPT 1, ERROR 2");

            for (frames, text) in [
                ("HELLO", "not a STOMP command"),
                ("CONNECT", "already connected"),
                ("MESSAGE", "only a server"),
                ("SEND destination:q|12345678901", "limits.max_message_bytes"),
                ("SEND destination:q priority:high", "header priority"),
                (
                    "SEND destination:q AMQ_SCHEDULED_CRON:x",
                    "AMQ_SCHEDULED_CRON",
                ),
            ] {
                world.stomp("").expect_error(world, frames, text);
            }

            for (frames, text) in [
                ("SEND|x", "header destination"),
                ("SEND destination:q amq-msg-type:map", "amq-msg-type"),
                ("SEND destination:/remote-temp-queue/gone", "does not exist"),
                ("COMMIT transaction:t", "no open transaction"),
                ("SEND destination:q transaction:t", "no open transaction"),
                ("SEND destination:/exchange/x", "no exchange"),
                ("SEND destination:/topic/a.*", "wildcard"),
                ("BEGIN transaction:t; BEGIN transaction:t", "already open"),
                ("SUBSCRIBE destination:e", "header id"),
                ("SUBSCRIBE id:0 destination:e ack:manual", "header ack"),
                ("SUBSCRIBE id:0 destination:e selector:a=", "selector"),
                (
                    "SUBSCRIBE id:0 destination:e; SUBSCRIBE id:0 destination:f",
                    "already is",
                ),
                (
                    "SUBSCRIBE id:0 destination:/topic/t durable-subscription-name:s",
                    "client-id",
                ),
                ("UNSUBSCRIBE id:0", "no subscription"),
                ("ACK id:ack-1-1", "not an unacknowledged"),
            ] {
                world.stomp("").expect_refusal(world, frames, text);
            }
            world
                .stomp("accept-version:1.0")
                .expect_refusal(world, "NACK id:1", "1.1");

            for (frames, text) in [
                ("SEND destination:q", "first frame"),
                ("STOMP accept-version:2.0", "1.2"),
            ] {
                world
                    .stomp_socket(true, Security::default())
                    .expect_error(world, frames, text);
            }

            drain(world, "q", "x");
            world
                .stomp("")
                .expect(world, "SEND destination:queue://a,b receipt:1", "RECEIPT 1");
        },
    );
}

#[test]
fn logins_and_permissions_follow_the_rules_of_amqp() {
    each(|world| {
        const APP: &str = "login:app passcode:secret";
        world.stomp_socket(false, Security::default()).expect_error(
            world,
            "CONNECT",
            "authentication failed",
        );

        world.declare("q");
        world.set_users(users(&[("app", "q=receive")]));
        for (security, headers, answer) in [
            (Security::default(), APP, "ERROR"),
            (Security::tls(None), APP, "CONNECTED"),
            (Security::tls(None), "login:app passcode:wrong", "ERROR"),
            (Security::tls(None), "login:app", "ERROR"),
            (Security::tls(Some("app".into())), "", "CONNECTED"),
            (Security::tls(Some("stranger".into())), "", "ERROR"),
        ] {
            world.stomp_socket(false, security).expect(
                world,
                &format!("CONNECT {headers}"),
                answer,
            );
        }

        world
            .stomp(APP)
            .expect_refusal(world, "SEND destination:q", "send");

        let [reader, idle] = [world.stomp(APP), world.stomp(APP)];
        reader.expect(world, "SUBSCRIBE id:0 destination:q", "");
        world.set_users(users(&[("app", "q=send")]));
        reader.expect_error(world, "", "receive");

        world.set_users(users(&[("other", "")]));
        idle.expect(world, "", "ERROR");
    });
}

#[test]
fn two_missed_heart_beats_close_the_connection() {
    each(|world| {
        let [c, old] = ["", "accept-version:1.0"]
            .map(|version| world.stomp(&format!("heart-beat:1000,1000 {version}")));
        let silent = world.stomp_socket(true, Security::default());
        world.pass(2000);
        assert_eq!(world.pipes[c.pipe].from_broker, b"\n\n");
        world.pipes[c.pipe].to_broker.push(b'\n');
        world.run();
        world.pass(2000);
        c.expect(world, "", "");
        world.pass(300);
        c.expect_error(world, "", "heart-beats");
        world.pass(600_000);
        silent.expect_error(world, "", "no CONNECT");
        assert_eq!(world.pipes[old.pipe].from_broker, b"");
        world.stop();
        old.expect_error(world, "", "shutting down");
    });
}

#[test]
fn a_client_id_has_one_connection() {
    each(|world| {
        let first = world.stomp("client-id:app");
        let second = world.stomp_socket(true, Security::default());
        second.expect(world, "CONNECT client-id:app", "");
        world.pass(500);
        second.expect_error(world, "", "in use");
        first.expect(world, "DISCONNECT receipt:1", "RECEIPT 1");
        world.stomp("client-id:app");
    });
}

#[test]
fn random_frames_leave_nothing_behind() {
    const FRAMES: [&str; 17] = [
        "SEND destination:/topic/a.* transaction:t receipt:6|x;",
        "SUBSCRIBE id:1 destination:/temp-queue/s selector:a=;",
        "COMMIT transaction:u;",
        "SEND destination:q receipt:1|x;",
        "SEND destination:q transaction:t|y;",
        "SEND destination:/topic/t reply-to:/temp-topic/r;",
        "SEND destination:/temp-queue/r;",
        "COMMIT transaction:t receipt:2; BEGIN transaction:t;",
        "ABORT transaction:t; BEGIN transaction:t;",
        "UNSUBSCRIBE id:0; SUBSCRIBE id:0 destination:q ack:client receipt:3;",
        "UNSUBSCRIBE id:0; SUBSCRIBE id:0 destination:q browser:true;",
        "UNSUBSCRIBE id:0; SUBSCRIBE id:0 destination:/topic/t;",
        "ACK id:ID;",
        "NACK id:ID receipt:4;",
        "ACK id:ID transaction:t;",
        "SEND destination:q persistent:false|z;",
        "DISCONNECT receipt:5;",
    ];

    each(|world| {
        let mut state = 1u64;
        let mut below = |bound: usize| {
            state = state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1);
            (state >> 33) as usize % bound
        };

        for _ in 0..60 {
            let c = world.stomp("");
            let received = c.exchange(world, "SEND destination:q|x; BEGIN transaction:t; SUBSCRIBE id:0 destination:q ack:client",
            );
            for _ in 0..below(20) {
                let id = received[below(received.len())].get("ack");
                c.write(world, &FRAMES[below(FRAMES.len())].replace("ID", id));
                (0..below(4)).for_each(|_| _ = world.turn());
            }

            world.cut_pipe(c.pipe, packhorse_broker::Lost::Eof);
            world.run();
            assert_eq!(
                world.table_sizes().into_iter().find(|(_, size)| *size > 0),
                None
            );
        }
    });
}
