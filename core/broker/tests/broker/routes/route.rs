//! The kinds of route: what each promises, and how it is defined in a broker.

use crate::amqp091::client::Rabbit;
use crate::forwarding::rule;
use crate::topics::{DURABLE, TOPIC};
use crate::world::World;
use packhorse_broker::{Command, OnFull, QueueLimits, Reply, SettingsCommand, TopicCommand};
use packhorse_model::{AddressRule, PolicyPatch};

/// The index of the target that the cases fill, delete or send to directly.
pub(super) const MIDDLE: usize = 1;

#[derive(Clone, Copy)]
pub(super) struct Route {
    pub(super) source: Source,
    pub(super) fan_out: FanOut,
    pub(super) on_reject: OnReject,
}

/// Where the messages of a route come from.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Source {
    /// An AMQP 1.0 link to the route's address.
    Amqp10,
    /// An AMQP 1.0 link without an address, whose messages name their own.
    Amqp10Relay,
    Amqp091,
    Stomp,
    OpenWire,
    /// A STOMP client, whose messages are scheduled for two deliveries.
    Schedule,
    /// An AMQP 0-9-1 client, whose messages wait in a delayed exchange.
    DelayedExchange,
    /// An AMQP 0-9-1 client, whose messages expire in a queue with a dead-letter exchange.
    DeadLetters,
    Http,
    Outbox,
}

impl Source {
    /// Returns whether the sender has its confirm before the message is routed.
    pub(super) fn is_deferred(self) -> bool {
        matches!(
            self,
            Source::Schedule | Source::DelayedExchange | Source::DeadLetters | Source::Outbox
        )
    }

    /// Returns how often each target gets a message.
    pub(super) fn deliveries(self) -> usize {
        if self == Source::Schedule { 2 } else { 1 }
    }

    /// Returns whether a large body first goes to the spool, because fields follow it on the wire.
    pub(super) fn spools_large_bodies(self) -> bool {
        self == Source::OpenWire
    }
}

/// How a message reaches the three targets.
#[derive(Clone, Copy)]
pub(super) enum FanOut {
    Topic,
    VirtualTopic,
    FanoutExchange,
    TopicExchange,
    ExchangeChain,
    CopyingRule,
    DivertingRule,
    Composite,
    /// A composite destination of two queues and a topic.
    MixedComposite,
}

/// What happens to a message that one full target rejects.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum OnReject {
    /// The send is refused, and no target keeps a copy.
    NoneKeeps,
    /// The send is refused, but the other targets keep their copies, as in RabbitMQ.
    OthersKeep,
    /// The send is already confirmed, so the broker tries again until each target has its copy.
    Retried,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Target {
    Queue(&'static str),
    /// The durable subscription that the client with this id has on [`TOPIC`].
    Subscription(&'static str),
}

impl Target {
    pub(super) fn queue(self) -> String {
        match self {
            Target::Queue(name) => name.into(),
            Target::Subscription(client_id) => format!("t::{client_id}/s"),
        }
    }

    fn create(self, world: &mut World) {
        match self {
            Target::Queue(name) => world.declare(name),
            Target::Subscription(client_id) => assert!(DURABLE.take(world, client_id).is_empty()),
        }
    }

    pub(super) fn deletion(self) -> Command {
        let name = self.queue();
        match self {
            Target::Queue(_) => Command::QueueDelete {
                name,
                force: true,
                by: None,
            },
            Target::Subscription(_) => {
                Command::Topics(TopicCommand::SubscriptionDelete { name, force: true })
            }
        }
    }
}

impl Route {
    /// Returns how many bodies the three targets have between them.
    pub(super) fn stored_bodies(self) -> usize {
        match self.source {
            // These send in a transaction, which stores a body for each target.
            Source::Schedule | Source::OpenWire => 3,
            _ => 1,
        }
    }

    /// Returns how often a body may be written, including the queues in which it waits.
    pub(super) fn body_writes(self) -> usize {
        match self.source {
            Source::Schedule | Source::DelayedExchange | Source::DeadLetters => {
                (1 + self.stored_bodies()) * self.source.deliveries()
            }
            _ => self.stored_bodies(),
        }
    }

    pub(super) fn targets(self) -> [Target; 3] {
        match self.fan_out {
            FanOut::Topic => ["a", "b", "c"].map(Target::Subscription),
            FanOut::VirtualTopic => [
                "Consumer.A.VirtualTopic.T",
                "Consumer.B.VirtualTopic.T",
                "Consumer.C.VirtualTopic.T",
            ]
            .map(Target::Queue),
            FanOut::MixedComposite => [
                Target::Queue("a"),
                Target::Queue("b"),
                Target::Subscription("c"),
            ],
            _ => ["a", "b", "c"].map(Target::Queue),
        }
    }

    /// Returns the address that the route's producer sends to.
    pub(super) fn address(self) -> &'static str {
        match self.fan_out {
            _ if self.source == Source::DeadLetters => "expiring",
            FanOut::Topic => TOPIC,
            FanOut::VirtualTopic => "topic://VirtualTopic.T",
            FanOut::FanoutExchange | FanOut::TopicExchange | FanOut::ExchangeChain => {
                "/exchanges/e/order.new"
            }
            FanOut::CopyingRule => "a",
            FanOut::DivertingRule => "diverted",
            FanOut::Composite => "/queue/a,/queue/b,/queue/c",
            FanOut::MixedComposite if self.source == Source::OpenWire => "a,b,topic://t",
            FanOut::MixedComposite => "/queue/a,/queue/b,/topic/t",
        }
    }

    pub(super) fn define(self, world: &mut World) {
        for target in self.targets() {
            target.create(world);
        }

        match self.fan_out {
            FanOut::FanoutExchange => {
                self.define_exchange(world, "fanout", "bind e a -; bind e b -; bind e c -")
            }
            // In the next two, a message matches `c` twice and must still arrive once.
            FanOut::TopicExchange => {
                let bindings = "bind e a order.new; bind e b order.*; bind e c #; bind e c *.new";
                self.define_exchange(world, "topic", bindings);
            }
            FanOut::ExchangeChain => {
                let bindings = "exchange next topic; chain e next -; \
                    bind e a -; bind next b order.*; bind e c -; bind next c #";
                self.define_exchange(world, "fanout", bindings);
            }
            FanOut::CopyingRule => apply(world, rule("a + b c")),
            FanOut::DivertingRule => apply(world, rule("diverted > a b c")),
            FanOut::Topic | FanOut::VirtualTopic | FanOut::Composite | FanOut::MixedComposite => {}
        }
    }

    fn define_exchange(self, world: &mut World, kind: &str, bindings: &str) {
        let exchange = if self.source == Source::DelayedExchange {
            format!("exchange e x-delayed-message x-delayed-type={kind}")
        } else {
            format!("exchange e {kind}")
        };
        let mut client = Rabbit::connect(world);
        client.expect(world, &format!("{exchange}; {bindings}"), "");

        if self.source == Source::DeadLetters {
            let queue = "queue expiring x-message-ttl=100 x-dead-letter-exchange=e";
            client.expect(world, queue, "");
        }
    }

    /// Limits the [`MIDDLE`] target. The limit of a topic applies to each of its targets.
    pub(super) fn limit(self, world: &mut World, max_messages: u64, on_full: OnFull) {
        let Some(topic) = self.address().strip_prefix("topic://") else {
            let name = self.targets()[MIDDLE].queue();
            let limits = QueueLimits {
                max_messages: Some(max_messages),
                max_bytes: None,
                on_full,
            };
            return apply(world, Command::QueueChange { name, limits });
        };

        let mut settings = PolicyPatch::default();
        settings
            .set("max_messages", &max_messages.to_string())
            .unwrap();
        settings.set("full", on_full.as_str()).unwrap();
        let rules = vec![AddressRule::new(topic.parse().unwrap(), settings)];
        for shard in 0..usize::from(world.kind.shards) {
            world.ask_at(
                shard,
                Command::Settings(SettingsCommand::SetRules(rules.clone())),
            );
        }
    }
}

fn apply(world: &mut World, command: Command) {
    let reply = world.ask(command);
    assert!(!matches!(reply, Reply::Refused(_)), "{reply:?}");
}
