//! `SUBSCRIBE` and `UNSUBSCRIBE`.

use super::input::Wait;
use super::{Connection, invalid, name, required};
use crate::content::stomp::{Target, invalid_header, parse_flag, parse_header};
use crate::error::{Error, ErrorKind};
use crate::frontend::clip;
use crate::links::{AddressOptions, Broker, Consumer, ConsumerSpec, TopicSpec, Window};
use crate::mail::{ClientKey, CloseReason, Receipt, Subscription, SubscriptionKey};
use packhorse_model::{Outcome, split_options};
use packhorse_queue::ConsumerOptions;
use packhorse_selector::Selector;
use packhorse_stomp::{Frame, Version};
use std::sync::Arc;

const DEFAULT_PREFETCH: u32 = 1000;
const MAX_PREFETCH: u32 = 1 << 16;
const DURABLE_NAME: [&str; 3] = ["activemq.subscriptionName", "durable-subscription-name", "durable-subscriber-name"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AckMode {
    /// A message is acknowledged when it is written. Unlike pre-settling, that loses none that was only dispatched.
    Auto,
    Cumulative,
    Individual,
}

/// What a `SUBSCRIBE` asks for.
pub(super) struct Terms {
    pub(super) id: Arc<str>,
    /// As the client wrote it, without options.
    pub(super) destination: Box<str>,
    pub(super) has_wildcards: bool,
    pub(super) ack: AckMode,
    pub(super) browses: bool,
    pub(super) prefetch: u32,
    window_bytes: u64,
    /// The number of the frame if it wants a receipt, which precedes all messages; otherwise 0.
    pub(super) receipt: u64,
}

pub(super) struct Subscriber {
    pub(super) consumer: Box<Consumer>,
    pub(super) terms: Box<Terms>,
    pub(super) unacked: u32,
    pub(super) unacked_bytes: u64,
}

impl Subscriber {
    pub(super) fn window(&self) -> Window {
        let free_bytes = self.terms.window_bytes.saturating_sub(self.unacked_bytes);
        // The unacknowledged messages are the only clue to the size of the next ones.
        let by_size = match self.unacked_bytes.checked_div(self.unacked.into()) {
            _ if self.terms.window_bytes == u64::MAX => u64::MAX,
            Some(mean_bytes) => free_bytes.div_ceil(mean_bytes.max(1)),
            None => 1,
        };
        let credit = by_size.min(self.terms.prefetch.saturating_sub(self.unacked).into()) as u32;
        Window { credit, drain: self.terms.browses && credit > 0 }
    }
}

fn flag(frame: &Frame, header: &str) -> bool {
    parse_flag(frame, header).unwrap_or(false)
}

fn consumer_options(frame: &Frame) -> Result<ConsumerOptions, Error> {
    let mut options = ConsumerOptions::default();
    if let Some(text) = frame.get("selector").filter(|text| !text.trim().is_empty()) {
        options.selector = Some(Selector::parse(text).map_err(|error| invalid(error.to_string()))?.into());
    }
    options.priority = parse_header(frame, "activemq.priority", "a 32-bit integer")?.unwrap_or(0);
    options.exclusive = flag(frame, "activemq.exclusive");
    Ok(options)
}

impl Connection {
    /// Returns the subscription that the frame names. Version 1.0 may use the destination for that.
    fn subscription_id(&self) -> Result<&str, Error> {
        let by_destination = self.output.version == Version::V1_0 && self.frame.get("id").is_none();
        required(&self.frame, if by_destination { "destination" } else { "id" })
    }

    fn durable_key(&self) -> Result<Option<SubscriptionKey>, Error> {
        let Some(name) = DURABLE_NAME.iter().find_map(|header| name(&self.frame, header).transpose()) else {
            return Ok(None);
        };
        let missing = || invalid("a durable subscription needs the header client-id in CONNECT");
        let client_id = self.peer.claimed_id.as_deref().ok_or_else(missing)?;
        Ok(Some(SubscriptionKey { client_id: Some(client_id.into()), name: name?.into(), durable: true }))
    }

    fn read_terms(&self, target: Target<'_>, options: &str) -> Result<Terms, Error> {
        let (frame, id) = (&self.frame, self.subscription_id()?);
        if self.subscriber_ids.contains_key(id) {
            return Err(invalid(format!("there already is a subscription \"{}\"", clip(id))));
        }
        let has_wildcards = target.name.split('.').any(|segment| matches!(segment, "*" | ">" | "#"));
        if has_wildcards && !target.is_topic && !target.name.contains(".VirtualTopic.") {
            let text = format!("STOMP supports wildcards only for topics, got \"{target}\"");
            return Err(Error::new(ErrorKind::NotImplemented, text));
        }
        let ack = match frame.get("ack").map_or("auto", str::trim) {
            "auto" => AckMode::Auto,
            "client" => AckMode::Cumulative,
            "client-individual" => AckMode::Individual,
            other => return Err(invalid_header("ack", "auto, client or client-individual", other).into()),
        };
        let browses = flag(frame, "browser");
        if browses && target.is_topic {
            return Err(invalid(format!("only a queue can be browsed, got \"{target}\"")));
        }
        let prefetch = parse_header(frame, "activemq.prefetchSize", "a number of messages")?;
        let prefetch = prefetch.or(AddressOptions::parse(options)?.prefetch);
        let destination = required(frame, "destination")?;
        let window_bytes: Option<i64> = parse_header(frame, "consumer-window-size", "a number of bytes, or -1")?;
        let is_limited = ack != AckMode::Auto && !browses;
        Ok(Terms {
            id: id.into(),
            destination: destination.trim_end().strip_suffix(options).unwrap_or(destination).into(),
            has_wildcards: has_wildcards && target.is_topic,
            ack,
            browses,
            prefetch: prefetch
                .or(window_bytes.map(|_| MAX_PREFETCH))
                .filter(|_| is_limited)
                .unwrap_or(DEFAULT_PREFETCH)
                .clamp(1, MAX_PREFETCH),
            window_bytes: window_bytes
                .filter(|_| is_limited)
                .and_then(|bytes| bytes.try_into().ok())
                .unwrap_or(u64::MAX),
            receipt: frame.get("receipt").map_or(0, |_| self.frame_number),
        })
    }

    pub(super) fn subscribe(&mut self, broker: &mut Broker<'_>) -> Result<(), Error> {
        let (link, mut address) = (self.next_link()?, String::new());
        let target = self.temporaries.destination(broker, &self.frame, &mut address)?;
        let (terms, key) = (self.read_terms(target, broker.split_address(&address, false).1)?, self.durable_key()?);
        if key.is_some() && !target.is_topic {
            return Err(invalid(format!("only a topic can have a durable subscription, got \"{target}\"")));
        }
        let from = self.describe_link(broker, link, Some(&address))?;
        let no_local = flag(&self.frame, "activemq.noLocal") || flag(&self.frame, "no-local");
        let no_local = no_local.then(|| ClientKey::of(&from.client_id));
        let spec = ConsumerSpec {
            subscription: Subscription { pre_settled: false, browses: terms.browses, bridges: false },
            options: consumer_options(&self.frame)?,
            topic: Box::new(TopicSpec { key, no_local, ..TopicSpec::default() }),
            default_outcome: Outcome::Acknowledge,
        };
        (self.wait, self.opening) = (Some(Wait::Open(link)), Some(Box::new(terms)));
        broker.open_consumer(link, &self.peer.user, from, spec)
    }

    pub(super) fn on_consumer_opened(&mut self, broker: &mut Broker<'_>, consumer: Box<Consumer>) {
        let (generation, terms) = (consumer.link().generation, self.opening.take().expect("a SUBSCRIBE is waiting"));
        self.wait = None;
        self.subscriber_ids.insert(terms.id.clone(), generation);
        self.subscribers.insert(generation, Subscriber { consumer, terms, unacked: 0, unacked_bytes: 0 });
        self.serve(broker, generation);
    }

    /// With the name of a durable subscription, this also removes that.
    pub(super) fn unsubscribe(&mut self, broker: &mut Broker<'_>) -> Result<(), Error> {
        let (key, id) = (self.durable_key()?, name(&self.frame, "id")?);
        let destination = self.frame.get("destination").unwrap_or_default().trim_end();
        let is_named = |(_, other): &(&u32, &Subscriber)| {
            [destination, split_options(destination).0].contains(&&*other.terms.destination)
        };
        let found = match id {
            Some(id) => self.subscriber_ids.get(id),
            None => self.subscribers.iter().find(is_named).map(|(generation, _)| generation),
        };
        match found {
            Some(&generation) => self.close_subscriber(broker, generation, CloseReason::Clean),
            None if key.is_some() => {}
            None => return Err(invalid(format!("there is no subscription \"{}\"", clip(self.subscription_id()?)))),
        }
        if let Some(key) = key {
            let link = self.next_link()?;
            self.wait = Some(Wait::Removal(link));
            broker.remove_subscription(Receipt { link, tag: self.frame_number }, &self.peer.user, key);
        }
        Ok(())
    }

    pub(super) fn close_subscriber(&mut self, broker: &mut Broker<'_>, generation: u32, reason: CloseReason) {
        self.stage_acks_of(broker, generation);
        let Some(Subscriber { mut consumer, terms, unacked, .. }) = self.subscribers.remove(&generation) else {
            return;
        };
        self.subscriber_ids.remove(&terms.id);
        self.unacked.remove_subscriber(generation);
        if consumer.set_blocked(false)
            && let Some(index) = self.blocked.iter().position(|other| *other == generation)
        {
            self.blocked.remove(index);
        }
        let reason = match reason {
            // The application may have seen the messages, so they return flagged, but without using an attempt.
            CloseReason::Clean if unacked > 0 => CloseReason::Stolen,
            CloseReason::Clean | CloseReason::Shutdown => reason,
            // Only unsent deliveries return. They are flagged, because later messages may have gone to others meanwhile.
            _ if unacked == 0 => CloseReason::Stolen,
            _ => reason,
        };
        broker.close_consumer(*consumer, &mut self.txns, reason);
    }
}
