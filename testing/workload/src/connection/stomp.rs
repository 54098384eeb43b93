//! STOMP 1.2 with individual acks, and the headers of ActiveMQ Classic.

use super::{Connection, Delivery, Event, Receiver, SCHEDULED_DELAY, Transport, unknown_link};
use crate::client::{Lost, Said};
use crate::message::{DUPLICATE_ID, Outgoing};
use packhorse_client_core::transaction::Request;
use packhorse_client_core::{Decision, Numbering, Verdict};
use packhorse_stomp::{
    Command, Decoder, Event as Decoded, Frame, FrameWriter, HEART_BEAT, Version,
};
use std::collections::{BTreeMap, VecDeque};

/// A frame that waits for its receipt.
#[derive(Debug)]
enum Pending {
    Send {
        link: u64,
        sequence: u64,
    },
    Subscribe {
        link: u64,
    },
    Ack {
        link: u64,
        subscription: u64,
        delivery: u32,
    },
    Unsubscribe {
        link: u64,
    },
    Begin {
        link: u64,
        tx: String,
    },
    End {
        link: u64,
        tx: String,
        commits: bool,
    },
    Disconnect,
}

#[derive(Debug)]
struct Subscription {
    /// Unique on the connection, unlike the number of the link.
    id: u64,
    prefetch: u32,
    presettled: bool,
    confirms: bool,
    last_number: u32,
    /// The `ack` header of each unacknowledged delivery.
    unacknowledged: BTreeMap<u32, (String, Delivery)>,
}

/// A STOMP connection.
pub struct Stomp {
    transport: Transport,
    decoder: Decoder,
    frame: Frame,
    body: Vec<u8>,
    is_open: bool,
    events: VecDeque<Event>,
    receipts: BTreeMap<u64, Pending>,
    /// The destination of each producing link.
    senders: BTreeMap<u64, String>,
    subscriptions: BTreeMap<u64, Subscription>,
    /// The acks of each open transaction, with their subscriptions.
    transactions: BTreeMap<String, Vec<(u64, String, Delivery)>>,
    /// The source of the ids of receipts, subscriptions and transactions.
    last_id: u64,
}

fn destination(address: &str) -> String {
    address.strip_prefix("topic://").map_or_else(
        || format!("/queue/{address}"),
        |name| format!("/topic/{name}"),
    )
}

impl Stomp {
    /// Starts the login.
    pub fn new(client_id: Option<&str>, idle_ms: u32, now_ms: u64) -> Stomp {
        let (frame, body, events, receipts, senders, subscriptions, transactions) =
            Default::default();
        let transport = Transport::new(idle_ms, now_ms);
        let mut decoder = Decoder::default();
        decoder.version = Version::V1_2;
        decoder.limits.body_bytes = u64::MAX;

        let mut stomp = Stomp {
            transport,
            decoder,
            frame,
            body,
            is_open: false,
            events,
            receipts,
            senders,
            subscriptions,
            transactions,
            last_id: 0,
        };

        stomp
            .write(Command::Connect, None)
            .header("accept-version", "1.2")
            .header("host", "broker")
            .header("heart-beat", format_args!("{0},{0}", idle_ms / 2))
            .optional("client-id", client_id)
            .finish(&[]);
        stomp
    }

    fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    /// Starts a frame, which asks for a receipt if there is something `pending`.
    fn write(&mut self, command: Command, pending: Option<Pending>) -> FrameWriter<'_> {
        let receipt = pending.is_some().then(|| self.next_id());
        self.receipts.extend(receipt.zip(pending));
        let mut frame = FrameWriter::new(&mut self.transport.output, Version::V1_2, command);
        frame.optional("receipt", receipt);
        frame
    }

    fn finish(&mut self, error: Option<String>) {
        self.transport.is_finished = true;
        self.events.push_back(Event::Closed { error });
    }

    fn number(&self, header: &str) -> Option<u64> {
        self.frame.get(header)?.parse().ok()
    }

    fn on_frame(&mut self) -> Result<(), String> {
        let pending = self
            .number("receipt-id")
            .and_then(|id| self.receipts.remove(&id));
        match self.frame.command() {
            Command::Connected => {
                self.is_open = true;
                self.events.push_back(Event::Opened { broker: None });
            }
            Command::Message => self.on_message(),
            Command::Receipt => {
                self.on_receipt(pending.ok_or_else(|| format!("nothing awaits {:?}", self.frame))?)
            }
            Command::Error => {
                let reason = self.frame.get("message").unwrap_or_default().to_owned();
                if let Some(Pending::Send { link, sequence }) = pending {
                    let decision = Decision::Rejected;
                    let reason = reason.clone();
                    self.events.push_back(Event::Outcome {
                        link,
                        sequence,
                        decision,
                        reason,
                    });
                }
                self.finish(Some(reason));
            }
            _ => return Err(format!("a broker must not send {:?}", self.frame)),
        }

        self.body.clear();
        Ok(())
    }

    fn on_message(&mut self) {
        let id = self.number("subscription");
        let count = self
            .number("JMSXDeliveryCount")
            .map_or(0, |count| count - 1);
        let addressed = self
            .subscriptions
            .iter_mut()
            .find(|(_, subscription)| Some(subscription.id) == id);
        let Some((&link, subscription)) =
            addressed.filter(|_| self.frame.get("browser") != Some("end"))
        else {
            return;
        };

        subscription.last_number += 1;
        let mut delivery =
            Delivery::with_body(link, subscription.last_number, count as u32, &self.body);
        delivery.settled = subscription.presettled;
        if let Some(ack) = self.frame.get("ack").filter(|_| !delivery.settled) {
            subscription
                .unacknowledged
                .insert(delivery.number, (ack.into(), delivery.clone()));
        }
        self.events.push_back(Event::Delivered(delivery));
    }

    fn subscription(&mut self, link: u64, id: u64) -> Option<&mut Subscription> {
        self.subscriptions
            .get_mut(&link)
            .filter(|subscription| subscription.id == id)
    }

    fn on_receipt(&mut self, pending: Pending) {
        let event = match pending {
            Pending::Send { link, sequence } => Event::Outcome {
                link,
                sequence,
                decision: Decision::Accepted,
                reason: String::new(),
            },
            Pending::Subscribe { link } => Event::Attached {
                link,
                temporary: None,
            },
            Pending::Ack {
                link,
                subscription,
                delivery,
            } => match self.subscription(link, subscription) {
                Some(_) => Event::Confirmed { link, delivery },
                None => return,
            },
            Pending::Unsubscribe { link } => Event::LinkEnded { link, error: None },
            Pending::Begin { link, tx } => Event::Answer {
                link,
                said: Said::Declared(tx.into_bytes()),
            },
            Pending::End { link, tx, commits } => {
                self.events.push_back(Event::Answer {
                    link,
                    said: Said::Done,
                });

                // After an abort the messages are unacknowledged again, and the broker does not resend them.
                for (id, ack, delivery) in self
                    .transactions
                    .remove(&tx)
                    .filter(|_| !commits)
                    .unwrap_or_default()
                {
                    let Some(subscription) = self.subscription(delivery.link, id) else {
                        continue;
                    };
                    subscription
                        .unacknowledged
                        .insert(delivery.number, (ack, delivery.clone()));
                    self.events.push_back(Event::Retained(delivery));
                }
                return;
            }
            Pending::Disconnect => return self.finish(None),
        };
        self.events.push_back(event);
    }
}

impl Connection for Stomp {
    fn next(&mut self, input: &mut &[u8], now_ms: u64) -> Result<Option<Event>, String> {
        if !input.is_empty() {
            self.transport.received_ms = now_ms;
        }
        while self.events.is_empty() && !self.transport.is_finished {
            match self
                .decoder
                .next(input, &mut self.frame)
                .map_err(|error| error.to_string())?
            {
                None => break,
                Some(Decoded::Head) => {}
                Some(Decoded::Body(part)) => self.body.extend_from_slice(part),
                Some(Decoded::End) => self.on_frame()?,
            }
        }
        Ok(self.events.pop_front())
    }

    fn is_open(&self) -> bool {
        self.is_open
    }

    fn open_sender(&mut self, link: u64, address: &str, _: Option<&Numbering>) -> Result<(), Lost> {
        self.senders.insert(link, destination(address));
        Ok(())
    }

    fn can_send(&self, _link: u64) -> bool {
        self.is_open && self.transport.can_send()
    }

    fn send(&mut self, link: u64, message: &Outgoing<'_>) -> Result<bool, Lost> {
        let Outgoing {
            id,
            shape,
            labels,
            times,
            ..
        } = *message;

        let destination = self
            .senders
            .get(&link)
            .ok_or_else(|| unknown_link(link))?
            .clone();
        let wants_outcome = !shape.settled;
        let pending = Pending::Send {
            link,
            sequence: id.sequence,
        };
        let delay_ms = (times.delay_ms > 0).then_some(times.delay_ms);

        self.write(Command::Send, wants_outcome.then_some(pending))
            .header("destination", destination)
            .header("content-length", message.body.len())
            .header("persistent", shape.persistent)
            .header("priority", shape.priority)
            .header("timestamp", 0)
            .optional("transaction", message.tx.map(String::from_utf8_lossy))
            .optional("expires", message.expires_wall_ms)
            .optional(SCHEDULED_DELAY, delay_ms)
            .optional(DUPLICATE_ID, message.has_duplicate_id.then_some(id))
            .optional("type", labels.color)
            .optional("JMSXGroupID", labels.group)
            .optional("JMSXGroupSeq", labels.closes_group.then_some(-1))
            .finish(message.body);
        Ok(true)
    }

    fn open_receiver(&mut self, link: u64, receiver: &Receiver<'_>) -> Result<(), Lost> {
        let id = self.next_id();
        let Receiver {
            credit: prefetch,
            presettled,
            confirms,
            ..
        } = *receiver;

        let subscription = Subscription {
            id,
            prefetch,
            presettled,
            confirms,
            last_number: 0,
            unacknowledged: BTreeMap::new(),
        };
        self.subscriptions.insert(link, subscription);
        self.write(Command::Subscribe, Some(Pending::Subscribe { link }))
            .header("id", id)
            .header("destination", destination(receiver.address))
            .header(
                "ack",
                if presettled {
                    "auto"
                } else {
                    "client-individual"
                },
            )
            .header("activemq.prefetchSize", prefetch)
            .header("activemq.priority", receiver.priority)
            .header("activemq.exclusive", receiver.exclusive)
            .optional("selector", receiver.selector)
            .optional("browser", receiver.browses.then_some(true))
            .optional("activemq.subscriptionName", receiver.subscription)
            .finish(&[]);
        Ok(())
    }

    fn credit(&self, link: u64) -> Option<u32> {
        let subscription = self
            .subscriptions
            .get(&link)
            .filter(|subscription| !subscription.presettled)?;
        Some(
            subscription
                .prefetch
                .saturating_sub(subscription.unacknowledged.len() as u32),
        )
    }

    fn grant(&mut self, _link: u64, _credit: u32) -> Result<(), Lost> {
        Ok(())
    }

    fn drain(&mut self, link: u64) -> Result<(), Lost> {
        self.events.push_back(Event::Drained { link });
        Ok(())
    }

    fn settle(
        &mut self,
        link: u64,
        delivery: u32,
        verdict: Verdict<'_>,
        tx: Option<&[u8]>,
    ) -> Result<(), Lost> {
        let subscription = self
            .subscriptions
            .get_mut(&link)
            .ok_or_else(|| unknown_link(link))?;
        let (ack, copy) = subscription
            .unacknowledged
            .remove(&delivery)
            .ok_or("the delivery is already settled")?;
        let id = subscription.id;
        let tx = tx.map(String::from_utf8_lossy);
        let pending = (subscription.confirms && tx.is_none()).then_some(Pending::Ack {
            link,
            subscription: id,
            delivery,
        });

        let command = if verdict == Verdict::Accept {
            Command::Ack
        } else {
            Command::Nack
        };
        self.write(command, pending)
            .header("id", &ack)
            .optional("transaction", tx.as_ref())
            .finish(&[]);
        if let Some(tx) = tx {
            self.transactions
                .entry(tx.into_owned())
                .or_default()
                .push((id, ack, copy));
        }
        Ok(())
    }

    fn close_receiver(&mut self, link: u64, _last_seen: Option<u32>) -> Result<(), Lost> {
        let subscription = self
            .subscriptions
            .remove(&link)
            .ok_or_else(|| unknown_link(link))?;
        self.write(Command::Unsubscribe, Some(Pending::Unsubscribe { link }))
            .header("id", subscription.id)
            .finish(&[]);
        Ok(())
    }

    fn request(&mut self, link: u64, request: &Request<'_>) -> Result<(), Lost> {
        let (command, tx, pending) = match request {
            Request::Declare => {
                let tx = format!("tx-{}", self.next_id());
                (Command::Begin, tx.clone(), Pending::Begin { link, tx })
            }
            Request::Discharge(discharge) => {
                let tx = String::from_utf8_lossy(discharge.txn_id).into_owned();
                let commits = !discharge.fail;
                (
                    if commits {
                        Command::Commit
                    } else {
                        Command::Abort
                    },
                    tx.clone(),
                    Pending::End { link, tx, commits },
                )
            }
            _ => unreachable!("STOMP has no {request:?}"),
        };
        self.write(command, Some(pending))
            .header("transaction", tx)
            .finish(&[]);
        Ok(())
    }

    fn close(&mut self, _now_ms: u64) -> Result<(), Lost> {
        self.subscriptions.clear();
        self.write(Command::Disconnect, Some(Pending::Disconnect))
            .finish(&[]);
        Ok(())
    }

    fn deadline_ms(&self) -> Option<u64> {
        self.transport.deadline_ms()
    }

    fn flush(&mut self, now_ms: u64) -> Result<(), Lost> {
        if self.transport.tick(now_ms)? {
            self.transport.output.extend_from_slice(HEART_BEAT);
        }
        Ok(())
    }

    fn take_output(&mut self, out: &mut Vec<u8>, limit: usize) -> bool {
        self.transport.take_output(out, limit)
    }

    fn is_finished(&self) -> bool {
        self.transport.is_finished
    }
}
