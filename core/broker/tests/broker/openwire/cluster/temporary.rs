//! A temporary destination works from every node.

use super::*;
use crate::permissions::users;
use crate::temporary::{QUEUE, TOPIC, create};
use crate::world::Msg;
use DestinationOperation::{Add, Remove};

/// The connection ids are those that activemq-client generates, which need no claim on other nodes.
const OWNER: &str = "ID:owner-1-1-1:1";
const NAME: &str = "temp-queue://ID:owner-1-1-1:1:1";
const TOPIC_NAME: &str = "temp-topic://ID:owner-1-1-1:1:2";

fn change(name: &str, operation: DestinationOperation) -> DestinationInfo<'_> {
    DestinationInfo {
        destination: destination(name),
        operation,
        ..DestinationInfo::default()
    }
}

fn sender(name: &str) -> ProducerInfo<'_> {
    ProducerInfo {
        producer_id: producer(2),
        destination: Some(destination(name)),
        ..ProducerInfo::default()
    }
}

fn requester(mesh: &mut Mesh, node: usize, name: &str, user: Option<&str>) -> Client {
    let mut owner = Client::connect(mesh, node, OWNER, user);
    owner.ok(mesh, change(name, Add));
    owner.ok(mesh, consume(name, 100));
    owner.events(mesh);
    owner
}

/// Sends a request, and returns the reply-to as the service gets it.
fn ask(mesh: &mut Mesh, from: &mut Client, service: &mut Client, reply_to: &str) -> String {
    service.ok(mesh, consume("requests", 10));
    from.ok(
        mesh,
        Message {
            reply_to: Some(destination(reply_to)),
            ..message("requests", 9)
        },
    );
    mesh.pass(3_000);
    assert_eq!(service.events(mesh), "9");
    service
        .jms
        .messages()
        .last()
        .unwrap()
        .reply_to
        .unwrap()
        .to_string()
        .replace("queue://$", "$")
}

#[test]
fn a_chosen_name_is_announced_before_it_is_confirmed_and_works_until_it_is_deleted() {
    for name in [NAME, TOPIC_NAME] {
        clusters(|mesh| {
            let mut owner = Client::connect(mesh, A, OWNER, None);
            let mut other = Client::connect(mesh, B, "b", None);
            let announce = |mesh: &mut Mesh, owner: &mut Client, other: &mut Client, operation| {
                mesh.muted.push(B);
                let id = owner.request(mesh, change(name, operation));
                assert_eq!(owner.result(mesh, id), PENDING);
                assert_eq!(other.events(mesh), format!("{operation:?}:{name}"));
                mesh.muted.clear();
                assert_eq!(owner.result(mesh, id), OK);
            };
            announce(mesh, &mut owner, &mut other, Add);
            let mut late = Client::connect(mesh, C, "c", None);
            assert_eq!(late.events(mesh), format!("Add:{name}"));
            owner.ok(mesh, consume(name, 10));
            other.ok(mesh, sender(name));
            other.ok(
                mesh,
                Message {
                    producer_id: producer(2),
                    ..message(name, 1)
                },
            );
            late.ok(mesh, message(name, 2));
            assert_eq!(owner.events(mesh), format!("Add:{name} 1 2"));
            assert_eq!(
                [
                    other.call(mesh, consume(name, 1)),
                    other.call(mesh, change(name, Remove))
                ],
                [DENIED; 2]
            );
            assert_eq!(ask(mesh, &mut other, &mut late, name), name);

            announce(mesh, &mut owner, &mut other, Remove);
            assert_eq!(
                other.call(
                    mesh,
                    Message {
                        producer_id: producer(2),
                        ..message(name, 3)
                    }
                ),
                NO_DESTINATION
            );
            assert_eq!(late.call(mesh, sender(name)), NO_DESTINATION);
            assert_eq!(
                late.call(mesh, message("temp-queue://never:1", 4)),
                NO_DESTINATION
            );
        });
    }
}

#[test]
fn a_destination_of_an_amqp_client_serves_all_protocols() {
    for (kind, scheme) in [(QUEUE, "temp-queue"), (TOPIC, "temp-topic")] {
        clusters(|mesh| {
            let owner = amqp(mesh, A, "owner");
            let other = amqp(mesh, B, "other");
            let (link, _) = create(&mut mesh[A], owner, kind);
            let mut jms = Client::connect(mesh, C, "c", None);
            let stomp = mesh[B].stomp("");
            let address = mesh[A][owner].links[link].address.clone();
            let r = mesh[A][owner].receiver(&address, 10);
            assert_eq!(jms.events(mesh), format!("Add:{scheme}://{address}"));
            let thief = mesh[B][other].receiver(&address, 1);
            let s = mesh[B][other].sender(&address);
            mesh[B][other].send(s, Msg::new(1).bytes());
            stomp.write(
                &mut mesh[B],
                &format!("SEND destination:/remote-{scheme}/{address}|x"),
            );
            jms.ok(mesh, message(&format!("{scheme}://{address}"), 2));
            assert_eq!(mesh[A][owner].links[r].got.len(), 3);

            mesh[A][owner].close();
            mesh.run();
            let late = mesh[B][other].sender(&address);
            mesh.run();
            let errors =
                [thief, s, late].map(|link| mesh[B][other].links[link].ended.clone().unwrap());
            assert_eq!(
                errors,
                [
                    "amqp:unauthorized-access",
                    "amqp:resource-deleted",
                    "amqp:not-found"
                ]
            );
        });
    }
}

#[test]
fn replies_go_round_a_broken_link() {
    clusters(|mesh| {
        break_link(mesh);
        let mut owner = requester(mesh, A, NAME, None);
        let mut other = Client::connect(mesh, C, "c", None);
        other.ok(mesh, message(NAME, 1));
        mesh.pass(2_000);
        assert_eq!(owner.events(mesh), "1");
        owner.ok(mesh, change(NAME, Remove));
        assert_eq!(other.events(mesh), format!("Add:{NAME} Remove:{NAME}"));
    });
}

#[test]
#[ignore = "needs an optimized build"]
fn a_partition_holds_replies_and_denies_no_destination() {
    clusters(|mesh| {
        let mut owner = requester(mesh, A, NAME, None);
        let mut other = Client::connect(mesh, B, "b", None);
        isolate(mesh, A);
        other.ok(mesh, message(NAME, 1));
        mesh.pass(45_000);
        owner.ok(mesh, change(TOPIC_NAME, Add));
        assert_eq!(
            [
                other.call(mesh, message(TOPIC_NAME, 2)),
                other.call(mesh, sender(TOPIC_NAME))
            ],
            [FAILED; 2]
        );
        assert!(
            other
                .jms
                .error
                .contains("node \"a\" may have it and is unreachable"),
            "{}",
            other.jms.error
        );
        heal(mesh);
        assert_eq!(owner.events(mesh), format!("Add:{TOPIC_NAME} 1"));
        assert_eq!(other.events(mesh), format!("Add:{NAME} Add:{TOPIC_NAME}"));

        mesh.crash(A);
        mesh.pass(10_000);
        assert_eq!(
            other.events(mesh),
            format!("Remove:{NAME} Remove:{TOPIC_NAME}")
        );
        assert_eq!(other.call(mesh, message(NAME, 3)), NO_DESTINATION);
    });
}

#[test]
fn a_node_that_has_not_got_the_announcement_asks() {
    clusters(|mesh| {
        let mut owner = Client::connect(mesh, A, OWNER, None);
        let mut other = Client::connect(mesh, B, "b", None);
        mesh.muted.push(A);
        let id = owner.request(mesh, change(TOPIC_NAME, Add));
        mesh.pass(2_000);
        assert_eq!(owner.result(mesh, id), OK);
        owner.ok(mesh, change(NAME, Add));
        owner.ok(mesh, consume(NAME, 10));
        owner.events(mesh);
        let id = other.request(mesh, message(NAME, 1));
        assert_eq!(other.result(mesh, id), PENDING);
        mesh.muted.clear();
        assert_eq!([other.result(mesh, id), owner.events(mesh)], [OK, "1"]);
    });
}

fn set_users(mesh: &mut Mesh) {
    for node in [A, B, C] {
        mesh[node].set_users(users(&[("ann", ""), ("eve", ""), ("root", "admin")]));
    }
}

#[test]
fn another_user_can_reply_but_neither_see_nor_take_the_destination() {
    clusters(|mesh| {
        set_users(mesh);
        let mut owner = requester(mesh, A, NAME, Some("ann"));
        let mut eve = Client::connect(mesh, B, "b", Some("eve"));
        for (id, user) in [("c", "ann"), ("d", "root")] {
            assert_eq!(
                Client::connect(mesh, C, id, Some(user)).events(mesh),
                format!("Add:{NAME}")
            );
        }

        let address = ask(mesh, &mut owner, &mut eve, NAME);
        assert!(address.starts_with("$temp.queue."), "{address}");
        eve.ok(mesh, message(&address, 1));
        assert_eq!(owner.events(mesh), "1");

        assert_eq!(
            eve.call(
                mesh,
                ConsumerInfo {
                    consumer_id: consumer(2),
                    ..consume(&address, 1)
                }
            ),
            DENIED
        );

        owner.jms.cut(&mut mesh[A]);
        assert_eq!(eve.events(mesh), "");
        assert_eq!(
            Client::connect(mesh, C, OWNER, Some("eve")).call(mesh, change(NAME, Add)),
            DENIED
        );
    });
}

#[test]
fn another_user_cannot_reserve_the_id_of_a_client_on_any_node() {
    for node in [A, B] {
        clusters(|mesh| {
            set_users(mesh);
            let mut owner = Client::connect(mesh, A, OWNER, Some("eve"));
            mesh.pass(1_000);

            let mut intruder = Client::connect(mesh, node, OWNER, Some("ann"));
            assert_eq!(intruder.call(mesh, change(NAME, Add)), DENIED);
            owner.ok(mesh, change(NAME, Add));
        });
    }
}

#[test]
fn replies_follow_a_client_that_fails_over() {
    clusters(|mesh| {
        set_users(mesh);
        let mut owner = requester(mesh, A, NAME, Some("ann"));
        let mut eve = Client::connect(mesh, B, "b", Some("eve"));
        let address = ask(mesh, &mut owner, &mut eve, NAME);
        eve.ok(mesh, sender(&address));
        isolate(mesh, A);
        owner.jms.cut(&mut mesh[A]);
        let mut owner = requester(mesh, C, NAME, Some("ann"));
        eve.ok(
            mesh,
            Message {
                producer_id: producer(2),
                ..message(&address, 1)
            },
        );
        heal(mesh);
        eve.ok(mesh, message(&address, 2));
        assert_eq!(owner.events(mesh), "1 2");
    });
}
