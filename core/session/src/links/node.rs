//! Finds the node that a link is about to attach to, for protocols that describe it in their reply.
//!
//! *Node* is AMQP's term here: a queue, topic or subscription, not a member of a cluster.

use super::{BARE_IS_TOPIC, Broker};
use packhorse_access::Right;
use packhorse_engine::error::Error;
use packhorse_engine::mail::{Binding, LinkRef, Principal, SubscriptionKey};
use packhorse_model::{QueueId, QueueName, Temporary};
use std::sync::Arc;

/// How a link names its node.
pub enum NodeQuery<'a> {
    /// A queue or topic with this address.
    Address {
        /// The address as the client has sent it.
        address: &'a str,
        /// Whether a name without a prefix means a topic. With `None`, it does if only a topic has
        /// that name.
        bare_is_topic: Option<bool>,
    },
    /// A new temporary destination, which is created when `link` opens with its address.
    ///
    /// The link must be closed as `Opening` if that open fails, even at once.
    Temporary {
        /// The link that creates the destination.
        link: LinkRef,
        /// The destination is a topic.
        is_topic: bool,
    },
    /// The topic of an existing durable subscription.
    Subscription {
        /// The subscription's name.
        key: SubscriptionKey,
        /// The user who asks.
        user: &'a Principal,
    },
}

/// The answer to a [`NodeQuery`].
#[derive(Default)]
pub struct FoundNode {
    /// The address, unless the query has given it or there is no such subscription.
    pub address: Option<String>,
    /// A name without a prefix means a topic.
    pub bare_is_topic: bool,
    /// The destination is a topic.
    pub is_topic: bool,
    /// The definition, if the node is a subscription.
    pub binding: Option<Arc<Binding>>,
    /// Why there is no such subscription.
    pub missing: Option<Error>,
}

/// What exists under a name.
#[derive(Default)]
pub struct Existing<'a> {
    /// The destination is a queue. A temporary queue is assumed to exist unless it is known to have
    /// been deleted.
    pub is_queue: bool,
    /// The destination is a topic.
    pub is_topic: bool,
    /// The destination would be created on first use.
    pub auto_creates: bool,
    /// It is a temporary destination of this node.
    pub is_here: bool,
    /// The creator's name for it, if it is a temporary destination of the asking user on any node.
    pub own_alias: Option<&'a str>,
    /// The durable subscription that was asked for, or an error if the user may not receive from
    /// its topic.
    pub subscription: Option<Result<FoundSubscription, Error>>,
}

pub struct FoundSubscription {
    pub binding: Arc<Binding>,
    /// An operator has defined the subscription, not a client.
    pub is_configured: bool,
}

impl Broker<'_> {
    /// Returns whether quorum is the default queue type in the virtual host with this prefix.
    pub fn defaults_to_quorum(&self, prefix: &str) -> bool {
        self.topology.hosts().defaults_to_quorum(prefix)
    }

    /// Looks up a name and, optionally, a durable subscription. Anything in a virtual host that the
    /// user may not enter is reported as missing.
    pub fn find_existing(
        &self,
        user: &Principal,
        name: &str,
        subscription: Option<&SubscriptionKey>,
    ) -> Existing<'_> {
        let addresses = self.addresses();
        let directory = self.topology.directory();
        if let Some(Temporary { is_topic, .. }) = Temporary::parse(name)
            && let Ok(name) = QueueName::new(name)
        {
            return self.find_temporary(user, &name, is_topic);
        }

        let subscription = subscription
            .and_then(|key| self.visible_subscription(user, key))
            .map(|(id, binding)| {
                addresses.authorize(user, Right::Receive, binding.topic.as_name())?;
                let is_configured = self.topology.is_configured(self.cx, id, user);
                Ok(FoundSubscription {
                    binding: binding.clone(),
                    is_configured,
                })
            });

        if self.cx.hides(user, name) {
            // Claim that the destination can be created. The client then tries that, and gets an
            // error that names the missing right.
            return Existing {
                auto_creates: true,
                subscription,
                ..Existing::default()
            };
        }

        Existing {
            is_queue: directory.by_name(name).is_some() || addresses.has_anycast_queues(name),
            is_topic: directory.topic(name).is_some(),
            auto_creates: self
                .topology
                .address_policy(&self.cx.config, name)
                .auto_create,
            subscription,
            ..Existing::default()
        }
    }

    /// Describes a temporary destination. One of another node counts as existing unless it is known
    /// to have ended.
    fn find_temporary(&self, user: &Principal, name: &QueueName, is_topic: bool) -> Existing<'_> {
        let addresses = self.addresses();
        let is_here =
            self.topology.temporary(name).is_some() || self.links.temporaries.has_owner(name);
        let exists = is_here || !addresses.has_temporary_ended(name);
        let own = addresses
            .locate_temporary(name)
            .filter(|temporary| temporary.creator.as_ref() == user.user());

        Existing {
            is_queue: exists && !is_topic,
            is_topic: exists && is_topic,
            is_here,
            own_alias: own.map(|temporary| &*temporary.alias),
            ..Existing::default()
        }
    }

    fn visible_subscription(
        &self,
        user: &Principal,
        key: &SubscriptionKey,
    ) -> Option<(QueueId, &Arc<Binding>)> {
        let found = self.topology.subscriptions().by_key(key);
        found.filter(|(_, binding)| !self.cx.hides(user, binding.topic.as_str()))
    }

    /// Describes the node that a link would attach to.
    pub fn find_node(&mut self, query: NodeQuery<'_>) -> FoundNode {
        match query {
            NodeQuery::Address {
                address,
                bare_is_topic,
            } => {
                let bare_is_topic =
                    bare_is_topic.unwrap_or_else(|| self.addresses().is_only_topic(address));
                let is_topic = self.addresses().means_topic(address, bare_is_topic);
                FoundNode {
                    bare_is_topic,
                    is_topic,
                    ..FoundNode::default()
                }
            }

            NodeQuery::Temporary { link, is_topic } => {
                let address = Some(self.name_temporary(link, is_topic).to_string());
                FoundNode {
                    address,
                    bare_is_topic: is_topic,
                    is_topic,
                    ..FoundNode::default()
                }
            }

            NodeQuery::Subscription { key, user } => self.find_subscription_node(user, &key),
        }
    }

    /// Describes the topic of a durable subscription, or the error if the user can see no such
    /// subscription.
    fn find_subscription_node(&self, user: &Principal, key: &SubscriptionKey) -> FoundNode {
        let binding = self
            .visible_subscription(user, key)
            .map(|(_, binding)| binding.clone());
        let address = binding.as_ref().map(|binding| {
            let topic = binding.topic.as_str();
            let needs_prefix =
                topic.contains('/') || !self.addresses().means_topic(topic, BARE_IS_TOPIC);
            if needs_prefix {
                format!("topic://{topic}")
            } else {
                topic.into()
            }
        });

        let text = || {
            format!(
                "the attach has no source, and there is no durable subscription {:?}",
                &key.name[..key.name.floor_char_boundary(255)]
            )
        };
        let missing = binding.is_none().then(|| self.cx.not_found(text()));
        FoundNode {
            address,
            bare_is_topic: true,
            is_topic: true,
            binding,
            missing,
        }
    }
}
