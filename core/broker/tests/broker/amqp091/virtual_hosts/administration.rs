//! What RabbitMQ's tools set: the channel limit, an administrator's hosts, and metadata.

use super::{Rabbit, put_host};
use crate::permissions::users;
use crate::world::each;
use packhorse_broker::{Command, GlobalParameter, Lost, RoutingCommand, VirtualHost};
use packhorse_model::{Host, ShardId};
use packhorse_store::{Recovered, Store};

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

#[test]
fn parameters_and_the_metadata_of_hosts_keep_their_stored_bytes() {
    const CATALOG_RECORD: u8 = 60;
    // A record begins with its kind, its name and its value.
    const PARAMETER: &[u8] = b"\x12\0\0\0\x01p\0\0\0\x03[1]";
    // The lines of the value: limits, generation, queue type, merged generations, description, tags.
    const HOST: &[u8] = b"\x0c\0\0\0\x01/\0\0\0\x22\
        \0\x01\0\0\0\x07\
        \0\0\0\0\0\0\0\0\
        \x01\
        \0\0\0\0\
        \0\0\0\x01d\
        \0\0\0\x01\0\0\0\x02eu";

    each(|world| {
        let mut host = VirtualHost {
            name: "/".into(),
            max_queues: Some(7),
            default_queue_type: Some("quorum".into()),
            ..VirtualHost::default()
        };
        host.metadata.description = "d".into();
        host.metadata.tags = vec!["eu".into()];
        let parameter = GlobalParameter {
            name: "p".into(),
            json: "[1]".into(),
        };
        for command in [
            RoutingCommand::HostPut(host),
            RoutingCommand::ParameterPut(parameter),
        ] {
            world.ask(Command::Routing(command));
        }

        let mut store = world.memory.crash(1, 0).handle(ShardId(0));
        let mut items = Vec::new();
        while store.recover(100, &mut items) {}

        let mut records = Vec::new();
        for item in items {
            if let Recovered::Meta(meta) = item
                && meta.kind == CATALOG_RECORD
            {
                records.extend(meta.value.clone());
            }
        }
        for expected in [PARAMETER, HOST] {
            assert!(
                records.iter().any(|record| record.starts_with(expected)),
                "{records:?}"
            );
        }
    });
}
