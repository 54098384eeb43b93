//! Who may replay and restore, and who sees the messages of a deleted queue.

use super::undo::{delete, plain_delete, purge, restorable, restore, restore_to};
use super::{RETAIN, complete, consume, jobs, replay, replay_to, request};
use crate::address_settings::{declaration, declare};
use crate::amqp091::client::Rabbit;
use crate::amqp091::virtual_hosts::put_host;
use crate::permissions::anycast::put_on_secret;
use crate::permissions::{run_as, users};
use crate::world::{Msg, each};
use packhorse_broker::{
    Command, ReplayCommand, ReplayState, RetainedCommand, RetainedRange, RoutingCommand,
};

#[test]
fn a_replay_needs_manage_and_send_for_as_long_as_it_runs() {
    each(|world| {
        consume(world, (0..3).map(Msg::new));
        declare(world, "small", "max_messages=1");
        world.set_users(users(&[
            ("ops", "q=manage small=send"),
            ("app", "#=send,receive,browse"),
        ]));

        assert_eq!(run_as(world, "app", replay("q")), "forbidden");
        assert_eq!(run_as(world, "app", replay("absent")), "forbidden");
        assert_eq!(run_as(world, "ops", replay("q")), "forbidden");
        assert_eq!(run_as(world, "ops", replay_to("small")), "done");

        let id = jobs(world)[0].id;
        assert_eq!(
            run_as(world, "app", ReplayCommand::Cancel(id).on("")),
            "replay-not-found"
        );
        world.set_users(users(&[("ops", "small=send")]));
        world.pass(1_000);
        assert_eq!(jobs(world)[0].state, ReplayState::Failed);
    });
}

#[test]
fn a_selector_needs_browse() {
    each(|world| {
        world.fill("q", 0..3);
        world.ask(purge("q"));
        world.set_users(users(&[
            ("blind", "q=manage,send"),
            ("reader", "q=manage,send,browse"),
        ]));

        let guess = request(|request| {
            request.selector = Some("x LIKE 's%'".into());
            request.is_dry_run = true;
        });
        for command in [
            ReplayCommand::Replay(guess.clone()),
            ReplayCommand::Restore(guess),
        ] {
            assert_eq!(run_as(world, "blind", command.clone().on("q")), "forbidden");
            assert_eq!(run_as(world, "reader", command.on("q")), "done");
        }
    });
}

#[test]
fn a_new_owner_of_the_name_gets_no_purged_message_of_an_ended_queue() {
    each(|world| {
        world.fill("q", 0..3);
        world.ask(purge("q"));
        world.ask(plain_delete("q"));
        world.set_users(users(&[("ann", "admin"), ("new", "q=create,manage,send")]));
        assert_eq!(run_as(world, "new", declaration("q", "")), "done");

        assert_eq!(run_as(world, "new", restore("q")), "nothing-to-restore");
        assert_eq!(run_as(world, "ann", restore("q")), "name-taken");
        assert_eq!(world.queue("q").counters.depth, 0);
        assert_eq!(run_as(world, "ann", restore_to("other")), "done");
    });
}

#[test]
fn whoever_may_purge_may_undo_it() {
    each(|world| {
        world.fill("q", 0..3);
        world.set_users(users(&[("ops", "q=manage"), ("app", "")]));
        assert_eq!(run_as(world, "app", purge("q")), "forbidden");
        assert_eq!(run_as(world, "ops", purge("q")), "done");

        assert_eq!(run_as(world, "app", restore("q")), "forbidden");
        assert_eq!(run_as(world, "ops", restore_to("other")), "forbidden");
        assert_eq!(run_as(world, "ops", restore("q")), "done");
        world.pass(50);
        assert_eq!(world.queue("q").counters.depth, 3);
    });
}

#[test]
fn a_new_owner_of_a_name_never_sees_its_predecessors_messages() {
    const ALL: &str = "#=create,delete,manage,send,receive,browse";
    for had_rights in [false, true] {
        each(|world| {
            world.set_users(users(&[
                ("old", ALL),
                ("new", if had_rights { ALL } else { "other=send" }),
            ]));
            assert_eq!(run_as(world, "old", declaration("q", RETAIN)), "done");
            Rabbit::connect_as(world, "old").expect(world, "send - q secret", "");
            let browse = Command::from(RetainedCommand::Scan(
                world.queue("q").id,
                RetainedRange::default(),
            ));
            world.ask(delete("q"));

            world.set_users(users(&[("old", ALL), ("new", ALL)]));
            if !had_rights {
                assert_eq!(run_as(world, "new", restore("q")), "nothing-to-restore");
                assert_eq!(run_as(world, "new", replay_to("other")), "queue-not-found");
            }

            assert_eq!(run_as(world, "new", declaration("q", RETAIN)), "done");
            assert_eq!(run_as(world, "new", browse.clone()), "forbidden");
            assert_eq!(run_as(world, "new", restore_to("q")), "nothing-to-restore");
            assert_eq!(run_as(world, "new", replay("q")), "done");
            assert_eq!(world.refused(restore("q")), "name-taken");

            assert_eq!(run_as(world, "old", browse), "done");
            assert_eq!(run_as(world, "old", restore_to("mine")), "done");
            world.pass(50);
            assert_eq!(
                ["q", "mine"].map(|name| world.queue(name).counters.depth),
                [0, 1]
            );
        });
    }
}

#[test]
fn an_exclusive_queue_does_not_return_as_a_public_one() {
    each(|world| {
        Rabbit::connect(world).expect(world, "queue q +exclusive; send - q secret", "");
        world.ask(delete("q"));
        assert_eq!(world.refused(restore("q")), "queue-was-exclusive");
        assert_eq!(complete(world, restore_to("other")).messages, 1);
    });
}

#[test]
fn deleted_queues_end_with_their_virtual_host() {
    each(|world| {
        world.ask(put_host("a", None));
        Rabbit::enter(world, "guest", "a", "").expect(world, "queue q; send - q secret", "");
        world.ask(delete("vhost:a.q"));
        assert_eq!(restorable(world).len(), 1);

        world.ask(Command::Routing(RoutingCommand::HostDelete("a".into())));
        world.ask(put_host("a", None));
        assert_eq!(world.refused(restore("vhost:a.q")), "nothing-to-restore");
    });
}

#[test]
fn a_restore_into_a_new_owners_queue_gives_it_only_those_messages() {
    const ALL: &str = "#=create,delete,manage,send,receive,browse";
    each(|world| {
        world.set_users(users(&[("old", ALL), ("new", ALL)]));
        assert_eq!(run_as(world, "old", declaration("q", RETAIN)), "done");
        Rabbit::connect_as(world, "old").expect(
            world,
            "send - q secret public; get q +no-ack",
            "secret",
        );
        let browse = Command::from(RetainedCommand::Scan(
            world.queue("q").id,
            RetainedRange::default(),
        ));
        world.ask(delete("q"));

        assert_eq!(run_as(world, "new", declaration("q", RETAIN)), "done");
        assert_eq!(complete(world, restore_to("q")).messages, 1);

        assert_eq!(run_as(world, "new", browse), "forbidden");
        assert_eq!(run_as(world, "new", replay("q")), "done");
        world.pass(50);
        assert_eq!(world.queue("q").counters.depth, 1);
    });
}

#[test]
fn only_an_administrator_replays_a_queue_that_a_client_has_deleted_and_declared_again() {
    let from_deleted = || {
        super::replay_with(|request| {
            request.is_from_deleted = true;
            request.to = Some("q".into());
        })
    };
    each(|world| {
        world.ask(declaration("q", RETAIN));
        Rabbit::connect(world).exchange(world, "send - q a b; get q +no-ack; delete q; queue q");
        world.pass(100);
        world.set_users(users(&[("ann", "admin"), ("new", "q=manage,send,browse")]));

        assert_eq!(run_as(world, "new", from_deleted()), "queue-not-found");
        assert_eq!(run_as(world, "ann", from_deleted()), "done");
        world.pass(50);
        assert_eq!(world.queue("q").counters.depth, 2);
    });
}

#[test]
fn a_replay_ends_with_the_right_on_an_anycast_address() {
    for queue in ["q", "small"] {
        each(|world| {
            consume(world, (0..3).map(Msg::new));
            declare(world, "small", "max_messages=1");
            put_on_secret(world, queue);
            world.set_users(users(&[("ops", "q=manage small=send secret=manage,send")]));
            assert_eq!(run_as(world, "ops", replay_to("small")), "done");

            world.set_users(users(&[("ops", "q=manage small=send")]));
            world.pass(1_000);
            assert_eq!(jobs(world)[0].state, ReplayState::Failed);
        });
    }
}

#[test]
fn a_deleted_queue_keeps_its_anycast_address() {
    each(|world| {
        world.fill("q", 0..3);
        put_on_secret(world, "q");
        let with_address = users(&[("ops", "q=all secret=manage")]);
        let without_address = users(&[("ops", "q=all")]);
        world.set_users(with_address.clone());
        world.ask(delete("q"));

        world.set_users(without_address.clone());
        assert_eq!(run_as(world, "ops", restore("q")), "nothing-to-restore");

        world.set_users(with_address);
        assert_eq!(run_as(world, "ops", restore("q")), "done");
        world.pass(50);
        assert_eq!(world.queue("q").counters.depth, 3);

        world.set_users(without_address);
        assert_eq!(run_as(world, "ops", purge("q")), "forbidden");
    });
}

#[test]
fn a_restore_ends_with_the_right_on_a_former_anycast_address() {
    each(|world| {
        world.fill("q", 0..3);
        declare(world, "small", "max_messages=1");
        put_on_secret(world, "q");
        world.set_users(users(&[("ops", "q=manage small=send secret=manage")]));
        world.ask(delete("q"));
        assert_eq!(run_as(world, "ops", restore_to("small")), "done");

        world.set_users(users(&[("ops", "q=manage small=send")]));
        world.pass(1_000);
        assert_eq!(jobs(world)[0].state, ReplayState::Failed);
    });
}
