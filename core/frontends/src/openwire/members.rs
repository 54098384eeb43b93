//! Reads a destination as its members: one queue, topic or pattern, or several if it is a
//! composite.

use packhorse_content::openwire::temporary_name;
use packhorse_engine::error::{Error, ErrorKind};
use packhorse_engine::mail::MAX_MEMBERS;
use packhorse_model::{Pattern, QueueName};
use packhorse_openwire::{Destination, DestinationKind};
use packhorse_session::links::{Broker, ServiceName, check_not_service, virtual_topic_of};
use std::borrow::Cow;

const SCHEMES: [(&str, DestinationKind); 4] = [
    ("queue://", DestinationKind::Queue),
    ("topic://", DestinationKind::Topic),
    ("temp-queue://", DestinationKind::TempQueue),
    ("temp-topic://", DestinationKind::TempTopic),
];

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Member<'a> {
    pub(super) kind: DestinationKind,
    pub(super) name: Cow<'a, str>,
}

pub(super) fn is_composite(destination: Destination<'_>) -> bool {
    destination.name.as_bytes().contains(&b',')
}

/// Returns the distinct members in their order.
pub(super) fn split(destination: Destination<'_>) -> Result<Vec<Member<'static>>, Error> {
    let text = destination.name.to_str();
    if !is_composite(destination) {
        return Ok(vec![Member {
            kind: destination.kind,
            name: text.into_owned().into(),
        }]);
    }

    let parts = || {
        text.split(',')
            .map(str::trim)
            .filter(|part| !part.is_empty())
    };
    if !(1..=MAX_MEMBERS).contains(&parts().count()) {
        let text = format!(
            "a composite destination must have 1 to {MAX_MEMBERS} members, got {}",
            parts().count()
        );
        return Err(Error::new(ErrorKind::Invalid, text));
    }

    let mut members = Vec::new();
    for part in parts() {
        let qualified = SCHEMES
            .iter()
            .find_map(|(scheme, kind)| Some((part.strip_prefix(scheme)?, *kind)));
        let (name, kind) = qualified.unwrap_or((part, destination.kind));
        let member = Member {
            kind,
            name: name.to_owned().into(),
        };
        if !members.contains(&member) {
            members.push(member);
        }
    }
    Ok(members)
}

impl<'a> Member<'a> {
    pub(super) fn only(destination: Destination<'a>) -> Member<'a> {
        Member {
            kind: destination.kind,
            name: destination.name.to_str(),
        }
    }

    pub(super) fn destination(&self) -> Destination<'_> {
        Destination {
            kind: self.kind,
            name: Into::into(&*self.name),
        }
    }

    pub(super) fn is_topic(&self) -> bool {
        matches!(
            self.kind,
            DestinationKind::Topic | DestinationKind::TempTopic
        )
    }

    pub(super) fn is_temporary(&self) -> bool {
        matches!(
            self.kind,
            DestinationKind::TempQueue | DestinationKind::TempTopic
        )
    }

    pub(super) fn is_advisory(&self) -> bool {
        self.kind == DestinationKind::Topic && self.name.starts_with("ActiveMQ.Advisory.")
    }

    fn has_wildcards(&self) -> bool {
        !self.is_temporary()
            && (self.name.rsplit('.').next() == Some(">")
                || self.name.split('.').any(|part| part == "*"))
            && !self.is_virtual_topic_queue()
    }

    /// Returns whether this is the queue of a virtual topic. A name such as
    /// `Consumer.A.VirtualTopic.>` is one queue and not a pattern: its wildcards select topics.
    fn is_virtual_topic_queue(&self) -> bool {
        self.kind == DestinationKind::Queue
            && self.name.split('.').nth(1) != Some("*")
            && QueueName::new(&self.name).is_ok_and(|name| virtual_topic_of(&name).is_some())
    }

    pub(super) fn pattern(&self) -> Option<Pattern> {
        if !self.has_wildcards() {
            return None;
        }
        let name = QueueName::new(&self.name).ok()?;
        Some(Pattern::of_topic(&name))
    }

    /// Returns whether this member gets every message that `other` gets.
    pub(super) fn covers(&self, other: &Member<'_>) -> bool {
        if self == other {
            return true;
        }
        if self.kind != other.kind {
            return false;
        }

        let Some(pattern) = self.pattern() else {
            return false;
        };
        match other.pattern() {
            Some(other_pattern) => pattern.covers(other_pattern.as_str()),
            None => pattern.covers(&other.name),
        }
    }

    /// Returns the address for the link layer.
    pub(super) fn address(&self, broker: &Broker<'_>) -> String {
        match self.kind {
            DestinationKind::Queue => ["queue://", &self.name].concat(),
            DestinationKind::Topic => ["topic://", &self.name].concat(),
            DestinationKind::TempQueue | DestinationKind::TempTopic => {
                self.temporary_name(broker).to_string()
            }
        }
    }

    pub(super) fn temporary_name(&self, broker: &Broker<'_>) -> QueueName {
        temporary_name(self.destination(), broker.env().id).expect("the member is temporary")
    }

    /// As [`Member::address`], for a destination to send to or to create.
    pub(super) fn target(&self, broker: &Broker<'_>) -> Result<String, Error> {
        if self.has_wildcards() && ServiceName::parse(&self.name).is_none() {
            check_not_service(&self.name)?;
            let text = format!(
                "{:?} has a wildcard, which only a consumer may use",
                packhorse_session::session::clip(&self.name)
            );
            return Err(Error::new(ErrorKind::NotFound, text));
        }
        Ok(self.address(broker))
    }
}
