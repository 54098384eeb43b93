//! Converts exchanges, bindings and declarations between their public and their stored forms.

use super::{Topology, arguments};
use crate::command::{
    Argument, Arguments, BindingDefinition, ExchangeDefinition, HostMetadata, QueueDeclaration,
    VirtualHost,
};
use crate::mail::HostLimits;
use packhorse_catalog::{DeclaredQueue, Exchange, ExchangeBinding, ExchangeKind, HashInput};
use packhorse_content::table::{Array, Table, Value};
use packhorse_model::{Host, PolicyPatch, QueueName, host_prefix};

/// Maximum length of a virtual host's prefix. It leaves room for the queue's name within the limit
/// on a full name.
const MAX_PREFIX_BYTES: usize = 128;
const MAX_DESCRIPTION_BYTES: usize = 4_096;
const MAX_HOST_TAGS: usize = 32;

fn check_short(what: &str, text: &str) -> Result<(), String> {
    if text.len() > 255 {
        Err(format!(
            "{what} must have at most 255 bytes, got {}",
            text.len()
        ))
    } else {
        Ok(())
    }
}

/// Encodes arguments as a field table.
pub fn encode(all: &Arguments) -> Result<Vec<u8>, String> {
    let mut table = Vec::new();
    for (name, argument) in all {
        check_short("the name of an argument", name)?;
        let value = match argument {
            Argument::Text(text) => Some(text.as_str().into()),
            Argument::Integer(number) => Some(Value::I64(*number)),
            Argument::Flag(flag) => Some(Value::Bool(*flag)),
            Argument::Encoded(bytes) => Value::Array(Array(bytes)).items().next(),
        };
        value
            .ok_or_else(|| format!("the argument {name:?} is not a field value"))?
            .put_entry(name, &mut table);
    }
    Ok(table)
}

fn decode(value: Value<'_>) -> Argument {
    match value {
        Value::Bool(flag) => Argument::Flag(flag),
        Value::String(_) if let Some(text) = value.as_text() => Argument::Text(text.into()),
        _ if let Some(number) = value.as_integer() => Argument::Integer(number),
        _ => {
            let mut bytes = Vec::new();
            value.put(&mut bytes);
            Argument::Encoded(bytes)
        }
    }
}

fn decode_table(table: &[u8]) -> Arguments {
    Table(table)
        .iter()
        .map(|(name, value)| (name.into(), decode(value)))
        .collect()
}

impl HostMetadata {
    /// Checks the sizes.
    ///
    /// # Errors
    /// The limit that is exceeded.
    pub fn check(&self) -> Result<(), String> {
        if self.description.len() > MAX_DESCRIPTION_BYTES {
            return Err(format!(
                "description must have at most {MAX_DESCRIPTION_BYTES} bytes, got {}",
                self.description.len()
            ));
        }
        if self.tags.len() > MAX_HOST_TAGS {
            return Err(format!(
                "a virtual host can have at most {MAX_HOST_TAGS} tags, got {}",
                self.tags.len()
            ));
        }
        self.tags
            .iter()
            .try_for_each(|tag| check_short("a tag", tag))
    }
}

impl VirtualHost {
    /// Describes the virtual host with this prefix.
    pub fn of(topology: &Topology, prefix: &str, limits: HostLimits) -> VirtualHost {
        let is_quorum = topology.hosts().defaults_to_quorum(prefix);
        VirtualHost {
            name: Host::of(prefix).name().into(),
            max_connections: limits.connections,
            max_queues: limits.queues,
            default_queue_type: is_quorum.then(|| "quorum".into()),
            metadata: topology.hosts().metadata(prefix),
        }
    }

    /// Returns whether the default queue type is `quorum`. Fails if the type is not supported.
    pub fn defaults_to_quorum(&self) -> Result<bool, String> {
        match self.default_queue_type.as_deref() {
            None | Some("classic") => Ok(false),
            Some("quorum") => Ok(true),
            Some(other) => Err(format!(
                "default_queue_type must be classic or quorum, got {other:?}"
            )),
        }
    }

    /// Checks the name, the default queue type and the metadata.
    ///
    /// # Errors
    /// The rule that it breaks.
    pub fn check(&self) -> Result<(), String> {
        self.defaults_to_quorum()?;
        self.metadata.check()?;
        QueueName::new(&self.name).map_err(|why| why.to_string())?;
        match host_prefix(&self.name).len() {
            ..=MAX_PREFIX_BYTES => Ok(()),
            bytes => Err(format!(
                "name: the prefix \"vhost:NAME.\" must have at most {MAX_PREFIX_BYTES} bytes, got {bytes}"
            )),
        }
    }
}

impl ExchangeDefinition {
    /// Describes a stored exchange.
    pub fn of(name: &str, exchange: &Exchange) -> ExchangeDefinition {
        let Exchange {
            kind,
            delays: delayed,
            durable,
            auto_delete,
            internal,
            alternate,
            ..
        } = exchange.clone();
        let hash_input = kind.hash_input();
        ExchangeDefinition {
            hash_header: hash_input.and_then(HashInput::header).map(String::from),
            hash_property: hash_input.and_then(HashInput::property).map(String::from),
            name: name.into(),
            kind: kind.name().into(),
            ignored_arguments: decode_table(&exchange.ignored_arguments.0),
            delayed,
            durable,
            auto_delete,
            internal,
            alternate,
        }
    }

    /// Returns the durable exchange that a type and arguments of AMQP 0-9-1 describe.
    ///
    /// # Errors
    /// The type or argument that is invalid, and why.
    pub fn declared(
        name: &str,
        kind: &str,
        given: &Arguments,
    ) -> Result<ExchangeDefinition, String> {
        let exchange =
            arguments::exchange(kind, Table(&encode(given)?)).map_err(|error| error.text)?;
        let alternate = exchange
            .alternate
            .as_deref()
            .map(|other| Host::of(name).qualify(other));
        let exchange = Exchange {
            durable: true,
            alternate,
            ..exchange
        };
        Ok(ExchangeDefinition::of(name, &exchange))
    }

    /// Checks the definition and converts it to its stored form.
    pub fn stored(&self) -> Result<Exchange, String> {
        let ExchangeDefinition {
            kind,
            delayed: delays,
            durable,
            auto_delete,
            internal,
            alternate,
            ..
        } = self.clone();
        let unknown = || {
            format!(
                "type must be direct, fanout, topic, headers or x-consistent-hash, got {kind:?}"
            )
        };
        let mut kind = ExchangeKind::by_name(&kind.to_lowercase()).ok_or_else(unknown)?;

        let header = self.hash_header.as_deref();
        check_short("hash_header", header.unwrap_or_default())?;
        let given = arguments::hash_input(header, self.hash_property.as_deref())?;
        if let ExchangeKind::ConsistentHash(input) = &mut kind {
            *input = given;
        } else if given != HashInput::RoutingKey {
            return Err("hash_header and hash_property need the type x-consistent-hash".into());
        }

        let ignored = encode(&self.ignored_arguments)?;
        Ok(Exchange {
            kind,
            delays,
            durable,
            auto_delete,
            internal,
            alternate,
            creator: None,
            ignored_arguments: arguments::ignored(Table(&ignored), |_| false),
        })
    }

    /// Returns the exchange in the form in which the broker reports it.
    ///
    /// # Errors
    /// The field that is invalid, and why.
    pub fn normalized(&self) -> Result<ExchangeDefinition, String> {
        QueueName::new(&self.name).map_err(|why| why.to_string())?;
        Ok(ExchangeDefinition::of(&self.name, &self.stored()?))
    }
}

impl BindingDefinition {
    /// Describes a stored binding.
    pub fn of(binding: &ExchangeBinding) -> BindingDefinition {
        let ExchangeBinding {
            source,
            to_exchange,
            destination,
            key,
            arguments,
        } = binding.clone();
        let arguments = decode_table(&arguments);
        BindingDefinition {
            source,
            destination,
            to_exchange,
            key,
            arguments,
        }
    }

    /// Checks the definition and converts it to its stored form.
    pub fn stored(&self) -> Result<ExchangeBinding, String> {
        let BindingDefinition {
            source,
            destination,
            to_exchange,
            key,
            ..
        } = self.clone();
        check_short("a routing key", &key)?;
        Ok(ExchangeBinding {
            source,
            to_exchange,
            destination,
            key,
            arguments: arguments::canonical(Table(&encode(&self.arguments)?)),
        })
    }
}

impl QueueDeclaration {
    /// Describes a stored declaration.
    pub fn of(queue: &DeclaredQueue) -> QueueDeclaration {
        // Arguments are stored as text, so their types must be restored. A dead-letter exchange or
        // routing key stays text even if it looks like a number.
        let typed = |(name, text): (String, String)| match text.parse() {
            _ if name.ends_with("single-active-consumer") => (name, Argument::Flag(true)),
            Ok(number) if !name.contains("dead-letter") => (name, Argument::Integer(number)),
            _ => (name, Argument::Text(text)),
        };
        let DeclaredQueue {
            durable,
            auto_delete,
            owner,
            ..
        } = *queue;
        QueueDeclaration {
            durable,
            auto_delete,
            exclusive: owner.is_some(),
            arguments: queue.applied_arguments().cloned().map(typed).collect(),
            ignored_arguments: decode_table(&queue.ignored_arguments().0),
        }
    }

    /// Makes this a quorum queue, if it can be one and names no type.
    pub fn default_to_quorum(&mut self) {
        let has_type = self.arguments.contains_key("x-queue-type")
            || self.arguments.contains_key("queue-type");
        if self.durable && !self.auto_delete && !has_type {
            self.arguments
                .insert("x-queue-type".into(), Argument::Text("quorum".into()));
        }
    }

    /// Checks the declaration, and returns its stored form and the settings that it implies.
    pub fn stored(&self, name: &QueueName) -> Result<(DeclaredQueue, PolicyPatch), String> {
        // Arguments without the prefix `x-` come from a RabbitMQ policy. Add the prefix, so that
        // they are parsed like the queue's own arguments, which override them.
        let (own, policy): (Arguments, Arguments) = self
            .arguments
            .clone()
            .into_iter()
            .partition(|(name, _)| name.starts_with("x-"));
        let all = policy
            .into_iter()
            .map(|(name, value)| (format!("x-{name}"), value))
            .chain(own.clone())
            .collect();

        let (mut arguments, settings) =
            arguments::applied_to_queue(name, Table(&encode(&all)?)).map_err(|error| error.text)?;

        // The policy's arguments are stored without the prefix.
        for (name, _) in &mut arguments {
            if !self.arguments.contains_key(name) {
                name.replace_range(.."x-".len(), "");
            }
        }

        let mut given = self.ignored_arguments.clone();
        given.extend(own);
        let is_applied =
            |name: &str| name.starts_with("x-") && arguments.iter().any(|(key, _)| key == name);
        let ignored = arguments::ignored(Table(&encode(&given)?), is_applied);
        arguments.extend(ignored.to_queue_entry());

        let QueueDeclaration {
            durable,
            auto_delete,
            ..
        } = *self;
        let declared = DeclaredQueue {
            durable,
            auto_delete,
            arguments,
            ..DeclaredQueue::default()
        };
        Ok((declared, settings))
    }

    /// Returns the declaration in the form in which the broker reports it, and the settings that it
    /// gives the queue.
    ///
    /// # Errors
    /// The argument that is invalid, and why.
    pub fn normalized(&self, queue: &str) -> Result<(QueueDeclaration, PolicyPatch), String> {
        let (stored, settings) =
            self.stored(&QueueName::new(queue).map_err(|why| why.to_string())?)?;
        Ok((QueueDeclaration::of(&stored), settings))
    }
}
