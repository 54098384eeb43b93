//! The limit on what the patterns of one virtual host's policies cost together.

use super::{command, deletion, names, parse, put};
use crate::amqp091::virtual_hosts::put_host;
use crate::any_node::xa::clusters;
use crate::world::{World, with_shards};
use packhorse_broker::{Command, PolicyCommand, Reply};

/// Returns a policy that takes between a third and a half of the budget.
fn costly(name: &str) -> String {
    format!("{name} ~(?=.*[a-z]{{17}})x max-length=1")
}

/// Makes a change whose sweep takes many turns.
#[track_caller]
fn change(world: &mut World, command: Command) {
    let id = world.command(0, command);
    for _ in 0..100 {
        world.turn();
    }

    let reply = world.reply(id);
    assert!(matches!(reply, Some(Reply::Routing(_))), "{reply:?}");
}

#[track_caller]
fn set(world: &mut World, text: &str) {
    change(world, put(text));
}

#[test]
fn each_host_and_its_operator_have_a_budget_for_patterns() {
    with_shards(2, |world| {
        set(world, &costly("a"));
        set(world, &costly("b"));
        set(world, "cheap ~^orders max-length=1");
        world.restart();

        assert_eq!(world.refused(put(&costly("c"))), "policy-limit");
        assert_eq!(world.refused(put(&costly("cheap"))), "policy-limit");
        set(world, &(costly("b") + " priority=1"));
        set(world, &(costly("c") + " operator=true"));

        world.ask(put_host("other", None));
        set(world, &(costly("c") + " vhost=other"));

        change(world, deletion("a"));
        set(world, &costly("c"));
    });
}

#[test]
fn policies_that_change_together_share_the_budget() {
    with_shards(1, |world| {
        let policies = ["a", "b", "c"].map(|name| parse(&costly(name)));
        let all = command(PolicyCommand::PutAll(policies.into()));
        assert_eq!(world.refused(all), "policy-limit");
    });
}

#[test]
fn concurrent_changes_in_a_cluster_share_the_budget() {
    clusters(2, |mesh| {
        for number in 0..8 {
            mesh[number % 2].command(0, put(&costly(&format!("p{number}"))));
        }
        mesh.pass(2_000);
        assert_eq!(names(&mut mesh[0]).len(), 2);
    });
}
