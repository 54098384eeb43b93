//! The kinds of definitions.

use packhorse_lane::wire::{Malformed, Wire};

/// The namespace of a definition in the catalog.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// A member of the cluster, named by its broker id. A name with a colon is a mark on a node.
    Node = 1,
    /// A user's account.
    User = 2,
    /// The home node of a queue or a durable subscription.
    Home = 3,
    /// A queue and its settings.
    Queue = 4,
    /// A topic and its settings.
    Topic = 5,
    /// A durable subscription.
    Subscription = 6,
    /// A bridge to another broker.
    Bridge = 7,
    /// A forwarding rule.
    Forward = 8,
    /// An exchange of AMQP 0-9-1.
    Exchange = 9,
    /// A binding from an exchange.
    Binding = 10,
    /// A queue's declaration in AMQP 0-9-1.
    DeclaredQueue = 11,
    /// A virtual host.
    VirtualHost = 12,
    /// A client id that a connection has claimed.
    ClientId = 13,
    /// The exclusive consumer of a queue, by the queue's name.
    SoleConsumer = 14,
    /// What is needed to restore a queue that an operator has deleted, until all nodes have that.
    Undo = 15,
    /// A page of the XA branches that one of two nodes has begun without the other.
    BranchStarts = 16,
    /// A policy or an operator policy.
    Policy = 17,
    /// A global parameter of RabbitMQ's HTTP API.
    Parameter = 18,
    /// The pause of a queue or a durable subscription on all nodes. See [`Key::pause`](crate::Key::pause).
    Pause = 19,
}

impl Kind {
    /// Returns the kind with this stored number, unless this release does not know it.
    pub fn from_number(number: u8) -> Option<Kind> {
        let all = [
            Kind::Node,
            Kind::User,
            Kind::Home,
            Kind::Queue,
            Kind::Topic,
            Kind::Subscription,
            Kind::Bridge,
            Kind::Forward,
            Kind::Exchange,
            Kind::Binding,
            Kind::DeclaredQueue,
            Kind::VirtualHost,
            Kind::ClientId,
            Kind::SoleConsumer,
            Kind::Undo,
            Kind::BranchStarts,
            Kind::Policy,
            Kind::Parameter,
            Kind::Pause,
        ];
        all.into_iter().find(|kind| *kind as u8 == number)
    }

    /// Returns whether every shard needs the definition to serve clients. A single broker keeps
    /// these in its catalog too.
    pub fn is_routing(self) -> bool {
        matches!(
            self,
            Kind::Forward
                | Kind::Exchange
                | Kind::Binding
                | Kind::DeclaredQueue
                | Kind::VirtualHost
                | Kind::Policy
                | Kind::Parameter
        )
    }

    /// Returns whether records of this kind define nothing, and only lock a name for a connection.
    pub fn is_lock(self) -> bool {
        matches!(self, Kind::ClientId | Kind::SoleConsumer)
    }

    /// Returns whether nodes store messages for a definition of this kind.
    pub fn has_messages(self) -> bool {
        matches!(self, Kind::Queue | Kind::Topic | Kind::Subscription)
    }

    /// Returns the kind's name for operators.
    pub fn name(self) -> &'static str {
        match self {
            Kind::Node => "node",
            Kind::User => "user",
            Kind::Home => "home",
            Kind::Queue => "queue",
            Kind::Topic => "topic",
            Kind::Subscription => "subscription",
            Kind::Bridge => "bridge",
            Kind::Forward => "forwarding rule",
            Kind::Exchange => "exchange",
            Kind::Binding => "binding",
            Kind::DeclaredQueue => "queue declaration",
            Kind::VirtualHost => "virtual host",
            Kind::ClientId => "client id",
            Kind::SoleConsumer => "exclusive consumer",
            Kind::Undo => "undo record",
            Kind::BranchStarts => "XA starts",
            Kind::Policy => "policy",
            Kind::Parameter => "global parameter",
            Kind::Pause => "pause",
        }
    }
}

impl Wire<'_> for Kind {
    fn put(&self, out: &mut Vec<u8>) {
        out.push(*self as u8);
    }

    fn get(input: &mut &[u8]) -> Result<Kind, Malformed> {
        Kind::from_number(u8::get(input)?).ok_or(Malformed("Kind"))
    }
}
