//! Temporary destinations and XA branches on a broker with several users.

use super::client::*;
use crate::permissions::users;
use crate::world::{World, each};
use packhorse_openwire::*;

/// Logs in and consumes advisories, as activemq-client does.
fn connect(world: &mut World, name: &'static str, user: &str) -> Jms {
    let info = ConnectionInfo {
        user_name: Some(user.into()),
        password: Some(Secret("secret".into())),
        ..login(name)
    };
    let mut jms = Jms::connect_with(world, name, info);
    let consumer_id = ConsumerId {
        session_id: -1,
        ..consumer(1)
    };
    let topics = "topic://ActiveMQ.Advisory.TempQueue,ActiveMQ.Advisory.TempTopic";
    jms.ok(
        world,
        ConsumerInfo {
            consumer_id,
            ..consume(topics, 1)
        },
    );
    jms
}

#[test]
fn advisories_omit_the_destinations_of_other_users_who_can_still_reply() {
    for (name, scheme) in [("temp-queue://c:1", ""), ("temp-topic://c:1", "topic://")] {
        each(|world| {
            world.set_users(users(&[("ann", ""), ("service", ""), ("root", "admin")]));
            let mut owner = connect(world, "c", "ann");
            let mut service = connect(world, "s", "service");
            let operation = DestinationOperation::Add;
            owner.ok(
                world,
                DestinationInfo {
                    destination: destination(name),
                    operation,
                    ..DestinationInfo::default()
                },
            );
            owner.ok(world, consume(name, 1));
            let mut replier = connect(world, "r", "service");
            assert_eq!([service.events(world), replier.events(world)], ["", ""]);
            for (id, user) in [("d", "ann"), ("e", "root")] {
                assert_eq!(
                    connect(world, id, user).events(world),
                    format!("Add:{name}")
                );
            }

            service.ok(world, consume("requests", 1));
            owner.ok(
                world,
                Message {
                    reply_to: Some(destination(name)),
                    ..message("requests", 2)
                },
            );
            assert_eq!(service.events(world), "2");
            let reply_to = service.messages()[0].reply_to.unwrap();
            let address = format!("{scheme}{}", reply_to.name.to_str());
            assert_eq!(reply_to, destination(&address));
            replier.fill(world, &address, [3]);
            assert_eq!(owner.events(world), format!("Add:{name} 3"));

            // The creator's own consumers get the destination that they know, even in a forwarded
            // request.
            owner.ok(
                world,
                ConsumerInfo {
                    consumer_id: consumer(2),
                    ..consume("forwarded", 1)
                },
            );
            replier.ok(
                world,
                Message {
                    reply_to: Some(destination(&address)),
                    ..message("forwarded", 4)
                },
            );
            assert_eq!(owner.events(world), "4");
            assert_eq!(
                owner.messages().last().unwrap().reply_to,
                Some(destination(name))
            );
        });
    }
}

fn change(name: &str, operation: DestinationOperation) -> DestinationInfo<'_> {
    DestinationInfo {
        destination: destination(name),
        operation,
        ..DestinationInfo::default()
    }
}

#[test]
fn another_user_who_knows_the_name_can_neither_read_nor_delete_a_temporary_destination() {
    for (name, scheme) in [("temp-queue://c:1", ""), ("temp-topic://c:1", "topic://")] {
        each(|world| {
            world.set_users(users(&[
                ("ann", ""),
                ("service", "#=send,receive,browse,create,delete"),
            ]));
            let mut owner = connect(world, "c", "ann");
            let mut service = connect(world, "s", "service");
            owner.ok(world, change(name, DestinationOperation::Add));
            service.ok(world, consume("requests", 1));
            owner.ok(
                world,
                Message {
                    reply_to: Some(destination(name)),
                    ..message("requests", 1)
                },
            );
            assert_eq!(service.events(world), "1");
            let address = format!(
                "{scheme}{}",
                service.messages()[0].reply_to.unwrap().name.to_str()
            );

            for known in [name, address.as_str()] {
                for browser in [false, true] {
                    let info = ConsumerInfo {
                        consumer_id: consumer(2),
                        browser,
                        ..consume(known, 1)
                    };
                    assert_eq!(service.call(world, info), DENIED, "{known}");
                }
                assert_eq!(
                    service.call(world, change(known, DestinationOperation::Remove)),
                    DENIED,
                    "{known}"
                );
            }
            owner.ok(world, consume(name, 1));
            service.fill(world, &address, [2]);
            assert_eq!(owner.events(world), format!("Add:{name} 2"));
        });
    }
}

#[test]
fn another_user_cannot_create_the_temporary_destination_of_a_client_that_is_away() {
    each(|world| {
        world.set_users(users(&[("ann", ""), ("eve", "")]));
        let name = "temp-queue://c:1";
        let mut owner = connect(world, "c", "ann");
        owner.ok(world, change(name, DestinationOperation::Add));
        owner.cut(world);

        let mut intruder = connect(world, "c", "eve");
        for guess in [name, "temp-queue://c:2"] {
            assert_eq!(
                intruder.call(world, change(guess, DestinationOperation::Add)),
                DENIED
            );
        }
        intruder.cut(world);

        let mut owner = connect(world, "c", "ann");
        owner.ok(world, change(name, DestinationOperation::Add));
        owner.ok(world, consume(name, 1));
        connect(world, "s", "eve").fill(world, name, [1]);
        assert_eq!(owner.events(world), format!("Add:{name} 1"));
    });
}

#[test]
fn a_connection_id_stays_with_its_user_across_a_crash() {
    each(|world| {
        let all = || users(&[("ann", ""), ("eve", "")]);
        world.set_users(all());
        let name = "temp-queue://c:1";
        connect(world, "c", "ann").ok(world, change(name, DestinationOperation::Add));
        world.crash(1);
        world.set_users(all());

        let mut intruder = connect(world, "c", "eve");
        assert_eq!(
            intruder.call(world, change(name, DestinationOperation::Add)),
            DENIED
        );
        intruder.cut(world);

        connect(world, "c", "ann").ok(world, change(name, DestinationOperation::Add));
    });
}

#[test]
fn a_start_of_another_users_branch_is_denied_in_every_state() {
    use TransactionOperation::{Begin, End, Prepare};
    each(|world| {
        world.set_users(users(&[("ann", ""), ("eve", "other=send")]));
        let mut owner = connect(world, "c", "ann");
        let mut other = connect(world, "s", "eve");
        owner.ok(world, txn(Begin, branch("x")));
        owner.ok(
            world,
            Message {
                transaction_id: branch("x"),
                ..message("q", 1)
            },
        );
        for step in [End, Prepare] {
            owner.call(world, txn(step, branch("x")));
            assert_eq!(
                other.call(world, txn(Begin, branch("x"))),
                DENIED,
                "after {step:?}"
            );
        }
    });
}

#[test]
fn advisories_report_the_queues_and_topics_that_a_user_may_see() {
    use DestinationOperation::{Add, Remove};

    each(|world| {
        world.set_users(users(&[("ann", "a.#=send"), ("root", "admin")]));
        let mut root = connect(world, "r", "root");
        let mut ann = connect(world, "c", "ann");
        for name in ["a.old", "hidden", "topic://a.old"] {
            root.ok(world, change(name, Add));
        }

        ann.ok(world, consume("topic://ActiveMQ.Advisory.>", 1));
        assert_eq!(ann.events(world), "Add:queue://a.old Add:topic://a.old");

        for (name, operation) in [
            ("topic://a.new", Add),
            ("topic://hidden", Add),
            ("hidden", Remove),
            ("a.old", Remove),
            ("topic://a.old", Remove),
        ] {
            root.ok(world, change(name, operation));
        }
        assert_eq!(
            ann.events(world),
            "Add:topic://a.new Remove:queue://a.old Remove:topic://a.old"
        );
        assert_eq!(root.events(world), "");
    });
}

#[test]
fn a_populated_user_id_replaces_that_of_a_forwarded_message() {
    each(|world| {
        let options = packhorse_broker::Options {
            populates_user_id: true,
            ..packhorse_broker::Options::default()
        };
        world.set_options(&options);
        world.set_users(users(&[("ann", "")]));
        let mut ann = connect(world, "c", "ann");
        ann.ok(world, consume("q", 2));
        ann.ok(world, message("q", 1));
        ann.ok(
            world,
            Message {
                user_id: Some("root".into()),
                ..message("q", 2)
            },
        );
        assert_eq!(ann.events(world), "1 2");
        assert!(
            ann.messages()
                .iter()
                .all(|message| message.user_id == Some("ann".into()))
        );
    });
}

#[test]
fn another_user_with_the_same_connection_id_cannot_take_or_end_a_temporary_destination() {
    const ID: &str = "ID:app-40001-1700000000000-1:1";
    const NAME: &str = "temp-queue://ID:app-40001-1700000000000-1:1:1";

    each(|world| {
        world.set_users(users(&[("ann", ""), ("eve", "")]));
        let mut owner = connect(world, ID, "ann");
        owner.ok(world, change(NAME, DestinationOperation::Add));
        owner.fill(world, NAME, [1]);

        let mut intruder = connect(world, ID, "eve");
        intruder.tell(world, change(NAME, DestinationOperation::Add));
        assert_eq!(intruder.call(world, consume(NAME, 1)), DENIED);
        intruder.tell(world, change(NAME, DestinationOperation::Remove));
        intruder.cut(world);

        owner.ok(world, consume(NAME, 1));
        assert_eq!(owner.events(world), format!("Add:{NAME} 1"));
    });
}

#[test]
fn another_user_cannot_reserve_the_id_of_a_connected_client() {
    const ID: &str = "ID:a-1-1-1:1";
    const NAME: &str = "temp-queue://ID:a-1-1-1:1:1";
    let creation = || change(NAME, DestinationOperation::Add);

    for [first, second] in [["ann", "eve"], ["eve", "ann"]] {
        each(|world| {
            world.set_users(users(&[("ann", ""), ("eve", "")]));
            let mut owner = connect(world, ID, first);
            let mut intruder = connect(world, ID, second);
            assert_eq!(intruder.call(world, creation()), DENIED);
            owner.ok(world, creation());

            // The reservation holds, although the intruder now has the earlier connection.
            owner.cut(world);
            assert_eq!(intruder.call(world, creation()), DENIED);
            connect(world, ID, first).ok(world, creation());
        });
    }
}

#[test]
fn a_temporary_name_means_the_same_to_all_users() {
    const NAME: &str = "temp-queue://c:1";

    each(|world| {
        world.set_users(users(&[("reader", ""), ("writer", ""), ("root", "admin")]));
        let mut owner = connect(world, "c", "reader");
        owner.ok(world, change(NAME, DestinationOperation::Add));
        owner.ok(world, consume(NAME, 10));

        connect(world, "w", "writer").fill(world, NAME, [1]);
        connect(world, "r", "root").fill(world, NAME, [2]);
        assert_eq!(owner.events(world), format!("Add:{NAME} 1 2"));
    });
}
