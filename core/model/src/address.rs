//! Addresses and names: what producers send to and consumers read from.

use crate::QueueKind;
use alloc::borrow::Cow;
use alloc::string::String;
use alloc::sync::Arc;
use core::fmt;
use percent_encoding::percent_decode_str;

/// Longest name of a queue or topic, in bytes of UTF-8.
pub const NAME_LIMIT_BYTES: usize = 255;

/// The queue in which the broker keeps repeating schedules.
pub const SCHEDULER_QUEUE: &str = "ActiveMQ.Scheduler.Jobs";
/// The queue through which dead letters pass on their way to an exchange.
pub const REROUTING_QUEUE: &str = "amq.packhorse.dead-letters";
/// The queue in which the messages of delayed exchanges wait until they are due.
pub const DELAY_QUEUE: &str = "amq.packhorse.delayed";
/// On a broker with users, the default dead-letter queue of temporary destinations.
pub const PRIVATE_DEAD_LETTER_QUEUE: &str = "amq.packhorse.private.DLQ";
/// On a broker with users, the default expiry queue of temporary destinations.
pub const PRIVATE_EXPIRY_QUEUE: &str = "amq.packhorse.private.Expiry";

/// Returns whether a queue holds the dead letters or expired messages of temporary destinations. A
/// permission covers such a queue only by its exact name.
pub fn holds_private_letters(name: &str) -> bool {
    matches!(name, PRIVATE_DEAD_LETTER_QUEUE | PRIVATE_EXPIRY_QUEUE)
}

/// Returns whether only the broker consumes from a queue. No client or bridge may use it, and its
/// messages stay on their node.
pub fn is_system_queue(name: &str) -> bool {
    matches!(name, SCHEDULER_QUEUE | REROUTING_QUEUE | DELAY_QUEUE)
}

/// A valid name: 1 to 255 bytes of UTF-8 without control characters. Cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct QueueName(Arc<str>);

/// Why a name or an address was refused. The text names the rule, the limit and the value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AddressError {
    /// No character at all.
    #[error("the name is empty; a name must have 1 to {NAME_LIMIT_BYTES} bytes")]
    Empty,
    /// More bytes than [`NAME_LIMIT_BYTES`].
    #[error(
        "the name has {bytes} bytes; a name must have at most {NAME_LIMIT_BYTES} bytes of UTF-8"
    )]
    TooLong {
        /// Bytes of the refused name.
        bytes: usize,
    },
    /// A control character at this byte.
    #[error("the name has the control character U+{code:04X} at byte {at}, which is not allowed")]
    Control {
        /// Offset in bytes.
        at: usize,
        /// The character's code point.
        code: u32,
    },
    /// A `%` lacks its two hexadecimal digits, or the decoded bytes are not UTF-8.
    #[error("the address has a broken percent escape at byte {at}; write %25 for a percent sign")]
    Escape {
        /// Offset in bytes.
        at: usize,
    },
    /// Other brokers give this address a meaning that Packhorse does not support.
    #[error(
        "\"{address}\" names {meaning}, which is not supported; use the name of a queue, or \"queue://{address}\" for \
         a queue with exactly this name"
    )]
    Unsupported {
        /// The refused address.
        address: String,
        /// What it names on those brokers, such as "an exchange".
        meaning: &'static str,
    },
}

impl QueueName {
    /// Checks `name` against the rules for names.
    pub fn new(name: &str) -> Result<QueueName, AddressError> {
        if name.is_empty() {
            return Err(AddressError::Empty);
        }
        if name.len() > NAME_LIMIT_BYTES {
            return Err(AddressError::TooLong { bytes: name.len() });
        }
        if let Some((at, c)) = name.char_indices().find(|(_, c)| c.is_control()) {
            return Err(AddressError::Control { at, code: c as u32 });
        }

        Ok(QueueName(Arc::from(name)))
    }

    /// The name as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for QueueName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl core::borrow::Borrow<str> for QueueName {
    fn borrow(&self) -> &str {
        &self.0
    }
}

/// What an address names.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Address {
    /// A queue: `orders`, `queue://orders`, `/queues/orders`, `/queue/orders`, `/amq/queue/orders`,
    /// `orders::orders`.
    Queue(QueueName),
    /// A topic: `topic://prices`, `/topics/prices`, `/topic/prices`.
    Topic(QueueName),
}

impl Address {
    /// Returns the name of the queue or topic.
    pub fn name(&self) -> &QueueName {
        let (Address::Queue(name) | Address::Topic(name)) = self;
        name
    }

    /// Returns the form with a scheme, which [`Address::parse`] reads back whatever the name is.
    pub fn qualified(&self) -> String {
        alloc::format!("{}://{}", self.kind(), self.name())
    }

    /// Returns the kind of the queue that takes messages for this address.
    pub fn kind(&self) -> QueueKind {
        match self {
            Address::Queue(_) => QueueKind::Queue,
            Address::Topic(_) => QueueKind::Topic,
        }
    }

    /// Parses the text of an AMQP address. A plain name is a queue; capabilities of the terminus
    /// may say otherwise.
    ///
    /// An address that has a special meaning on another broker is either understood or refused.
    /// Taking it for a plain name would store messages in a queue that nobody reads. `queue://`
    /// reaches a queue of any name.
    pub fn parse(text: &str) -> Result<Address, AddressError> {
        if let Some(name) = text.strip_prefix("queue://") {
            return Ok(Address::Queue(QueueName::new(name)?));
        }
        if let Some(name) = text.strip_prefix("topic://") {
            return Ok(Address::Topic(QueueName::new(name)?));
        }

        let strip_any =
            |prefixes: &[&str]| prefixes.iter().find_map(|prefix| text.strip_prefix(prefix));
        if let Some(name) = strip_any(&["/queues/", "/queue/", "/amq/queue/"]) {
            return Ok(Address::Queue(QueueName::new(&unescape(name)?)?));
        }
        if let Some(name) = strip_any(&["/topics/", "/topic/"]) {
            return Ok(Address::Topic(QueueName::new(&unescape(name)?)?));
        }

        // The fully qualified form of Artemis is `address::queue`.
        let unqualified = match text.split_once("::") {
            Some((address, queue)) if address == queue => queue,
            _ => text,
        };
        let name = QueueName::new(unqualified)?;
        match unsupported_meaning(name.as_str()) {
            Some(meaning) => Err(AddressError::Unsupported {
                address: text.into(),
                meaning,
            }),
            None => Ok(Address::Queue(name)),
        }
    }
}

/// Splits an address into its name and its options, such as `?consumer.priority=5`, which may be
/// empty.
///
/// Options begin at the first question mark that an equals sign follows. Any other is part of the
/// name.
pub fn split_options(address: &str) -> (&str, &str) {
    for (at, _) in address.match_indices('?') {
        let query = address[at + 1..].split('?').next().unwrap_or_default();
        if query.contains('=') {
            return address.split_at(at);
        }
    }
    (address, "")
}

/// Returns what `text` names on other brokers, if that is neither a plain queue nor a topic.
fn unsupported_meaning(text: &str) -> Option<&'static str> {
    let is_under = |roots: &[&str]| {
        roots
            .iter()
            .filter_map(|root| text.strip_prefix(root))
            .any(|rest| rest.is_empty() || rest.starts_with('/'))
    };

    if is_under(&[
        "/exchanges",
        "/exchange",
        "amq.direct",
        "amq.topic",
        "amq.fanout",
        "amq.headers",
        "amq.match",
    ]) {
        Some("an exchange")
    } else if is_under(&[
        "/temp-queue",
        "/temp-topic",
        "/reply-queue",
        "temp-queue:/",
        "temp-topic:/",
    ]) {
        Some("a temporary destination")
    } else if matches!(text, "$management" | "/management") || text.ends_with("/$management") {
        Some("a node for management over AMQP")
    } else if text == "$cbs" {
        Some("a node for token authentication")
    } else if text.contains("::") {
        Some("a queue bound to an address of another name")
    } else {
        None
    }
}

/// Decodes the percent escapes in a part of an address.
pub fn unescape(text: &str) -> Result<Cow<'_, str>, AddressError> {
    // The decoder passes a malformed escape through, which would turn a typo into another queue's
    // name.
    let is_escape = |at: usize| {
        text.as_bytes()
            .get(at + 1..at + 3)
            .is_some_and(|hex| hex.iter().all(u8::is_ascii_hexdigit))
    };
    if let Some((at, _)) = text.match_indices('%').find(|(at, _)| !is_escape(*at)) {
        return Err(AddressError::Escape { at });
    }

    percent_decode_str(text)
        .decode_utf8()
        .map_err(|error| AddressError::Escape {
            at: error.valid_up_to(),
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_have_1_to_255_bytes_without_control_characters() {
        assert_eq!(QueueName::new(""), Err(AddressError::Empty));
        assert!(QueueName::new(&"é".repeat(127)).is_ok());
        assert_eq!(
            QueueName::new(&"é".repeat(128)),
            Err(AddressError::TooLong { bytes: 256 })
        );
        assert_eq!(
            QueueName::new("a\nb"),
            Err(AddressError::Control { at: 1, code: 10 })
        );
        assert_eq!(
            QueueName::new("a\u{85}"),
            Err(AddressError::Control { at: 1, code: 0x85 })
        );
        assert!(QueueName::new("grüße/€ 😀").is_ok());
    }

    #[test]
    fn one_queue_has_three_spellings() {
        let queue = Address::Queue(QueueName::new("or ders").unwrap());
        for text in ["or ders", "queue://or ders", "/queues/or%20ders"] {
            assert_eq!(Address::parse(text).unwrap(), queue);
        }
        assert_eq!(
            Address::parse("topic://p").unwrap(),
            Address::Topic(QueueName::new("p").unwrap())
        );
        assert_eq!(
            Address::parse("/topics/p").unwrap(),
            Address::Topic(QueueName::new("p").unwrap())
        );
        // Elsewhere a percent sign is an ordinary character.
        assert_eq!(
            Address::parse("50%").unwrap(),
            Address::Queue(QueueName::new("50%").unwrap())
        );
    }

    #[test]
    fn queue_addresses_of_other_brokers_name_the_same_queue() {
        let name = QueueName::new("a/b").unwrap();
        for text in ["/queue/a/b", "/queue/a%2Fb", "/amq/queue/a%2fb", "a/b::a/b"] {
            assert_eq!(
                Address::parse(text),
                Ok(Address::Queue(name.clone())),
                "{text}"
            );
        }
        assert_eq!(Address::parse("/topic/a%2Fb"), Ok(Address::Topic(name)));
        for text in ["/queue/", "/amq/queue/", "::"] {
            assert_eq!(Address::parse(text), Err(AddressError::Empty), "{text}");
        }
        let longest = "n".repeat(NAME_LIMIT_BYTES);
        assert_eq!(
            Address::parse(&[&*longest; 2].join("::")),
            Address::parse(&longest)
        );
    }

    #[test]
    fn addresses_of_unsupported_nodes_are_refused_by_name() {
        let exchanges = [
            "/exchanges/amq.direct/orders",
            "/exchange/x",
            "/exchanges",
            "amq.topic",
            "amq.direct/key",
        ];
        let services = ["$management", "orders/$management", "/management", "$cbs"];
        let others = [
            "/temp-queue/a",
            "temp-topic://a",
            "/reply-queue/a",
            "prices::mine",
            "::a",
            "a::",
            "a::a::a",
        ];
        for text in exchanges.into_iter().chain(services).chain(others) {
            let error = alloc::format!("{}", Address::parse(text).expect_err(text));
            let literal = alloc::format!("queue://{text}");
            assert!(
                error.starts_with(&alloc::format!("\"{text}\" names ")) && error.contains(&literal),
                "{error}"
            );
            assert_eq!(
                Address::parse(&literal),
                Ok(Address::Queue(QueueName::new(text).unwrap()))
            );
        }
        assert_eq!(
            Address::parse("/exchange/\n"),
            Err(AddressError::Control { at: 10, code: 10 })
        );
    }

    #[test]
    fn similar_names_are_ordinary_queues() {
        for text in [
            "queue/a",
            "/a/b",
            "exchanges/nyse",
            "/exchange-rates",
            "management",
            "$x",
            "a:b",
            "amq.topics",
        ] {
            assert_eq!(
                Address::parse(text),
                Ok(Address::Queue(QueueName::new(text).unwrap()))
            );
        }
    }

    #[test]
    fn broken_escapes_are_refused_with_their_place() {
        assert_eq!(
            Address::parse("/queues/a%2"),
            Err(AddressError::Escape { at: 1 })
        );
        assert_eq!(
            Address::parse("/queues/%+1"),
            Err(AddressError::Escape { at: 0 })
        );
        assert_eq!(
            Address::parse("/queues/%ff"),
            Err(AddressError::Escape { at: 0 })
        );
        assert_eq!(
            Address::parse("/queues/%00"),
            Err(AddressError::Control { at: 0, code: 0 })
        );
    }
}
