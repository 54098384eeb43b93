//! A connection's sessions, and the broker's links behind its producers, consumers and temporary
//! destinations.

use super::consumers::Departure;
use super::members::Member;
use super::{Connection, Key};
use packhorse_engine::config::Config;
use packhorse_engine::error::{Error, ErrorKind};
use packhorse_engine::mail::{CloseReason, LinkRef};
use packhorse_model::SortedMap;
use packhorse_session::links::{Broker, LinkSpec, Producer};
use packhorse_session::session::{Link, Pump};
use std::ops::RangeInclusive;
use std::sync::Arc;

/// What a link belongs to.
#[derive(Clone, Debug)]
pub(super) enum Owner {
    Producer(Key),
    Consumer(Key),
    Temporary(Arc<str>),
}

/// Why a link is opened, which decides who learns the result.
#[derive(Clone, Copy, Debug)]
pub(super) enum OpenedBy {
    /// The running command asks for the link, and its response waits for the result.
    Command,
    /// The broker needs the link, for a wildcard's new queue or for the fallback relay.
    Broker,
}

#[derive(Debug)]
struct Opening {
    owner: Owner,
    member: Option<Member<'static>>,
    /// The reply tag of the command that waits for the link, if any.
    tag: Option<u64>,
}

/// A connection's links and sessions. Their numbers, and those of transactions, come from one
/// sequence.
#[derive(Debug)]
pub(super) struct LinkTable {
    origin: LinkRef,
    last_number: u32,
    opening: SortedMap<u32, Opening>,
    pub(super) open: SortedMap<u32, Owner>,
    /// The number under which operators know each session.
    pub(super) sessions: SortedMap<i64, u32>,
}

impl LinkTable {
    pub(super) fn new(origin: LinkRef) -> LinkTable {
        LinkTable {
            origin,
            last_number: 0,
            opening: SortedMap::new(),
            open: SortedMap::new(),
            sessions: SortedMap::new(),
        }
    }

    pub(super) fn on_moved(&mut self, origin: LinkRef) {
        self.origin = origin;
    }

    /// Returns a link reference whose number no open link has.
    pub(super) fn next_link(&mut self) -> LinkRef {
        loop {
            self.last_number = self.last_number.checked_add(1).unwrap_or(1);
            if !self.open.contains_key(&self.last_number) {
                return LinkRef {
                    generation: self.last_number,
                    ..self.origin
                };
            }
        }
    }

    pub(super) fn is_opening(&self) -> bool {
        !self.opening.is_empty()
    }

    pub(super) fn open_session(&mut self, config: &Config, session: i64) -> Result<(), Error> {
        if !self.sessions.contains_key(&session) {
            check_count(
                self.sessions.len(),
                config.max_sessions.into(),
                "sessions (limits.max_sessions)",
            )?;
            let number = self.next_link().generation;
            self.sessions.insert(session, number);
        }
        Ok(())
    }
}

pub(super) fn check_count(count: usize, limit: u32, what: &str) -> Result<(), Error> {
    if count < limit as usize {
        return Ok(());
    }
    let text = format!("a connection can have at most {limit} {what}; close some first");
    Err(Error::new(ErrorKind::Limit, text))
}

impl Connection {
    /// Begins to open a link. The connection's input is stalled until it is open.
    pub(super) fn open_link(
        &mut self,
        broker: &mut Broker<'_>,
        owner: Owner,
        member: Option<Member<'static>>,
        spec: LinkSpec,
        by: OpenedBy,
    ) -> Result<(), Error> {
        let count = self.links.open.len() + self.links.opening.len();
        check_count(
            count,
            broker.env().config.max_links,
            "links (limits.max_links)",
        )?;

        let link = self.links.next_link();
        let address = member.as_ref().map(|member| member.address(broker));
        if let (Owner::Temporary(alias), Some(member)) = (&owner, &member) {
            broker.adopt_temporary(link, member.temporary_name(broker), alias.clone());
        }
        if let Owner::Producer(key) | Owner::Consumer(key) = owner {
            broker.name_link(link, key.into());
        }

        let begun = self
            .session
            .peer
            .open_link(broker, link, address.as_deref(), None, spec);
        if let Err(error) = begun {
            self.cancel_opening(broker, link.generation);
            return Err(error);
        }

        let tag = match by {
            OpenedBy::Command => Some(self.replies.tag()),
            OpenedBy::Broker => None,
        };
        self.links
            .opening
            .insert(link.generation, Opening { owner, member, tag });
        Ok(())
    }

    fn cancel_opening(&mut self, broker: &mut Broker<'_>, generation: u32) {
        let link = LinkRef {
            generation,
            ..self.links.origin
        };
        self.session
            .close_link(broker, Link::Opening(link), CloseReason::Clean);
    }

    fn finish_opening(&mut self, broker: &mut Broker<'_>, link: LinkRef) -> Opening {
        let opening = self
            .links
            .opening
            .remove(&link.generation)
            .expect("a cancelled link does not open");
        self.links
            .open
            .insert(link.generation, opening.owner.clone());
        if let Some(tag) = opening.tag {
            self.replies.complete(broker, &mut self.output, tag, Ok(()));
        }
        opening
    }

    pub(super) fn on_producer_opened(&mut self, broker: &mut Broker<'_>, producer: Box<Producer>) {
        let opening = self.finish_opening(broker, producer.producer_state().link);
        match opening.owner {
            Owner::Producer(key) => self.producers.attach(key, producer),
            Owner::Temporary(alias) => self.temporaries.attach(alias, producer),
            Owner::Consumer(_) => unreachable!("a consumer opens no producer"),
        }
    }

    pub(super) fn on_consumer_opened(&mut self, broker: &mut Broker<'_>, pump: Pump) {
        let link = pump.consumer.state().link;
        let Opening {
            owner: Owner::Consumer(key),
            member: Some(member),
            tag,
        } = self.finish_opening(broker, link)
        else {
            unreachable!("a consumer's link has a destination")
        };

        pump.consumer.retain_on_rollback(broker);
        let subscriber = self
            .consumers
            .wake(key)
            .expect("closing a consumer cancels its links");

        // `tag` identifies the client's command that waits for this link. A link that a wildcard
        // adds later has no such command.
        let is_initial = tag.is_some();
        subscriber.attach(link.generation, pump, member, is_initial);
    }

    pub(super) fn on_link_ended(&mut self, broker: &mut Broker<'_>, link: u32, error: Error) {
        if let Some(Opening { owner, tag, .. }) = self.links.opening.remove(&link) {
            self.cancel_opening(broker, link);
            match (owner, tag) {
                (owner, Some(tag)) => {
                    self.replies
                        .complete(broker, &mut self.output, tag, Err(error));
                    self.close_owner(broker, owner, Departure::UNUSED);
                }
                (Owner::Consumer(_), None) => {
                    self.replies.refuse(broker, &mut self.output, None, &error)
                }
                // The message that waits for this link cannot be sent.
                (_, None) => self.fail(broker, &error),
            }
            return;
        }

        match self.links.open.get(&link).cloned() {
            Some(Owner::Producer(key)) => self.detach_producer(broker, key),
            Some(Owner::Consumer(key)) => self.on_source_ended(broker, key, link, &error),
            Some(Owner::Temporary(alias)) => self.delete_temporary(broker, &alias),
            None => {}
        }
    }

    fn close_owner(&mut self, broker: &mut Broker<'_>, owner: Owner, departure: Departure) {
        match owner {
            Owner::Producer(key) => self.close_producer(broker, key),
            Owner::Consumer(key) => self.close_consumer(broker, key, departure),
            Owner::Temporary(alias) => self.delete_temporary(broker, &alias),
        }
    }

    /// Cancels the links that a closed consumer was still opening.
    pub(super) fn cancel_openings(&mut self, broker: &mut Broker<'_>, consumer: Key) {
        let is_own = |_: &u32, link: &mut Opening| matches!(link.owner, Owner::Consumer(key) if key == consumer);
        let cancelled: Vec<_> = self.links.opening.extract_if(.., is_own).collect();

        for (generation, opening) in cancelled {
            self.cancel_opening(broker, generation);
            if let Some(tag) = opening.tag {
                self.replies.complete(broker, &mut self.output, tag, Ok(()));
            }
        }
    }

    /// Closes a producer's link. The link layer still publishes its backlog.
    pub(super) fn close_producer_link(&mut self, broker: &mut Broker<'_>, producer: Box<Producer>) {
        self.links
            .open
            .remove(&producer.producer_state().link.generation);
        self.session
            .close_link(broker, Link::Producer(producer), CloseReason::Lost);
    }

    pub(super) fn close_session(
        &mut self,
        broker: &mut Broker<'_>,
        session: i64,
        departure: Departure,
    ) {
        self.links.sessions.remove(&session);
        self.close_range(broker, Key::all_in(session), departure);
    }

    fn close_range(
        &mut self,
        broker: &mut Broker<'_>,
        keys: RangeInclusive<Key>,
        departure: Departure,
    ) {
        let consumers = self.consumers.keys(keys.clone()).map(Owner::Consumer);
        let producers = self.producers.keys(keys).map(Owner::Producer);
        let owners: Vec<_> = consumers.chain(producers).collect();

        for owner in owners {
            self.close_owner(broker, owner, departure);
        }
    }

    pub(super) fn close_all_links(&mut self, broker: &mut Broker<'_>, departure: Departure) {
        for (generation, _) in std::mem::take(&mut self.links.opening) {
            // The command gets no error, because a failover client repeats it on its next socket.
            self.cancel_opening(broker, generation);
        }

        self.links.sessions.clear();
        self.close_range(broker, Key::MIN..=Key::MAX, departure);
        // Only the links of temporary destinations are left.
        while let Some((_, temporary)) = self.links.open.pop_first() {
            self.close_owner(broker, temporary, departure);
        }
    }
}
