//! Subscriptions in the AMQP JMS mapping. A subscription's name is the link's name up to a `|`. The
//! name is private to the peer's container id, unless the link has the capability `global`.

use super::errors::Refused;
use super::filter;
use packhorse_amqp10::Limits;
use packhorse_amqp10::codec::{
    Attach, Map, Source, Symbols, TerminusDurability, TerminusExpiryPolicy,
};
use packhorse_engine::mail::{Binding, ClientKey, Principal, SubscriptionKey};
use packhorse_session::links::{Broker, NodeQuery, TopicSpec};
use std::sync::Arc;

/// Returns the subscription that a link to a topic asks for.
pub(super) fn requested(
    link_name: &str,
    source: &Source<'_>,
    container: &str,
    no_local: bool,
) -> TopicSpec {
    let shared = source.capabilities.contains("shared");
    let global = source.capabilities.contains("global");
    let durable = source.durable != TerminusDurability::None;
    let name = match link_name.split_once('|') {
        Some((name, _)) if shared || global => name,
        _ => link_name,
    };

    // Only a subscription that can be found again needs a key.
    let key = if shared || durable {
        Some(SubscriptionKey {
            client_id: (!global).then(|| container.into()),
            name: name.into(),
            durable,
        })
    } else {
        None
    };
    let no_local = no_local.then(|| ClientKey::of(container));
    TopicSpec {
        key,
        shared,
        no_local,
        keeps_existing: source.capabilities.contains("packhorse:keep-existing"),
        ..TopicSpec::default()
    }
}

/// Completes the source of a reply with the properties of the subscription.
pub(super) fn describe<'a>(spec: &TopicSpec, source: Source<'a>) -> Source<'a> {
    let capabilities = match &spec.key {
        None => source.capabilities,
        Some(_) if !spec.shared => Symbols::one("topic"),
        Some(SubscriptionKey {
            client_id: None, ..
        }) => Symbols::from_slice(&["topic", "shared", "global"]),
        Some(_) => Symbols::from_slice(&["topic", "shared"]),
    };
    let (durable, expiry_policy) = match spec.key {
        Some(SubscriptionKey { durable: true, .. }) => (
            TerminusDurability::UnsettledState,
            TerminusExpiryPolicy::Never,
        ),
        _ => (TerminusDurability::None, TerminusExpiryPolicy::LinkDetach),
    };
    Source {
        capabilities,
        durable,
        expiry_policy,
        distribution_mode: Some("copy"),
        ..source
    }
}

/// The durable subscription that an `attach` without a source refers to.
pub(super) struct Lookup {
    binding: Arc<Binding>,
    address: String,
    filters: Vec<u8>,
}

impl Lookup {
    pub(super) fn find(
        broker: &mut Broker<'_>,
        attach: &Attach<'_>,
        container: &str,
        user: &Principal,
    ) -> Result<Lookup, Refused> {
        let (name, suffix) = attach.name.split_once('|').unwrap_or((attach.name, ""));
        let global = attach.desired_capabilities.contains("global") || suffix.starts_with("global");
        let mut find = |name: &str| {
            let client_id = (!global).then(|| container.into());
            let key = SubscriptionKey {
                client_id,
                name: name.into(),
                durable: true,
            };
            let found = broker.find_node(NodeQuery::Subscription { key, user });
            found
                .binding
                .zip(found.address)
                .ok_or_else(|| found.missing.expect("a failed lookup has a reason"))
        };

        // The name of an unshared subscription may contain a `|`, so try the whole name first.
        let (binding, address) = find(attach.name).or_else(|_| find(name))?;
        Ok(Lookup {
            address,
            filters: filter::encode(binding.selector_text(), binding.no_local.is_some()),
            binding,
        })
    }

    pub(super) fn spec(&self) -> TopicSpec {
        let Binding {
            ref key,
            shared,
            no_local,
            ..
        } = *self.binding;
        TopicSpec {
            key: key.clone(),
            shared,
            no_local,
            is_lookup: true,
            ..TopicSpec::default()
        }
    }

    /// Returns the source that the subscription was created with.
    pub(super) fn source(&self) -> Source<'_> {
        let filter = Map::from_encoded(&self.filters, &Limits::default()).ok();
        describe(
            &self.spec(),
            Source {
                address: Some(&self.address),
                filter,
                ..Source::default()
            },
        )
    }
}
