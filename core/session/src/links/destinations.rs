//! Requests that need no link: creating and deleting destinations, unsubscribing, and waiting for
//! durability.
//!
//! A receipt is answered by `Answer::Settled` when the result is durable, or by `Answer::Rejected`.

use super::{BARE_IS_QUEUE, Broker};
use packhorse_access::Right;
use packhorse_engine::error::Error;
use packhorse_engine::mail::{
    AdminMail, AgentMail, Answer, Body, Declaration, LinkRef, LinksMail, NewAnycastQueue,
    Principal, QueueAction, REGISTRY, Receipt, SubscriptionKey, TopicsMail,
};
use packhorse_engine::storage::Due;
use packhorse_engine::topology::Waiter;
use packhorse_model::{QueueId, QueueKind, QueueName};
use std::sync::Arc;

impl Broker<'_> {
    /// Checks that `user` could send to an address.
    pub fn check_send(&self, user: &Principal, address: &str) -> Result<(), Error> {
        self.addresses()
            .find_addressee(user, address, BARE_IS_QUEUE)?;
        Ok(())
    }

    /// Removes a durable subscription, unless it has a consumer. One answer follows.
    pub fn remove_subscription(
        &mut self,
        receipt: Receipt,
        user: &Principal,
        key: SubscriptionKey,
    ) {
        let mail = TopicsMail::Remove(Box::new(key), user.clone(), receipt);
        self.cx.outbox.send(REGISTRY, mail.into());
    }

    /// Returns whether this shard's directory has the subscription.
    pub fn knows_subscription(&self, key: &SubscriptionKey) -> bool {
        self.topology.subscriptions().by_key(key).is_some()
    }

    /// Removes the queue of a consumer that has just closed, if it is a durable subscription
    /// without other consumers.
    ///
    /// Returns whether an answer follows, which is `Answer::Unsubscribed` or `Answer::Rejected`.
    pub fn end_subscription(&mut self, receipt: Receipt, user: &Principal, queue: QueueId) -> bool {
        if queue.kind() != QueueKind::Subscription || queue.is_transient() {
            return false;
        }

        let mail = TopicsMail::EndUnused(queue, user.clone(), receipt);
        self.cx.outbox.send(REGISTRY, mail.into());
        true
    }

    /// Names the temporary destination that `link` is about to create. The client's `alias` must be
    /// unique.
    pub fn adopt_temporary(&mut self, link: LinkRef, name: QueueName, alias: Arc<str>) {
        // A client that reconnects creates the same name again, perhaps from another shard. Keeping
        // the destination on the registry puts the old deletion and the new creation in order.
        self.links
            .temporaries
            .insert(link, name, REGISTRY, Some(alias));
    }

    /// Asks the agent to carry out a declaration. The connection of `origin` gets one
    /// `Event::Declared`.
    pub fn declare(&mut self, origin: LinkRef, user: &Principal, request: Declaration) {
        // Keep the connection on this shard, because the service for declarations identifies the
        // users of virtual hosts and the owners of queues by references that include the shard.
        self.links.placement.pin(origin.connection);

        if let Declaration::Queue(name, QueueAction::Declare(..)) = &request
            && let Err(error) = self.use_host_of(origin.connection, user, name.as_str())
        {
            let refusal = LinksMail::Declared(origin, Box::new(Err(error)));
            return self.cx.outbox.post(Body::Links(refusal));
        }

        let mail = AgentMail::Declare(origin, user.clone(), request);
        self.cx.outbox.send(REGISTRY, mail.into());
    }

    /// Creates a destination, if the user could do so by using it. On `Ok`, one answer follows.
    pub fn create_destination(
        &mut self,
        receipt: Receipt,
        user: &Principal,
        address: &str,
    ) -> Result<(), Error> {
        let (name, _options) = self.addresses().split_address(address, BARE_IS_QUEUE);
        let address = self.addresses().parse_address(name, BARE_IS_QUEUE)?;
        if self.cx.hides(user, address.name().as_str()) {
            // The user must not learn whether the destination exists, so require the right to
            // create it in either case.
            self.addresses()
                .authorize(user, Right::Create, address.name())?;
        }

        self.use_host_of(receipt.link.connection, user, address.name().as_str())?;
        match self.topology.resolve(&address)? {
            Some(route) => self.confirm_existing(receipt, route.queue),
            None => {
                self.addresses().check_auto_create(user, &address)?;
                self.topology
                    .require_address(self.cx, user, address, Waiter::Receipt(receipt));
            }
        }
        Ok(())
    }

    /// Answers a request to create a destination that exists.
    pub(crate) fn confirm_existing(&mut self, receipt: Receipt, queue: QueueId) {
        if self.cx.must_propagate(queue) {
            self.cx.when_propagated(queue, None, Due::Settled(receipt));
        } else {
            self.cx
                .outbox
                .answer(receipt.link, Answer::Settled { tag: receipt.tag });
        }
    }

    /// Asks the agent to create a queue on an address.
    pub fn create_anycast_queue(&mut self, request: NewAnycastQueue) {
        let mail = AgentMail::CreateAnycastQueue(Box::new(request));
        self.cx.outbox.send(REGISTRY, mail.into());
    }

    /// Returns whether a user has the rights to create a queue of this name, and to receive from it.
    pub fn may_own(&self, user: &Principal, name: &str) -> bool {
        [Right::Create, Right::Receive]
            .into_iter()
            .all(|right| self.cx.authorize(user, right, name).is_ok())
    }

    /// Deletes a destination with its messages, unless it has consumers or work in doubt. On `Ok`,
    /// one answer follows.
    pub fn delete_destination(
        &mut self,
        receipt: Receipt,
        user: &Principal,
        address: &str,
    ) -> Result<(), Error> {
        let address = self.addresses().parse_address(address, BARE_IS_QUEUE)?;
        let is_topic = address.kind() != QueueKind::Queue;
        let scope = self.topology.scope(address.name().as_str(), is_topic);
        self.topology
            .authorize(&self.cx.access, user, Right::Delete, scope)?;
        self.addresses()
            .check_temporary_creator(user, address.name())?;
        if address.kind() == QueueKind::Queue {
            self.addresses()
                .check_not_exclusive(receipt.link, address.name().as_str())?;
        }

        self.use_host_of(receipt.link.connection, user, address.name().as_str())?;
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

    /// Asks to be told when every request that this shard has sent to a queue is durable. Returns
    /// how many answers the caller must wait for.
    pub fn barrier(&mut self, receipt: Receipt) -> u32 {
        self.queues
            .rounds_mut()
            .broadcast_behind(self.cx, || Body::Links(LinksMail::Barrier(receipt)));
        let awaits_other_nodes = self.await_deleted_temporaries(receipt);
        u32::from(self.config().shards) + u32::from(awaits_other_nodes)
    }
}
