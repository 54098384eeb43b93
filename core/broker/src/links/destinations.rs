//! Requests that need no link: creating and deleting destinations, unsubscribing, and waiting for durability.
//!
//! A receipt is answered by `Answer::Settled` when the result is durable, or by `Answer::Rejected`.

use super::Broker;
use crate::error::Error;
use crate::mail::{
    AdminMail, AgentMail, Answer, Body, ConsumerKey, Declaration, LinksMail, Principal, REGISTRY,
    Receipt, SubscriptionKey, TopicsMail,
};
use crate::storage::Due;
use crate::topology::Waiter;
use packhorse_access::Right;
use packhorse_model::{DuplicateId, Pattern, QueueId, QueueKind, QueueName};
use std::sync::Arc;

/// A request that needs no link.
#[derive(Debug)]
pub(crate) enum Operation<'a> {
    /// Creates a destination, if the user could do so by using it.
    Create(&'a str),
    /// Deletes a destination with its messages, unless it has consumers or work in doubt.
    Delete(&'a str),
    /// Removes a durable subscription, unless it has a consumer.
    RemoveSubscription(SubscriptionKey),
    /// Removes the queue of a consumer that has just closed, if it is a durable subscription without other consumers.
    /// The answer is `Answer::Unsubscribed` or `Answer::Rejected`.
    EndSubscription(QueueId),
    /// As `RemoveSubscription`, but without an answer if this shard knows no such subscription.
    RemoveKnownSubscription(SubscriptionKey),
    /// Only checks that the user could send to an address.
    CheckTarget(&'a str),
    /// Names the temporary destination that the receipt's link is about to create. The client's `alias` must be unique.
    AdoptTemporary { name: QueueName, alias: Arc<str> },
    /// Records that the client session with this digest acknowledges in order.
    NoteOrderedSession(DuplicateId),
    /// Gives the receipt's connection the id that advisories show. There is no answer.
    NameConnection(Arc<str>),
    /// The same for the receipt's link, which is about to open.
    NameLink(ConsumerKey),
    /// Asks for `Event::Advice` on these topics, in place of any others. A new consumer also hears of what exists.
    WatchAdvisories {
        topics: Vec<Pattern>,
        new: Option<(ConsumerKey, Vec<Pattern>)>,
    },
    /// The answer is `Event::Declared`.
    Declare(Box<Declaration>),
    /// Waits until all that this shard has asked of any queue is durable.
    Barrier,
}

impl Broker<'_> {
    /// Begins an operation for `user`. Returns how many answers follow.
    pub(crate) fn operate(
        &mut self,
        receipt: Receipt,
        user: &Principal,
        operation: Operation<'_>,
    ) -> Result<u32, Error> {
        match operation {
            Operation::Create(address) => self.create_destination(receipt, user, address)?,
            Operation::Delete(address) => self.delete_destination(receipt, user, address)?,
            Operation::EndSubscription(queue)
                if queue.kind() == QueueKind::Subscription && !queue.is_transient() =>
            {
                self.cx.outbox.send(
                    REGISTRY,
                    TopicsMail::EndUnused(queue, user.clone(), receipt).into(),
                )
            }
            Operation::EndSubscription(_) => return Ok(0),
            Operation::CheckTarget(address) => {
                return self
                    .addresses()
                    .find_addressee(user, address, false)
                    .map(|_| 0);
            }
            Operation::AdoptTemporary { name, alias } => {
                // The registry holds it, so that its deletion precedes its creation by a reconnected client.
                self.links
                    .temporaries
                    .insert(receipt.link, name, REGISTRY, Some(alias));
                return Ok(0);
            }
            Operation::NoteOrderedSession(session) => {
                self.links.note_ordered_session(self.cx, session);
                return Ok(0);
            }
            Operation::RemoveKnownSubscription(key)
                if self.topology.subscriptions().by_key(&key).is_none() =>
            {
                return Ok(0);
            }
            Operation::RemoveSubscription(key) | Operation::RemoveKnownSubscription(key) => {
                self.cx.outbox.send(
                    REGISTRY,
                    TopicsMail::Remove(Box::new(key), user.clone(), receipt).into(),
                )
            }
            Operation::NameConnection(id) => {
                self.links.presence.name_connection(receipt.link, id);
                return Ok(0);
            }
            Operation::NameLink(id) => {
                self.links.presence.name_link(receipt.link, id);
                return Ok(0);
            }
            Operation::WatchAdvisories { topics, new } => {
                self.watch_advisories(receipt.link, user, topics, new);
                return Ok(0);
            }
            Operation::Declare(request) => self.cx.outbox.send(
                REGISTRY,
                AgentMail::Declare(receipt.link, user.clone(), *request).into(),
            ),
            Operation::Barrier => return Ok(self.barrier(receipt)),
        }
        Ok(1)
    }

    fn create_destination(
        &mut self,
        receipt: Receipt,
        user: &Principal,
        address: &str,
    ) -> Result<(), Error> {
        let address = self
            .addresses()
            .parse_address(self.addresses().split_address(address, false).0, false)?;
        if self.cx.hides(user, address.name().as_str()) {
            // Success would show that the destination exists.
            self.addresses()
                .authorize(user, Right::Create, address.name())?;
        }

        let route = self.topology.resolve(&address)?;
        if let Some(route) = route.filter(|route| self.cx.must_propagate(route.queue)) {
            self.cx
                .when_propagated(route.queue, None, Due::Settled(receipt));
        } else if route.is_some() {
            self.cx
                .outbox
                .answer(receipt.link, Answer::Settled { tag: receipt.tag });
        } else {
            self.addresses().check_auto_create(user, &address)?;
            self.topology
                .require_address(self.cx, user, address, Waiter::Receipt(receipt));
        }
        Ok(())
    }

    fn delete_destination(
        &mut self,
        receipt: Receipt,
        user: &Principal,
        address: &str,
    ) -> Result<(), Error> {
        let address = self.addresses().parse_address(address, false)?;
        self.cx
            .access
            .authorize(user, Right::Delete, address.name().as_str())?;
        self.addresses()
            .check_temporary_creator(user, address.name())?;
        if address.kind() == QueueKind::Queue {
            self.addresses()
                .check_not_exclusive(receipt.link, address.name().as_str())?;
        }
        match self.topology.resolve(&address)? {
            Some(route) => {
                let mail = AdminMail::DeleteUnused {
                    queue: route.queue,
                    receipt,
                };
                self.cx
                    .outbox
                    .send(self.cx.outbox.owner(route.queue), Body::Admin(mail));
            }
            None => self
                .cx
                .outbox
                .answer(receipt.link, Answer::Settled { tag: receipt.tag }),
        }
        Ok(())
    }

    /// Waits until all that this shard has asked of any queue is durable. Returns how many answers follow.
    pub(crate) fn barrier(&mut self, receipt: Receipt) -> u32 {
        self.cx
            .outbox
            .send_to_all(|| Body::Links(LinksMail::Barrier(receipt)));
        u32::from(self.config().shards) + u32::from(self.await_deleted_temporaries(receipt))
    }
}
