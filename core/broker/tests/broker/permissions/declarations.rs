//! A method of AMQP 0-9-1 needs its right whatever the state of the queue or exchange, as in RabbitMQ.

use super::users;
use crate::amqp091::client::Rabbit;
use crate::world::each;

#[test]
fn the_right_is_checked_before_the_state() {
    each(|world| {
        world.set_users(users(&[
            ("root", "admin"),
            ("creator", "#=create"),
            ("sender", "#=send"),
            ("receiver", "#=receive"),
        ]));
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
