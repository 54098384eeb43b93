//! What clients of ActiveMQ Classic expect beyond the STOMP specification.

use super::drain;
use crate::permissions::users;
use crate::world::each;
use packhorse_access::PasswordHash;
use packhorse_broker::Security;
use packhorse_sasl::scram::Verifier;

#[test]
fn a_line_feed_follows_each_frame_except_over_websocket() {
    each(|world| {
        for (websocket, end) in [(false, "\0\n"), (true, "\0")] {
            let security = Security {
                websocket,
                ..Security::default()
            };
            let c = world.stomp_socket(true, security);
            let queue = format!("destination:q-{websocket}");

            c.write(
                world,
                &format!("CONNECT; SUBSCRIBE {queue} receipt:1; SEND {queue}|x"),
            );
            world.run();
            c.write(world, "ACK");
            world.run();

            let output = String::from_utf8_lossy(&world.pipes[c.pipe].from_broker);
            assert!(
                output.matches(end).count() == 4 && output.ends_with(end),
                "{output:?}"
            );
            assert_eq!(
                output.matches("\0\n").count(),
                if websocket {
                    0
                } else {
                    output.matches('\0').count()
                }
            );
        }
    });
}

#[test]
fn a_boolean_header_may_be_a_number() {
    each(|world| {
        let frames = "SEND destination:q persistent:1|1; SEND destination:q persistent:0|0; \
                      SEND destination:q persistent:True receipt:r|2";
        world.stomp("").expect(world, frames, "RECEIPT r");
        world
            .stomp("")
            .expect(world, "SUBSCRIBE id:0 destination:q browser:1", "1, 0, 2, ");
        world.crash(1);
        drain(world, "q", "1, 2");
    });
}

#[test]
fn credentials_may_be_escaped_or_literal() {
    each(|world| {
        for (password, accepted, refused) in [
            ("a:b", ["a:b", r"a\cb"], r"a\\cb"),
            (r"a\cb", [r"a\cb", r"a\\cb"], "a:b"),
        ] {
            let mut users = users(&[]);
            users.add("app", 0).unwrap().password = Some(PasswordHash {
                argon2id: password.into(),
                scram: Verifier::decoy(b"", "app"),
            });
            world.set_users(users);
            for passcode in accepted {
                world.stomp(&format!("login:app passcode:{passcode}"));
            }
            let c = world.stomp_socket(true, Security::default());
            c.expect_error(
                world,
                &format!("CONNECT login:app passcode:{refused}"),
                "authentication failed",
            );
        }
    });
}

#[test]
fn version_1_0_may_escape_the_colons_of_ids_and_destinations() {
    each(|world| {
        let c = world.stomp("accept-version:1.0");
        c.write(world, r"SEND destination:queue\c//q correlation-id:ID\c7 path:a\cb|1; SEND destination:q correlation-id:ID\c7 path:a\cb|2");
        let got = c.expect(
            world,
            "SUBSCRIBE id:0 destination:q ack:client-individual",
            "1, 2",
        );
        let id = got[0].get("message-id").replace(':', r"\c");
        c.expect(
            world,
            &format!("ACK subscription:0 message-id:{id}; DISCONNECT receipt:d"),
            "RECEIPT d",
        );
        let left = drain(world, "q", "2").remove(0);
        assert_eq!(
            (left.get("correlation-id"), left.get("path")),
            ("ID:7", r"a\cb")
        );
    });
}

#[test]
fn an_escaped_client_id_means_the_same_client() {
    each(|world| {
        let subscribe = "SUBSCRIBE id:0 destination:/topic/t durable-subscription-name:s";
        for (first, second) in [("a:b", r"a\cb"), (r"x\\cy", r"x\cy")] {
            world.stomp(&format!("client-id:{first}")).expect(
                world,
                &format!("{subscribe}; DISCONNECT"),
                "",
            );
            world
                .stomp("")
                .expect(world, "SEND destination:/topic/t|x", "");
            world
                .stomp(&format!("client-id:{second}"))
                .expect(world, subscribe, "x");
        }
    });
}

#[test]
fn a_bare_name_can_mean_an_existing_topic() {
    each(|world| {
        let options = packhorse_broker::Options {
            stomp_bare_topics: true,
            ..packhorse_broker::Options::default()
        };
        world.set_options(&options);

        let [prefixed, bare, sender] = [(); 3].map(|()| world.stomp(""));
        prefixed.expect(world, "SUBSCRIBE id:0 destination:/topic/t", "");
        bare.expect(world, "SUBSCRIBE id:0 destination:t", "");
        sender.expect(world, "SEND destination:t|1", "");
        prefixed.expect(world, "", "1");
        bare.expect(world, "", "1");

        sender.expect(world, "SEND destination:t destination-type:ANYCAST|2", "");
        sender.expect(world, "SEND destination:t|3", "");
        assert_eq!(world.queue("t").counters.ready, 2);
    });
}
