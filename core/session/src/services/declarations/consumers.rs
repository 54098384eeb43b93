//! Admits the consumers of AMQP 0-9-1, so that an exclusive one is the only consumer of its queue.
//!
//! In a cluster, an exclusive consumer first claims the queue in the log. Once the claim is
//! acknowledged, no current node admits another consumer. The nodes then count those that they have
//! admitted before. An ordinary consumer only reads the catalog.

use super::broadcast::Call;
use super::request::Request;
use super::step::{Purpose, Step, Wait, call, propose};
use crate::links::Broker;
use packhorse_catalog::{Command, Holder, Kind, Mode, Unavailable};
use packhorse_engine::context::Context;
use packhorse_engine::error::{Error, ErrorKind};
use packhorse_engine::mail::{Answer, LinkRef, PendingConsumer, PendingConsumerKey};
use packhorse_engine::topology::{check_current, located};
use packhorse_model::{QueueId, QueueName, SortedMap, SortedSet};

struct Application {
    name: QueueName,
    /// The link that stands for the consumer's connection.
    origin: LinkRef,
    /// The queue that has admitted the consumer.
    queue: Option<QueueId>,
}

#[derive(Default)]
pub(super) struct Admissions {
    /// An ordinary consumer is here until its link is open, and an exclusive one until it ends.
    applications: SortedMap<PendingConsumerKey, Application>,
    admitted: SortedSet<(QueueId, PendingConsumerKey)>,
    exclusive: SortedMap<QueueId, PendingConsumerKey>,
    /// The latest consumer that has proposed the claim on each name, and so must release it.
    claimants: SortedMap<QueueName, PendingConsumerKey>,
}

fn holder_of(cx: &Context, name: &QueueName) -> Option<Holder> {
    cx.catalog.get(Kind::SoleConsumer, name.as_str())?.holder
}

fn is_claimed_elsewhere(cx: &Context, name: &QueueName) -> bool {
    cx.mode() == Mode::Log
        && holder_of(cx, name).is_some_and(|holder| holder.node != cx.storage.broker_id())
}

fn release(cx: &mut Context, name: &str) {
    cx.register_then(Command::new().release(Kind::SoleConsumer, name), |_, _| {});
}

impl Admissions {
    pub(super) fn len(&self) -> usize {
        self.applications.len() + self.claimants.len()
    }

    pub(super) fn insert(&mut self, key: PendingConsumerKey, origin: LinkRef, name: QueueName) {
        self.applications.insert(
            key,
            Application {
                name,
                origin,
                queue: None,
            },
        );
    }

    /// Forgets a consumer, and releases its claim. Returns the name of its queue.
    pub(super) fn remove(
        &mut self,
        cx: &mut Context,
        key: PendingConsumerKey,
    ) -> Option<QueueName> {
        let Application { name, queue, .. } = self.applications.remove(&key)?;

        if let Some(queue) = queue {
            self.admitted.remove(&(queue, key));
            if self.exclusive.get(&queue) == Some(&key) {
                self.exclusive.remove(&queue);
            }
        }

        // A node's commands keep their order, so this follows a claim that is still undecided.
        if self.claimants.get(&name) == Some(&key) {
            self.claimants.remove(&name);
            release(cx, name.as_str());
        }
        Some(name)
    }

    /// Releases a claim that has taken effect after its consumer has gone.
    pub(super) fn on_claim_changed(&self, cx: &mut Context, name: &str) {
        if let Ok(name) = QueueName::new(name)
            && holder_of(cx, &name) == Some(cx.log.holder())
            && !self.claimants.contains_key(&name)
        {
            release(cx, name.as_str());
        }
    }

    pub(super) fn has_exclusive(&self, queue: QueueId) -> bool {
        self.exclusive.contains_key(&queue)
    }

    pub(super) fn has_admitted(&self, queue: QueueId) -> bool {
        let mut later = self
            .admitted
            .range((queue, PendingConsumerKey::default())..);
        later.next().is_some_and(|(other, _)| *other == queue)
    }

    /// Returns whether a consumer has yet to get a claim. `proposed` is its task's latest command.
    fn lacks_claim(
        broker: &Broker<'_>,
        request: &Request,
        pending_consumer: PendingConsumer,
        proposed: Option<Purpose>,
    ) -> bool {
        let cx = &*broker.cx;
        // An exclusive queue has all its consumers on one node.
        let spans_nodes = cx.mode() == Mode::Log
            && !broker
                .topology
                .exchanges()
                .is_exclusive(request.name.as_str());
        if !pending_consumer.is_exclusive || !spans_nodes {
            return false;
        }

        // The catalog alone may show the claim of an earlier consumer, whose release is on its way.
        proposed != Some(Purpose::Claim)
            || !cx.holds_claims()
            || holder_of(cx, &request.name) != Some(cx.log.holder())
    }

    /// Returns the step that claims the queue, or else the one that counts the rivals.
    pub(super) fn begin(
        &mut self,
        broker: &Broker<'_>,
        request: &Request,
        queue: QueueId,
        pending_consumer: PendingConsumer,
        proposed: Option<Purpose>,
    ) -> Result<Step, Error> {
        let cx = &*broker.cx;
        let name = &request.name;
        let has_closed = !self.applications.contains_key(&pending_consumer.key);
        if has_closed {
            return Ok(Step::Done);
        }

        let is_taken = self.has_exclusive(queue) || is_claimed_elsewhere(cx, name);
        if is_taken || !Admissions::lacks_claim(broker, request, pending_consumer, proposed) {
            return Ok(call(if pending_consumer.is_exclusive {
                Call::CountRivals
            } else {
                Call::Count
            }));
        }

        if cx.may_await_read_lease() {
            return Ok(Step::Wait(Wait::ReadLease));
        }
        check_current(cx)?;
        if cx.log.is_outage(broker.mono_ms()) {
            return Err(Unavailable::NotSent.into());
        }

        self.claimants.insert(name.clone(), pending_consumer.key);
        let command = Command::new().claim(Kind::SoleConsumer, name.as_str(), Vec::new());
        Ok(propose(Purpose::Claim, command))
    }

    /// Admits a consumer for which no node has reported a rival. Returns false if the claim does
    /// not allow that yet.
    pub(super) fn try_admit(
        &mut self,
        broker: &Broker<'_>,
        request: &Request,
        queue: QueueId,
        pending_consumer: PendingConsumer,
        proposed: Option<Purpose>,
    ) -> bool {
        if is_claimed_elsewhere(broker.cx, &request.name)
            || Admissions::lacks_claim(broker, request, pending_consumer, proposed)
        {
            return false;
        }

        if let Some(application) = self.applications.get_mut(&pending_consumer.key) {
            application.queue = Some(queue);
            self.admitted.insert((queue, pending_consumer.key));
            if pending_consumer.is_exclusive {
                self.exclusive.insert(queue, pending_consumer.key);
            }
        }
        true
    }

    /// Closes the connections of the exclusive consumers, because another node may now admit one.
    pub(super) fn close_claimants(&self, cx: &mut Context) {
        for key in self.claimants.values() {
            let Application {
                name,
                origin,
                queue,
            } = &self.applications[key];
            if queue.is_some() {
                let text = format!(
                    "this node has lost contact with its cluster, and with that the exclusive use of queue {}; connect again",
                    located(name.as_str())
                );
                cx.outbox.answer(
                    *origin,
                    Answer::Ended(Error::new(ErrorKind::NotJoined, text)),
                );
            }
        }
    }
}
