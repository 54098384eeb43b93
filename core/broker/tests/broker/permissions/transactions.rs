//! A transaction depends on the rights on what it has addressed, until it is prepared.

use super::{connect, users};
use crate::amqp091::client::Rabbit;
use crate::coordinator::{commit, end, prepare, start};
use crate::forwarding::rule;
use crate::world::{World, each, number};
use packhorse_access::{Group, Policy, Provider};
use packhorse_amqp10::transaction::flags;

/// Sends a message in each of two branches, and prepares one of them.
fn send_in_branches(world: &mut World, user: &str, address: &str) {
    let (c, control) = connect(world, user);
    let sender = world[c].sender(address);
    for branch in [b"idle", b"safe"] {
        start(world, c, control, branch, 0);
        let txn = world[c].links[control].declared.last().unwrap().clone();
        world[c].send_in(&txn, sender, number(1), false);
        world.run();
        assert_eq!(end(world, c, control, branch, flags::SUCCESS), "xa 0");
    }

    assert_eq!(prepare(world, c, control, b"safe"), "xa 0");
    world[c].detach(sender, true);
    world.run();
}

fn commit_branches(world: &mut World, user: &str, is_revoked: bool) {
    let (c, control) = connect(world, user);
    assert_eq!(commit(world, c, control, b"safe", false), "xa 0");

    let answer = commit(world, c, control, b"idle", true);
    assert_eq!(answer != "xa 0", is_revoked, "{answer}");
    assert_eq!(
        world.queue("q").counters.depth,
        if is_revoked { 1 } else { 2 }
    );
}

#[test]
fn a_branch_needs_the_right_on_its_exchange_or_on_the_source_of_a_redirect() {
    for address in ["source", "/exchanges//source", "/exchanges/amq.fanout/k"] {
        for is_revoked in [false, true] {
            each(|world| {
                let granted = "source=send amq.fanout=send";
                world.declare("source");
                world.set_users(users(&[("root", "admin"), ("ann", granted)]));
                Rabbit::connect_as(world, "root").expect(world, "queue q; bind amq.fanout q -", "");
                world.ask(rule("source > q"));
                send_in_branches(world, "ann", address);

                let rights = if is_revoked { "other=send" } else { granted };
                world.set_users(users(&[("ann", rights)]));
                commit_branches(world, "ann", is_revoked);
            });
        }
    }
}

#[test]
fn a_local_transaction_needs_the_right_on_a_source_without_a_queue() {
    each(|world| {
        world.declare("q");
        world.ask(rule("source > q"));
        world.set_users(users(&[("ann", "source=send q=send")]));
        let mut ann = Rabbit::connect_as(world, "ann");
        ann.expect(
            world,
            "transacted; send - source x; commit; send - source y",
            "",
        );

        world.set_users(users(&[("ann", "q=send")]));
        ann.expect(world, "commit", "406");
        assert_eq!(world.queue("q").counters.depth, 1);
    });
}

fn grant_to_group(world: &mut World, queue: &str) {
    let mut group = Group {
        name: "a".into(),
        ..Group::default()
    };
    group
        .grants
        .grant(queue.parse().unwrap(), "send".parse().unwrap())
        .unwrap();

    let policy = Policy {
        providers: vec![Provider::Oidc],
        groups: vec![group],
        ..Policy::default()
    };
    world.set_access(Some(users(&[("root", "admin")])), policy);
}

#[test]
fn a_branch_needs_the_groups_of_an_external_user() {
    for is_revoked in [false, true] {
        each(|world| {
            world.declare("q");
            grant_to_group(world, "q");
            let expires_ms = world.now.wall_ms + 60_000;
            let token = format!("eyJhbGciOiJSUzI1NiJ9.app/a/{expires_ms}.valid");
            send_in_branches(world, &token, "q");

            grant_to_group(world, if is_revoked { "other" } else { "q" });
            commit_branches(world, &token, is_revoked);
        });
    }
}
