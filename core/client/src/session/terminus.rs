//! A consumer's `attach`, which follows the AMQP JMS mapping, and the check that the broker has
//! honored it.

use super::context::Context;
use super::link::Link;
use super::{Address, ConsumerOptions, Error, ErrorKind, LinkKey, Subscription};
use crate::client::OUTCOMES;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use packhorse_amqp10::Limits;
use packhorse_amqp10::codec::{
    Attach, Map, Role, SenderSettleMode, Source, Symbols, Target, TerminusDurability,
    TerminusExpiryPolicy, ValueWriter, put_boolean, put_descriptor, put_int, put_string,
    put_symbol, put_value,
};
use packhorse_amqp10::engine::{LinkId, Misuse, SessionId};
use packhorse_amqp10::rollback::Enrollment;

const SELECTOR_KEY: &str = "jms-selector";
const SELECTOR_FILTER: u64 = 0x0000_468C_0000_0004;
const SHARED_SUBSCRIPTIONS: &str = "SHARED-SUBS";

/// What a consumer attaches to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    /// Takes messages from a queue or topic.
    Consume(Address),
    /// Reads a queue without removing messages.
    Browse(Address),
    /// Takes messages from a new queue that the broker names, and deletes with the link.
    Temporary,
    /// Looks up the durable subscription with this name. Closing the consumer deletes the
    /// subscription.
    Unsubscribe(String),
}

pub(super) struct Terminus {
    pub(super) origin: Origin,
    pub(super) options: ConsumerOptions,
}

impl Terminus {
    pub(super) fn browses(&self) -> bool {
        matches!(self.origin, Origin::Browse(_))
    }

    pub(super) fn is_durable(&self) -> bool {
        self.options
            .subscription
            .as_ref()
            .is_some_and(|subscription| subscription.durable)
    }

    /// Returns whether deliveries stay at the broker until they are settled, so that a rollback
    /// affects them.
    pub(super) fn acquires(&self) -> bool {
        !self.browses() && !self.options.at_most_once
    }

    /// Refuses what the broker would ignore without saying so in its reply.
    pub(super) fn check_support(&self, cx: &Context) -> Result<(), Error> {
        let subscription = &self.options.subscription;
        let is_shared = matches!(subscription, Some(Subscription { shared: true, .. }));
        if is_shared && !cx.broker.offers(SHARED_SUBSCRIPTIONS) {
            return Err(unsupported("shared subscriptions"));
        }
        if self.options.exclusive && !cx.is_packhorse() {
            return Err(unsupported("exclusive consumers"));
        }

        // For other brokers, `verify` finds the rest in the reply.
        if !echoes_termini(cx) {
            return Ok(());
        }
        if self.options.selector.is_some() {
            return Err(unsupported("selectors"));
        }
        match (&self.origin, subscription) {
            (Origin::Unsubscribe(_), _) | (_, Some(_)) => Err(unsupported("subscriptions")),
            (Origin::Browse(_), _) => Err(unsupported("browsing")),
            (Origin::Consume(address), _) => check_address(cx, address),
            (Origin::Temporary, _) => Ok(()),
        }
    }

    /// Returns the link name that the options call for. A broker takes the part before `|` as the
    /// subscription.
    pub(super) fn link_name(&self, cx: &Context, key: LinkKey) -> Result<Option<String>, Error> {
        let invalid = |text| Err(Error::new(ErrorKind::InvalidArgument, text));
        let is_global = cx.config.client_id.is_none();

        match (&self.origin, &self.options.subscription) {
            (Origin::Unsubscribe(name), _) | (_, Some(Subscription { name, .. }))
                if name.is_empty() || name.contains('|') =>
            {
                invalid(format!(
                    "a subscription name must not be empty or contain |, got {name:?}"
                ))
            }
            (Origin::Unsubscribe(name), _) if is_global => Ok(Some(format!("{name}|global"))),
            (Origin::Unsubscribe(name), _) => Ok(Some(name.clone())),
            (
                _,
                Some(Subscription {
                    name, shared: true, ..
                }),
            ) => Ok(Some(format!("{name}|{:x}", cx.unique_id(key)))),
            (_, Some(Subscription { name, .. })) if is_global => invalid(format!(
                "the durable subscription {name:?} needs a client id; set one on the connection"
            )),
            (_, Some(Subscription { name, .. })) => Ok(Some(name.clone())),
            (_, None) => Ok(self.options.link_name.clone()),
        }
    }

    pub(super) fn attach(
        &self,
        cx: &mut Context,
        session: SessionId,
        link: &Link,
        enrollment: Enrollment,
    ) -> Result<LinkId, Misuse> {
        let mut filter = Vec::new();
        if let Some(selector) = &self.options.selector {
            ValueWriter::map(&mut filter, |map| {
                put_symbol(map.next(), SELECTOR_KEY);
                let value = map.next();
                put_descriptor(value, SELECTOR_FILTER);
                put_string(value, selector);
            });
        }

        let uses_rollback_extension = self.acquires() && cx.is_packhorse();
        let enrollment = if uses_rollback_extension {
            Some(enrollment)
        } else {
            None
        };
        let properties = self.properties(enrollment);

        let is_global = cx.config.client_id.is_none();
        let limits = Limits::default();
        let source = self.source(is_global, Map::from_encoded(&filter, &limits).ok());
        // An unsubscribe has no source that could carry these capabilities.
        let desired: &[&str] = if source.is_none() && is_global {
            &["shared", "global"]
        } else {
            &[]
        };

        let attach = Attach {
            name: &link.name,
            role: Role::Receiver,
            snd_settle_mode: settle_mode(self.options.at_most_once),
            source,
            target: Some(Target::default().into()),
            desired_capabilities: Symbols::from_slice(desired),
            properties: Map::from_encoded(&properties, &limits).ok(),
            ..Attach::default()
        };
        cx.engine().attach(session, &attach, link.key.token())
    }

    /// Returns the encoded link properties, or nothing if there are none.
    fn properties(&self, enrollment: Option<Enrollment>) -> Vec<u8> {
        let mut enrolled = Vec::new();
        if let Some(enrollment) = enrollment {
            enrollment.encode(&mut enrolled);
        }
        if self.options.priority == 0 && !self.options.exclusive {
            return enrolled;
        }

        let mut all = Vec::new();
        ValueWriter::map(&mut all, |map| {
            let enrolled = Map::from_encoded(&enrolled, &Limits::default()).unwrap_or_default();
            for (key, value) in enrolled.iter() {
                put_value(map.next(), &key);
                put_value(map.next(), &value);
            }
            for key in ["priority", "rabbitmq:priority"] {
                put_symbol(map.next(), key);
                put_int(map.next(), self.options.priority);
            }
            put_symbol(map.next(), "exclusive");
            put_boolean(map.next(), self.options.exclusive);
        });
        all
    }

    fn source<'a>(&'a self, is_global: bool, filter: Option<Map<'a>>) -> Option<Source<'a>> {
        let expiry_policy = TerminusExpiryPolicy::LinkDetach;
        let mut source = Source {
            filter,
            expiry_policy,
            outcomes: OUTCOMES,
            ..Source::default()
        };

        match &self.origin {
            Origin::Unsubscribe(_) => return None,
            Origin::Temporary => {
                source.dynamic = true;
                source.capabilities = Symbols::one("temporary-queue");
            }
            Origin::Consume(address) | Origin::Browse(address) => {
                source.address = Some(&address.name);
                source.capabilities = match &self.options.subscription {
                    Some(subscription) => subscription_capabilities(subscription, is_global),
                    None => address.capabilities(),
                };
            }
        }

        if self.is_durable() {
            source.durable = TerminusDurability::UnsettledState;
            source.expiry_policy = TerminusExpiryPolicy::Never;
        }
        if self.browses() || self.is_durable() {
            source.distribution_mode = Some("copy");
        }
        Some(source)
    }

    /// Checks the source in the broker's reply, which omits what the broker ignores.
    pub(super) fn verify(&self, source: &Source<'_>) -> Result<(), Error> {
        let selector = || source.filter?.get(SELECTOR_KEY);
        if self.options.selector.is_some() && selector().is_none() {
            Err(unsupported("selectors"))
        } else if self.browses() && source.distribution_mode != Some("copy") {
            Err(unsupported("browsing"))
        } else {
            Ok(())
        }
    }
}

/// Returns whether the broker repeats the requested terminus in its reply, including the parts that
/// it ignores. RabbitMQ does.
fn echoes_termini(cx: &Context) -> bool {
    cx.broker.product.as_deref() == Some("RabbitMQ")
}

pub(super) fn check_address(cx: &Context, address: &Address) -> Result<(), Error> {
    let is_topic = || *address == Address::topic(&address.name);
    if echoes_termini(cx) && is_topic() {
        Err(unsupported("topic:// addresses"))
    } else {
        Ok(())
    }
}

pub(super) fn settle_mode(at_most_once: bool) -> SenderSettleMode {
    if at_most_once {
        SenderSettleMode::Settled
    } else {
        SenderSettleMode::Unsettled
    }
}

pub(super) fn unsupported(feature: &str) -> Error {
    Error::new(
        ErrorKind::Unsupported,
        format!("this broker does not support {feature}"),
    )
}

fn subscription_capabilities(subscription: &Subscription, is_global: bool) -> Symbols<'static> {
    const KEEP: &str = "packhorse:keep-existing";

    match (subscription.shared, is_global, subscription.keeps_existing) {
        (true, true, false) => Symbols::from_slice(&["topic", "shared", "global"]),
        (true, true, true) => Symbols::from_slice(&["topic", "shared", "global", KEEP]),
        (true, false, false) => Symbols::from_slice(&["topic", "shared"]),
        (true, false, true) => Symbols::from_slice(&["topic", "shared", KEEP]),
        (false, _, false) => Symbols::one("topic"),
        (false, _, true) => Symbols::from_slice(&["topic", KEEP]),
    }
}
