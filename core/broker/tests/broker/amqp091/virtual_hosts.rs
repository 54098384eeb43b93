//! Virtual hosts: separate names, rights and limits.

use super::client::Rabbit;
use crate::permissions::users;
use crate::world::each;
use packhorse_broker::{Command, Reply, RoutingCommand, TopicCommand, VirtualHost};

pub(crate) fn put_host(name: &str, limit: Option<u32>) -> Command {
    let mut host = VirtualHost::default();
    (host.name, host.max_connections, host.max_queues) = (name.into(), limit, limit);
    Command::Topics(TopicCommand::Routing(RoutingCommand::HostPut(host)))
}

#[test]
fn equal_names_stay_apart_with_their_dead_letters() {
    each(|world| {
        Rabbit::enter(world, "guest", "a.b", "530");
        for (host, body) in [("/", "x"), ("a", "y"), ("a.b", "z")] {
            world.ask(put_host(host, None));
            let mut c = Rabbit::enter(world, "guest", host, "");
            c.expect(world, "exchange e direct alternate-exchange=amq.fanout; queue q; bind amq.fanout q -", "");
            c.expect(world, "queue b.q x-message-ttl=10 x-dead-letter-exchange=e", "");
            c.expect(world, "queue lost x-message-ttl=10 x-dead-letter-exchange=none", "");
            c.expect(world, &format!("send - b.q {body}; send - lost {body}"), "");
        }
        world.restart();
        world.pass(1_000);
        for (host, body) in [("/", "x"), ("a", "y"), ("a.b", "z")] {
            let mut c = Rabbit::enter(world, "guest", host, "");
            c.drain(world, "q", body);
            assert_eq!(c.key, "b.q");
            c.drain(world, "DLQ", body);
        }
    });
}

#[test]
fn no_wildcard_or_default_right_reaches_into_a_host() {
    each(|world| {
        world.ask(put_host("a", None));
        Rabbit::enter(world, "guest", "a", "").expect(world, "queue q; send - q x", "");
        world.stomp("").expect(world, "SUBSCRIBE id:0 destination:/queue/>", "");
        world.set_users(users(&[("ann", "vhost:a.#=all"), ("bob", ""), ("cy", "#=all"), ("root", "admin")]));
        for (user, host) in [("ann", "/"), ("bob", "a"), ("cy", "a")] {
            Rabbit::enter(world, user, host, "530");
        }
        for commands in ["get vhost:a.q", "send - vhost:a.q x", "send vhost:a.amq.fanout - x", "send vhost:a. q x"] {
            Rabbit::connect_as(world, "bob").expect(world, commands, "403");
        }
        Rabbit::connect_as(world, "root").expect(world, "send - vhost:a.q y +mandatory", "returned:y");
        Rabbit::enter(world, "ann", "a", "").drain(world, "q", "x");
    });
}

#[test]
fn a_host_has_limits_and_its_deletion_ends_its_connections() {
    each(|world| {
        world.ask(put_host("a", Some(1)));
        let mut c = Rabbit::enter(world, "guest", "a", "");
        Rabbit::enter(world, "guest", "a", "530");
        c.expect(world, "exchange e fanout; queue q; queue r", "406");
        Rabbit::connect(world).expect(world, "queue q; queue r", "");
        let delete = || Command::Topics(TopicCommand::Routing(RoutingCommand::HostDelete("a".into())));
        assert!(matches!(world.ask(delete()), Reply::Refused(refusal) if refusal.code == "vhost-in-use"));
        c.expect(world, "delete q; queue r; delete r", "");
        world.ask(delete());
        c.expect(world, "", "320");
        world.ask(put_host("a", Some(1)));
        Rabbit::enter(world, "guest", "a", "").expect(world, "send e - x", "404");
    });
}
