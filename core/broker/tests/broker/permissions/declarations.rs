//! The rights for methods of AMQP 0-9-1 that find nothing to change.

use super::users;
use crate::amqp091::client::Rabbit;
use crate::world::each;
use packhorse_access::Regex;
use packhorse_model::Host;

#[test]
fn a_right_by_regular_expression_is_checked_before_the_state() {
    each(|world| {
        let mut all = users(&[
            ("root", "admin"),
            ("creator", "other=create"),
            ("sender", "other=send"),
            ("receiver", "other=receive"),
        ]);
        for (name, right) in [
            ("creator", "create"),
            ("sender", "send"),
            ("receiver", "receive"),
        ] {
            let user = all.get_mut(name).unwrap();
            let regex = Regex::new(".*").unwrap();
            user.grant_regex(Host::DEFAULT, regex, right.parse().unwrap())
                .unwrap();
        }
        world.set_users(all);

        let mut root = Rabbit::connect_as(world, "root");
        root.expect(
            world,
            "queue q; queue own +exclusive; exchange e direct",
            "",
        );

        let mut clients =
            ["creator", "sender", "receiver"].map(|user| Rabbit::connect_as(world, user));
        for (command, replies) in [
            ("count q", ["0/0", "0/0", "0/0"]),
            ("queue q", ["", "403", "403"]),
            ("queue q x-max-length=1", ["406", "403", "403"]),
            ("queue own", ["405", "403", "403"]),
            ("exchange e direct", ["", "403", "403"]),
            ("exchange e topic", ["406", "403", "403"]),
            ("delete missing", ["", "403", "403"]),
            ("purge missing", ["403", "403", "404"]),
            ("get missing", ["403", "403", "404"]),
            ("get own", ["403", "403", "405"]),
            ("consume missing", ["403", "403", "404"]),
            ("bind e own k", ["403", "403", "403"]),
        ] {
            for (client, reply) in clients.iter_mut().zip(replies) {
                client.expect(world, command, reply);
            }
        }
    });
}

#[test]
fn any_right_by_pattern_allows_a_request_that_changes_nothing() {
    each(|world| {
        world.set_users(users(&[("root", "admin"), ("sender", "#=send")]));
        Rabbit::connect_as(world, "root").expect(world, "queue q; exchange e direct", "");

        let mut sender = Rabbit::connect_as(world, "sender");
        sender.expect(world, "queue q; exchange e direct; delete missing", "");
        for command in ["queue new", "exchange new direct", "delete q"] {
            sender.expect(world, command, "403");
        }
    });
}
