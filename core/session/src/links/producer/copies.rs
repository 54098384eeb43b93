//! Messages that go to other destinations than their link's: by forwarding rules, or to a composite
//! destination.
//!
//! Each copy takes the ordinary publish path. Outside the sender's transaction, several copies
//! share one of the broker's own. A link has one such transaction at a time, which keeps its order,
//! and the next one takes all that have waited.

use super::routed::{delay_queue, without_delay};
use super::{Backlogged, Plan, Producer, Publish, Published};
use crate::links::relay::{Addressee, Recipient};
use crate::links::tallies::CREDIT_TAG;
use crate::links::{Broker, TxnWork};
use crate::services::{Job, parse_request};
use packhorse_content::MessageFields;
use packhorse_content::schedule::Schedule;
use packhorse_engine::error::{Error, ErrorKind};
use packhorse_engine::mail::{
    Answer, LinkRef, Pacing, Payload, Principal, Receipt, Request, STORE_OUTBOX, TxnHandle,
};
use packhorse_engine::topology::Route;
use packhorse_model::{Address, DuplicateId, Identity, LargeId, is_system_queue};
use packhorse_txn::Cause;
use std::cell::LazyCell;
use std::collections::VecDeque;
use std::task::{Poll, ready};

/// Maximum messages in one transaction.
const BATCH: usize = 512;

#[derive(Debug, PartialEq)]
enum State {
    New,
    /// A transaction with other messages has failed, so the next has only this one.
    Alone,
    Committing,
    Ended(Result<(), Error>),
}

/// The destination of one copy.
#[derive(Debug)]
struct Target {
    to: Recipient,
    /// The sender has named the destination, and so counts as its creator.
    is_named: bool,
}

/// The destinations of one message, and its progress in reaching them.
#[derive(Debug)]
pub(super) struct Copies {
    targets: Vec<Target>,
    /// For a large message, the files of all copies but one.
    pub(super) files: Vec<LargeId>,
    state: State,
    /// The head has the delay of an exchange, which is only for the copy in the queue of delayed
    /// messages.
    has_delayed_copy: bool,
}

impl Copies {
    fn routes(&self) -> impl Iterator<Item = Route> {
        self.targets.iter().filter_map(|target| match target.to {
            Recipient::Found(route) => Some(route),
            _ => None,
        })
    }

    /// Returns whether all destinations exist.
    fn exist(&self) -> bool {
        self.routes().count() == self.targets.len()
    }

    /// Returns whether [`Producer::publish_copies`] can be called.
    pub(super) fn are_ready(&self, message: &Publish<'_>) -> bool {
        self.exist() && (message.txn.is_some() || self.targets.len() == 1)
    }

    pub(super) fn are_stored(&self) -> bool {
        self.state == State::Ended(Ok(()))
    }

    pub(super) fn on_created(&mut self, error: Option<Box<Error>>) {
        if let Some(target) = self
            .targets
            .iter_mut()
            .find(|target| matches!(target.to, Recipient::Creating(_)))
        {
            target.to.on_created(error);
        }
    }
}

impl Backlogged {
    fn copies(&mut self) -> Option<&mut Copies> {
        if let Plan::Copies(copies) = &mut self.to {
            Some(copies)
        } else {
            None
        }
    }

    /// Returns whether the message may share a transaction with others. A large one may not,
    /// because a failed transaction discards its files.
    fn may_share_txn(&self) -> bool {
        matches!(&self.to, Plan::Copies(copies) if copies.state == State::New && copies.exist())
            && self.message.txn.is_none()
            && self.message.payload.file().is_none()
    }
}

/// Gives a transaction's outcome to its messages. If several have failed together, each is tried
/// again alone.
pub(super) fn on_committed(backlog: &mut VecDeque<Backlogged>, error: Option<Box<Error>>) {
    let result = error.map_or(Ok(()), |error| Err(*error));
    let batch = backlog
        .iter_mut()
        .map_while(Backlogged::copies)
        .take_while(|copies| copies.state == State::Committing);
    let batch = Vec::from_iter(batch);

    let is_final = result.is_ok() || batch.len() == 1;
    for copies in batch {
        copies.state = if is_final {
            State::Ended(result.clone())
        } else {
            State::Alone
        }
    }
}

impl Broker<'_> {
    pub(super) fn address_of(&self, to: &Recipient) -> Option<Address> {
        match to {
            Recipient::Found(route) => self.topology.address_of(route.queue),
            Recipient::Missing(address) | Recipient::Creating(address) => Some(address.clone()),
            Recipient::Refused(_) => None,
        }
    }

    pub(crate) fn addresses_of(&self, to: &Addressee) -> Vec<Address> {
        match to {
            Addressee::One(to) => Vec::from_iter(self.address_of(to)),
            Addressee::Several(addresses) => addresses.clone(),
            Addressee::Service(_) => Vec::new(),
            Addressee::Routed(routes) => routes
                .iter()
                .filter_map(|route| self.topology.address_of(route.queue))
                .collect(),
            Addressee::Delayed(delayed) => delayed.addresses(self),
            Addressee::Exchange(to) => self.addresses().possible_queues(&to.0, &to.1),
        }
    }

    /// Returns the result for a backlogged message that no queue has stored.
    pub(super) fn refuse_copies(
        &mut self,
        link: LinkRef,
        confirm: Option<u64>,
        error: Error,
    ) -> Published {
        let Some(tag) = confirm.filter(|tag| self.links.tallies.awaits(link, *tag)) else {
            return Published::Refused(error);
        };
        self.cx.outbox.answer(link, Answer::Rejected { tag, error });
        Published::Pending
    }
}

impl Producer {
    /// Returns how many queues may get the message that is arriving.
    pub(super) fn most_copies(&self, broker: &Broker<'_>) -> usize {
        let own = Addressee::One(Recipient::Found(self.route));
        let addressed = self
            .relay
            .as_ref()
            .and_then(|relay| relay.next.as_ref().or(relay.fixed.as_ref()));
        let sources = broker.addresses_of(addressed.unwrap_or(&own));
        if sources.is_empty() {
            1
        } else {
            broker
                .topology
                .forwarding()
                .expand(&sources, |_| None)
                .len()
        }
    }

    /// Decides where a message goes.
    pub(super) fn plan(
        &mut self,
        broker: &mut Broker<'_>,
        to: Addressee,
        message: &mut Publish<'_>,
    ) -> Result<Plan, Error> {
        if let Some(schedule) = Schedule::repeating(
            &message.head,
            self.fields_of(message),
            broker.cx.now.wall_ms,
        ) && let sources = broker.addresses_of(&to)
            && !sources.is_empty()
            && !sources.contains(&delay_queue())
        {
            let job = Job::new(broker, &self.user, &sources, schedule, message)?;
            let (head, content) = job.entry(broker.cx);
            message.head = head;
            message.payload = Payload::Shared(content.into());
            message.identity = self.identify_copies(broker, &sources[0], message);
            return self.plan_copies(broker, &sources, vec![Job::queue()], message);
        }

        // The queues of an exchange must see the same id as when the message need not wait here.
        let keeps_id = match (&to, message.identity) {
            (Addressee::Routed(routes), Some(Identity::Id(_))) => !routes
                .iter()
                .any(|route| broker.topology.is_forwarded(route.queue)),
            _ => false,
        };

        let rules = broker.topology.forwarding();
        let sources = match to {
            Addressee::Service(address) => {
                let request = parse_request(broker, &self.user, &address, message)?;
                return Ok(Plan::Request(Some(Box::new(request))));
            }
            Addressee::One(to)
                if broker
                    .address_of(&to)
                    .is_none_or(|address| rules.of(&address).next().is_none()) =>
            {
                return Ok(Plan::Direct(to));
            }
            to => broker.addresses_of(&to),
        };

        let targets = {
            let fields = LazyCell::new(|| {
                MessageFields::new(
                    &message.head,
                    self.fields_of(message),
                    message.payload.length(),
                )
            });
            rules.expand(&sources, |selector| Some(selector.matches(&*fields)))
        };

        if !keeps_id {
            message.identity = self.identify_copies(broker, &sources[0], message);
        }
        self.plan_copies(broker, &sources, targets, message)
    }

    fn plan_copies(
        &mut self,
        broker: &mut Broker<'_>,
        sources: &[Address],
        targets: Vec<Address>,
        message: &mut Publish<'_>,
    ) -> Result<Plan, Error> {
        let find = |address: Address| {
            let is_named = sources.contains(&address) && !is_system_queue(address.name().as_str());
            let to = match broker.topology.resolve(&address)? {
                Some(route) => Recipient::Found(route),
                None => Recipient::Missing(address),
            };
            Ok(Target { to, is_named })
        };
        let targets: Vec<_> = targets
            .into_iter()
            .map(find)
            .collect::<Result<_, Error>>()?;

        let mut files = Vec::new();
        if let Some(upload) = &mut self.upload {
            // The payload has one file, and each further copy takes one from the upload.
            let Some(spare) = upload.files.len().checked_sub(targets.len() - 1) else {
                return Err(Error::new(
                    ErrorKind::RolledBack,
                    "the routes changed while the message arrived; send it again",
                ));
            };
            files = upload.files.split_off(spare);
            for file in files.iter() {
                broker.cx.storage.large().finish(*file);
            }
        }

        if message.pacing == Pacing::Credit {
            // The link's credit does not follow these queues, so they use their overflow allowance.
            message.pacing = Pacing::Refusable;
        }

        let has_delayed_copy = message.head.due_ms().is_some() && sources.contains(&delay_queue());
        Ok(Plan::Copies(Box::new(Copies {
            targets,
            files,
            state: State::New,
            has_delayed_copy,
        })))
    }

    /// Returns the duplicate id for a message's copies, which is derived from its identity and its
    /// source.
    ///
    /// The identity alone would not do: only its own queue knows a producer's numbers, and two
    /// sources may use the same id for different messages.
    pub(super) fn identify_copies(
        &self,
        broker: &Broker<'_>,
        source: &Address,
        message: &Publish<'_>,
    ) -> Option<Identity> {
        let (id, number) = match message.identity {
            _ if broker.cx.config.duplicate_ids.max == 0 => return None,
            Some(Identity::Id(id)) => (id.0, 0),
            Some(Identity::Number(numbered)) => (numbered.producer.0, numbered.number),
            // The row is deleted after the commit, and a crash may come between the two.
            None if self.link.connection == STORE_OUTBOX => {
                (DuplicateId::of(self.fields_of(message)).0, message.confirm?)
            }
            None => return None,
        };

        Some(Identity::Id(DuplicateId::of(
            &[
                &id[..],
                &number.to_be_bytes(),
                source.qualified().as_bytes(),
            ]
            .concat(),
        )))
    }

    /// Advances the first message of the backlog, until its copies are stored or ready.
    pub(super) fn poll_copies(
        &mut self,
        broker: &mut Broker<'_>,
        txns: &mut TxnWork,
    ) -> Poll<Result<(), Error>> {
        let Some(Backlogged {
            message,
            to: Plan::Copies(copies),
            ..
        }) = self.backlog.front_mut()
        else {
            unreachable!("the first message has copies")
        };

        match &copies.state {
            State::Committing => return Poll::Pending,
            State::Ended(result) => return Poll::Ready(result.clone()),
            State::New | State::Alone => {}
        }

        for Target { to, is_named } in &mut copies.targets {
            let creator = if *is_named {
                &self.user
            } else {
                &Principal::System
            };
            *to = Recipient::Found(ready!(broker.poll_recipient(self.link, creator, to))?);
        }
        if copies.are_ready(message) && copies.state == State::New {
            return Poll::Ready(Ok(()));
        }

        self.commit_copies(broker, txns)?;
        Poll::Pending
    }

    /// Sends the copies of the first backlogged messages in a transaction of the broker's own, and
    /// commits it.
    fn commit_copies(&mut self, broker: &mut Broker<'_>, txns: &mut TxnWork) -> Result<(), Error> {
        let handle = broker.begin_own(txns, "packhorse.forwarding")?;
        let mut backlog = std::mem::take(&mut self.backlog);
        let count = backlog
            .iter()
            .take(BATCH)
            .take_while(|waiting| waiting.may_share_txn())
            .count()
            .max(1);

        for Backlogged { message, to, .. } in backlog.iter_mut().take(count) {
            let Plan::Copies(copies) = to else { continue };
            let is_first_attempt = copies.state == State::New;
            copies.state = State::Committing;
            if is_first_attempt {
                self.withhold_confirm(broker, copies, txns, message);
            }

            // A refusal needs no handling here, because it fails the transaction.
            drop(self.send_copies(broker, copies, txns, message, Some(handle)));
            if message.payload.file().is_some() {
                message.payload = Payload::Slice(&[]);
            }
        }

        self.backlog = backlog;
        broker.commit_own(txns, handle, self.link);
        Ok(())
    }

    /// Makes the confirm wait for the destinations that are full, as it would for the link's own.
    fn withhold_confirm(
        &self,
        broker: &mut Broker<'_>,
        copies: &Copies,
        txns: &mut TxnWork,
        message: &Publish<'_>,
    ) {
        if let Some(tag) = message.confirm
            && message.pacing == Pacing::Refusable
            && self.await_capacity(broker, copies, txns, tag)
        {
            broker.links.tallies.expect(self.link, tag, 1);
        }
    }

    /// Asks each destination with limits to answer under `tag` when it is not full. Returns whether
    /// any answer follows.
    fn await_capacity(
        &self,
        broker: &mut Broker<'_>,
        copies: &Copies,
        txns: &mut TxnWork,
        tag: u64,
    ) -> bool {
        // The store's outbox cannot wait, because any confirm deletes its row.
        let may_wait = !self.closed && self.link.connection != STORE_OUTBOX;
        for route in copies.routes().filter(|route| route.limited && may_wait) {
            txns.may_be_blocked = true;
            broker.links.tallies.expect(self.link, tag, 1);
            broker.request(
                route.queue,
                Request::AwaitCapacity(Receipt {
                    link: self.link,
                    tag,
                }),
            );
        }
        broker.links.tallies.awaits(self.link, tag)
    }

    pub(super) fn publish_copies(
        &mut self,
        broker: &mut Broker<'_>,
        copies: &mut Copies,
        txns: &mut TxnWork,
        message: &Publish<'_>,
    ) -> Published {
        self.send_copies(broker, copies, txns, message, message.txn)
    }

    fn send_copies(
        &mut self,
        broker: &mut Broker<'_>,
        copies: &mut Copies,
        txns: &mut TxnWork,
        message: &Publish<'_>,
        txn: Option<TxnHandle>,
    ) -> Published {
        let mut files = std::mem::take(&mut copies.files);
        let mut result = Published::Pending;
        for route in copies.routes() {
            let length = message.payload.length();
            let payload = match files.pop() {
                Some(id) => Payload::Large { id, length },
                None => message.payload.clone(),
            };
            txns.may_be_blocked |= route.limited;

            let mut head = message.head;
            if copies.has_delayed_copy
                && broker.topology.address_of(route.queue) != Some(delay_queue())
            {
                head = without_delay(head, broker.cx.broker_ms());
            }

            let copy = Publish {
                head,
                payload,
                txn,
                ..*message
            };
            let next = broker.publish_now(self, route, txns, copy);
            if !matches!(result, Published::Refused(_)) {
                result = next;
            }
        }

        if let (Published::Refused(_), Some(handle)) = (&result, txn) {
            txns.fail_txn(broker, handle, Cause::OperationFailed);
        }

        if self.uses_credit
            && self.relay.is_none()
            && !broker.links.tallies.awaits(self.link, CREDIT_TAG)
        {
            self.await_capacity(broker, copies, txns, CREDIT_TAG);
        }
        result
    }

    /// Returns at least the part of the arriving message that precedes its body.
    pub(super) fn fields_of<'a>(&'a self, message: &'a Publish<'_>) -> &'a [u8] {
        message
            .payload
            .bytes()
            .or(self.upload.as_ref().map(|upload| &*upload.fields))
            .unwrap_or_default()
    }
}
