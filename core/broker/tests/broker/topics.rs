//! Topics on one broker, with links named as Qpid JMS names them.

pub(crate) mod configured;
mod durability;
mod limits;
mod operators;
mod shards;
mod subscriptions;

use crate::world::{C, Msg, World};
use packhorse_amqp10::Limits;
use packhorse_amqp10::codec::{
    Attach, Map, Role, Source, Symbols, Target, TerminusDurability, TerminusExpiryPolicy,
    ValueWriter, put_descriptor, put_string, put_symbol,
};
use packhorse_broker::{Command, Reply, TopicCommand, TopicReply, TopicReport};

pub(crate) const TOPIC: &str = "topic://t";
pub(crate) const NOTHING: [u64; 0] = [];
pub(crate) const URGENT: Option<&str> = Some("JMSPriority > 4");

/// What a subscriber asks for.
#[derive(Clone, Copy)]
pub(crate) struct Sub<'a> {
    pub(crate) name: &'a str,
    pub(crate) topic: &'a str,
    pub(crate) durable: bool,
    pub(crate) capabilities: &'a [&'a str],
    pub(crate) selector: Option<&'a str>,
    pub(crate) no_local: bool,
}

pub(crate) const PLAIN: Sub<'_> = Sub {
    name: "plain",
    topic: "t",
    durable: false,
    capabilities: &["topic"],
    selector: None,
    no_local: false,
};
pub(crate) const DURABLE: Sub<'_> = Sub {
    name: "s",
    durable: true,
    ..PLAIN
};
pub(crate) const GLOBAL: Sub<'_> = Sub {
    name: "s|global",
    capabilities: &["topic", "shared", "global"],
    ..DURABLE
};

impl Sub<'_> {
    pub(crate) fn attach(self, world: &mut World, c: C, credit: u32) -> usize {
        let mut filters = Vec::new();
        ValueWriter::map(&mut filters, |map| {
            let no_local = self.no_local.then_some(("no-local", 3, "NoLocalFilter{}"));
            for (key, code, text) in self
                .selector
                .map(|text| ("jms-selector", 4, text))
                .into_iter()
                .chain(no_local)
            {
                put_symbol(map.next(), key);
                let value = map.next();
                put_descriptor(value, 0x468C_0000_0000 + code);
                put_string(value, text);
            }
        });

        let source = Source {
            address: Some(self.topic),
            durable: if self.durable {
                TerminusDurability::UnsettledState
            } else {
                TerminusDurability::None
            },
            expiry_policy: if self.durable {
                TerminusExpiryPolicy::Never
            } else {
                TerminusExpiryPolicy::LinkDetach
            },
            distribution_mode: self.durable.then_some("copy"),
            capabilities: Symbols::from_slice(self.capabilities),
            filter: Map::from_encoded(&filters, &Limits::default()).ok(),
            ..Source::default()
        };
        let link = attach(world, c, self.name, Some(source));

        if credit > 0 && world[c].links[link].attached {
            world[c].credit(link, credit);
            world.run();
        }
        link
    }

    /// Subscribes as a new client, which stays connected.
    pub(crate) fn listen(self, world: &mut World, client_id: &str) -> (C, usize) {
        let c = world.client(client_id);
        let link = self.attach(world, c, 100_000);
        assert!(
            world[c].links[link].attached,
            "{}",
            world[c].links[link].why
        );
        (c, link)
    }

    /// Subscribes, acknowledges what is there, and disconnects.
    pub(crate) fn take(self, world: &mut World, client_id: &str) -> Vec<u64> {
        let (c, link) = self.listen(world, client_id);
        world[c].accept_all(link);
        world[c].close();
        world.run();
        world[c].numbers(link)
    }
}

pub(crate) fn attach(world: &mut World, c: C, name: &str, source: Option<Source<'_>>) -> usize {
    let attach = Attach {
        name,
        role: Role::Receiver,
        source,
        target: Some(Target::default().into()),
        ..Attach::default()
    };
    let link = world[c].attach(0, &attach);
    world.run();
    link
}

/// Returns the error condition, which is empty on success.
pub(crate) fn unsubscribe(world: &mut World, c: C, link_name: &str) -> String {
    let link = attach(world, c, link_name, None);
    if world[c].links[link].attached {
        world[c].detach(link, true);
        world.run();
    }
    world[c].links[link].ended.clone().unwrap()
}

pub(crate) fn publish(world: &mut World, messages: impl IntoIterator<Item = Msg>) {
    let c = world.client("publisher");
    let s = world[c].sender(TOPIC);
    let count = messages
        .into_iter()
        .map(|message| world[c].send(s, message.bytes()))
        .count();
    world.run();
    assert_eq!(world[c].confirmed(s).len(), count);
    world[c].close();
    world.run();
}

pub(crate) fn topic(world: &mut World) -> TopicReport {
    match world.ask(Command::Topics(TopicCommand::Get("t".into()))) {
        Reply::Topics(TopicReply::Topic(report, _)) => report,
        other => panic!("{other:?}"),
    }
}
