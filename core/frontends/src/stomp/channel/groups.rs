//! Subscriptions to several destinations. Each member is a subscriber of its own, under the
//! subscription's name.

use super::{Channel, Encoder, Terms, Wait};
use packhorse_engine::error::Error;
use packhorse_engine::mail::{CloseReason, LinkRef};
use packhorse_model::{Pattern, QueueName, SortedMap, SortedSet};
use packhorse_session::links::{Broker, ConsumerSpec, DirectoryEvent, LinkSpec, Watch};
use packhorse_stomp::ServerEncoder;

/// A destination of a subscription.
#[derive(Clone)]
pub(crate) struct Member {
    /// The destination as the link layer names it.
    pub address: String,
    /// The destination as the client names it.
    pub destination: Box<str>,
    pub has_wildcards: bool,
}

/// What a client subscribes to.
pub(crate) struct Sources {
    /// The prefix of the client's virtual host, which its destinations leave out.
    pub(crate) host_prefix: Box<str>,
    pub(crate) members: Vec<Member>,
    /// Every present and future queue that matches is a member too.
    pub(crate) patterns: Vec<Pattern>,
    /// The address options of those queues.
    pub(crate) options: String,
}

impl Sources {
    /// Returns whether the subscription can have several destinations, and so needs a group.
    pub(crate) fn is_group(&self) -> bool {
        self.members.len() > 1 || !self.patterns.is_empty()
    }
}

pub(super) struct Group {
    pub(super) terms: Terms,
    spec: ConsumerSpec,
    sources: Sources,
    receipt: u64,
    /// The generations of its open and opening links.
    pub(super) links: SortedSet<u32>,
}

impl Group {
    /// Returns the member for a queue that matches a pattern, unless the client has also named it.
    fn member_for(&self, queue: &QueueName) -> Option<Member> {
        let Sources {
            host_prefix,
            members,
            patterns,
            options,
        } = &self.sources;
        if !patterns
            .iter()
            .any(|pattern| pattern.matches(queue.as_str()))
        {
            return None;
        }

        let name_in_host = queue.as_str().strip_prefix(&**host_prefix)?;
        let destination = ServerEncoder::queue_destination(name_in_host);
        if members
            .iter()
            .any(|member| member.destination == destination)
        {
            return None;
        }
        Some(Member {
            address: format!("queue://{queue}{options}"),
            destination,
            has_wildcards: false,
        })
    }
}

#[derive(Default)]
pub(super) struct Groups {
    /// The groups, each under a number that no link has.
    all: SortedMap<u32, Group>,
    /// The number of each link's group, by the link's generation.
    links: SortedMap<u32, u32>,
    /// The members whose links are still opening, by the link's generation.
    opening: SortedMap<u32, Member>,
}

impl Groups {
    /// Returns the number of groups and opening members. Both count towards `limits.max_links`, in
    /// addition to the open subscribers.
    pub(super) fn len(&self) -> usize {
        self.all.len() + self.opening.len()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&u32, &Group)> {
        self.all.iter()
    }

    pub(super) fn of_link(&self, generation: u32) -> Option<&Group> {
        self.all.get(self.links.get(&generation)?)
    }

    pub(super) fn get(&self, number: u32) -> Option<&Group> {
        self.all.get(&number)
    }

    /// Returns the terms and the receipt of a link that has opened, if it is a member.
    pub(super) fn on_opened(&mut self, generation: u32) -> Option<(Box<Terms>, u64)> {
        let Member {
            destination,
            has_wildcards,
            ..
        } = self.opening.remove(&generation)?;
        let group = self.of_link(generation)?;
        let terms = Terms {
            destination,
            has_wildcards,
            ..group.terms.clone()
        };
        Some((Box::new(terms), group.receipt))
    }

    pub(super) fn is_opening(&self) -> bool {
        !self.opening.is_empty()
    }
}

impl Channel {
    /// Opens a link to each named destination and to each existing queue that matches a pattern.
    pub(super) fn open_group(
        &mut self,
        broker: &mut Broker<'_>,
        sources: Sources,
        spec: ConsumerSpec,
        terms: Terms,
        receipt: u64,
    ) -> Result<(), Error> {
        self.check_link_limit(broker)?;
        let number = self.next_link()?.generation;
        let mut members = sources.members.clone();
        let group = Group {
            terms,
            spec,
            sources,
            receipt,
            links: SortedSet::new(),
        };

        let peer = &self.session.peer;
        if !group.sources.patterns.is_empty() {
            let watch = Watch::Queues {
                patterns: &group.sources.patterns,
                browses: false,
            };
            for event in broker.watch_directory(peer.origin.connection, &peer.user, watch)? {
                if let DirectoryEvent::Ordinary { name, .. } = event {
                    members.extend(group.member_for(&name));
                }
            }
        }

        self.subscriptions
            .by_name
            .insert(group.terms.name.clone(), number);
        self.groups.all.insert(number, group);
        self.wait = (!members.is_empty()).then_some(Wait::Group(number));
        for member in members {
            self.open_member(broker, number, member)?;
        }
        Ok(())
    }

    fn open_member(
        &mut self,
        broker: &mut Broker<'_>,
        number: u32,
        member: Member,
    ) -> Result<(), Error> {
        let link = self.next_link()?;
        let spec = self.groups.all[&number].spec.clone();
        self.begin_open(
            broker,
            link,
            Some(&member.address),
            LinkSpec::Consumer(spec),
        )?;

        let group = self.groups.all.get_mut(&number).expect("the group is open");
        // Later members skip the messages that this topic matches, so that the client gets each
        // message once even if its topics overlap.
        if let Some(name) = member.address.strip_prefix("topic://")
            && let Ok(topic) = QueueName::new(name)
        {
            group.spec.topic.preceding.push(Pattern::of_topic(&topic));
        }

        group.links.insert(link.generation);
        self.groups.links.insert(link.generation, number);
        self.groups.opening.insert(link.generation, member);
        Ok(())
    }

    /// Adds a new queue to each group that has a matching pattern.
    pub(super) fn extend_groups(&mut self, broker: &mut Broker<'_>, queue: &QueueName) {
        let members = self
            .groups
            .iter()
            .filter_map(|(number, group)| Some((*number, group.member_for(queue)?)));
        for (number, member) in Vec::from_iter(members) {
            if let Err(error) = self.open_member(broker, number, member) {
                self.refuse(broker, None, &error);
            }
        }
    }

    /// Removes a member whose link has ended, and returns true if the subscription can continue. It
    /// cannot if the client has named that destination itself, rather than through a wildcard, or
    /// if the link is in the middle of a large message.
    pub(super) fn drop_member(&mut self, broker: &mut Broker<'_>, generation: u32) -> bool {
        let Some(group) = self.groups.of_link(generation) else {
            return false;
        };

        let opening = self
            .groups
            .opening
            .get(&generation)
            .map(|member| &member.destination);
        let destination = opening.or(self
            .subscriptions
            .terms(generation)
            .map(|terms| &terms.destination));
        let is_named = group
            .sources
            .members
            .iter()
            .any(|member| Some(&member.destination) == destination);
        if is_named || self.subscriptions.is_streamed(generation) {
            return false;
        }

        self.close_member(broker, generation, CloseReason::Stolen);
        self.end_group_wait();
        true
    }

    /// Lets a command that waits for a group continue, once no member is opening.
    pub(super) fn end_group_wait(&mut self) {
        if matches!(self.wait, Some(Wait::Group(_))) && !self.groups.is_opening() {
            self.wait = None;
        }
    }

    fn close_member(&mut self, broker: &mut Broker<'_>, generation: u32, reason: CloseReason) {
        match self.groups.opening.remove(&generation) {
            Some(_) => broker.cancel_open(LinkRef {
                generation,
                ..self.session.peer.origin
            }),
            None => self.close_subscriber(broker, generation, reason),
        }

        if let Some(group) = self
            .groups
            .links
            .remove(&generation)
            .and_then(|number| self.groups.all.get_mut(&number))
        {
            group.links.remove(&generation);
        }
    }

    /// Closes a group or a single subscriber.
    pub(super) fn close_subscription(
        &mut self,
        broker: &mut Broker<'_>,
        number: u32,
        reason: CloseReason,
    ) {
        let Some(group) = self.groups.all.remove(&number) else {
            return self.close_subscriber(broker, number, reason);
        };
        self.subscriptions.by_name.remove(&group.terms.name);
        for generation in group.links {
            self.close_member(broker, generation, reason);
        }
    }
}
