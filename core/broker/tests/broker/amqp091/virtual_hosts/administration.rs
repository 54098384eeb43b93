//! What RabbitMQ's tools set for a user: the channel limit, and an administrator's hosts.

use super::{Rabbit, put_host};
use crate::permissions::users;
use crate::world::each;
use packhorse_broker::Lost;
use packhorse_model::Host;

#[test]
fn the_channel_limit_counts_the_open_channels_of_all_connections() {
    each(|world| {
        let mut all = users(&[("ann", ""), ("bob", "")]);
        all.get_mut("ann").unwrap().limits.channels = Some(2);
        world.set_users(all);

        let mut first = Rabbit::connect_as(world, "ann");
        let second = Rabbit::connect_as(world, "ann");
        Rabbit::enter(world, "ann", "/", "530");
        Rabbit::connect_as(world, "bob");

        // The client opens its channel again after an error.
        first.expect(world, "get none", "404");
        first.expect(world, "close", "");
        Rabbit::connect_as(world, "ann");

        world.cut_pipe(second.pipe, Lost::Eof);
        world.run();
        Rabbit::connect_as(world, "ann");
        first.expect(world, "open", "530");
    });
}

#[test]
fn an_excluded_administrator_cannot_use_the_host() {
    each(|world| {
        world.ask(put_host("a", None));
        let mut all = users(&[("root", "admin")]);
        world.set_users(all.clone());
        let mut client = Rabbit::enter(world, "root", "a", "");
        client.expect(world, "queue q; send - q x", "");

        let root = all.get_mut("root").unwrap();
        root.exclude_from(Host::of("vhost:a.")).unwrap();
        world.set_users(all);

        client.expect(world, "send - q y", "403");
        client.expect(world, "get q", "403");
        Rabbit::enter(world, "root", "a", "530");
        Rabbit::connect_as(world, "root").expect(world, "queue q; get q", "empty");
    });
}
