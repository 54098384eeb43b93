//! One user cannot take over another's links, branches, commit tokens or producer numbers.

use crate::coordinator::{
    ask, commit, controlled, declare, end, forget, prepare, recover, rollback, start,
};
use crate::permissions::{connect, state, users};
use crate::world::{C, World, each, number};
use packhorse_amqp10::producer::Opening;
use packhorse_amqp10::transaction::{Request, TxCommit, TxStatus, flags};
use packhorse_model::ShardId;
use packhorse_store::Store;

const REJECTED: &str = "rejected amqp:unauthorized-access";
const USERS: &[(&str, &str)] = &[
    ("ann", ""),
    ("bob", ""),
    ("root", "admin"),
    ("manager", "q=manage"),
    ("other", "r=all"),
];

/// Sends one message to `q` in a branch, and ends the work.
fn work(world: &mut World, (c, control): (C, usize), xid: &[u8]) {
    let s = world[c].sender("q");
    assert_eq!(start(world, c, control, xid, flags::NONE), "declared");
    let txn = world[c].links[control].declared.last().unwrap().clone();
    world[c].send_in(&txn, s, number(1), false);
    world.run();
    assert_eq!(end(world, c, control, xid, flags::SUCCESS), "xa 0");
}

fn crash(world: &mut World) {
    world.crash(1);
    world.set_users(users(USERS));
}

#[test]
fn the_same_client_id_and_link_name_take_over_only_ones_own_link() {
    each(|world| {
        world.set_users(users(USERS));
        let (ann, _) = connect(world, "ann");
        let link = world[ann].receiver("q", 1);
        for (user, expected) in [
            ("bob", "open"),
            ("root", "open"),
            ("ann", "amqp:link:stolen"),
        ] {
            let (c, _) = connect(world, user);
            world[c].receiver("q", 1);
            assert_eq!(state(world, ann, link), expected, "{user}");
        }
    });
}

#[test]
fn a_branch_is_for_its_owner_and_managers_also_after_a_crash() {
    for decider in ["ann", "root", "manager"] {
        each(|world| {
            let is_protected = |world: &mut World| {
                for user in ["bob", "other"] {
                    let (c, control) = connect(world, user);
                    assert!(recover(world, c, control).is_empty());
                    let starts = [flags::NONE, flags::JOIN, flags::RESUME]
                        .map(|flags| start(world, c, control, b"x", flags));
                    assert_eq!(starts, [REJECTED; 3]);
                    assert_eq!(end(world, c, control, b"x", flags::FAIL), REJECTED);
                    assert_eq!(
                        [prepare, rollback, forget].map(|verb| verb(world, c, control, b"x")),
                        [REJECTED; 3]
                    );
                    assert_eq!(
                        [false, true].map(|one_phase| commit(world, c, control, b"x", one_phase)),
                        [REJECTED; 2]
                    );
                }
            };

            world.set_users(users(USERS));
            let ann = connect(world, "ann");
            work(world, ann, b"x");
            is_protected(world);

            assert_eq!(prepare(world, ann.0, ann.1, b"x"), "xa 0");
            crash(world);
            is_protected(world);

            let (c, control) = connect(world, decider);
            assert_eq!(recover(world, c, control), [b"x"]);
            assert_eq!(commit(world, c, control, b"x", false), "xa 0");
            assert_eq!(world.queue("q").counters.ready, 1);
        });
    }
}

#[test]
fn a_branch_from_before_users_is_for_those_who_could_do_its_work() {
    each(|world| {
        let guest = controlled(world, "app");
        work(world, guest, b"x");
        assert_eq!(prepare(world, guest.0, guest.1, b"x"), "xa 0");
        crash(world);
        for (user, listed, answer) in [("other", 0, REJECTED), ("bob", 1, "xa 0")] {
            let (c, control) = connect(world, user);
            assert_eq!(recover(world, c, control).len(), listed);
            assert_eq!(commit(world, c, control, b"x", false), answer);
        }
    });
}

#[test]
fn a_new_account_of_the_owners_name_needs_the_rights_for_the_branchs_work() {
    each(|world| {
        world.set_users(users(USERS));
        let (c, control) = connect(world, "ann");
        work(world, (c, control), b"x");
        assert_eq!(prepare(world, c, control, b"x"), "xa 0");
        world.crash(1);

        for (rights, listed, answer) in [("r=all", 0, REJECTED), ("q=send", 1, "xa 0")] {
            let mut successor = users(&[("ann", rights)]);
            successor.get_mut("ann").unwrap().id = 1;
            world.set_users(successor);

            let (c, control) = connect(world, "ann");
            assert_eq!(recover(world, c, control).len(), listed);
            assert_eq!(commit(world, c, control, b"x", false), answer);
        }
        assert_eq!(world.queue("q").counters.ready, 1);
    });
}

#[test]
fn revocation_fails_an_idle_branch_but_not_a_prepared_one() {
    each(|world| {
        world.set_users(users(USERS));
        let (c, control) = connect(world, "ann");
        work(world, (c, control), b"idle");
        work(world, (c, control), b"prepared");
        assert_eq!(prepare(world, c, control, b"prepared"), "xa 0");
        world.set_users(users(&[("ann", "r=send")]));
        assert_eq!(prepare(world, c, control, b"idle"), "xa 104");
        assert_eq!(commit(world, c, control, b"prepared", false), "xa 0");
        assert_eq!(world.queue("q").counters.ready, 1);
    });
}

#[test]
fn a_commit_token_cannot_be_fenced_or_read_by_another_user() {
    each(|world| {
        world.set_users(users(USERS));
        let broker = world.memory.handle(ShardId(0)).broker().0;
        let session = [7; 16];
        let counter = 0;

        let status = |world: &mut World, user| {
            let (c, control) = connect(world, user);
            ask(
                world,
                c,
                control,
                &Request::TxStatus(TxStatus {
                    broker,
                    session,
                    counter,
                }),
            )
            .to_lowercase()
        };

        let (c, control) = connect(world, "ann");
        let s = world[c].sender("q");
        let txn = declare(world, c, control);
        world[c].send_in(&txn, s, number(1), false);

        assert!(status(world, "bob").contains("expired"));
        assert_eq!(
            ask(
                world,
                c,
                control,
                &Request::TxCommit(TxCommit {
                    txn_id: &txn,
                    broker,
                    session,
                    counter
                })
            ),
            "accepted"
        );

        crash(world);
        assert!(status(world, "bob").contains("expired"));
        assert!(status(world, "ann").contains("committed"));
    });
}

#[test]
fn another_users_producer_numbers_suppress_no_message() {
    each(|world| {
        for (user, next, depth) in [("bob", 0, 1), ("ann", 0, 2), ("ann", 1, 2)] {
            crash(world);
            let (c, _) = connect(world, user);
            let s = world[c].numbered_sender(
                "q",
                Opening {
                    producer: [7; 16],
                    lowest: 0,
                    next,
                },
            );
            world.run();
            world[c].send_numbered(s, number(0), 0, 0);
            world.run();
            assert_eq!(
                (world[c].confirmed(s).len(), world.queue("q").counters.depth),
                (1, depth)
            );
        }
    });
}
