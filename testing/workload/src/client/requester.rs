//! The two ends of request/reply, for scripts. Their messages stay out of the history.

use super::replier::{INPUT, RELAY};
use super::{Around, ClientConnection, Lost};
use crate::connection::{Connection, Event};
use packhorse_client_core::Limits;
use packhorse_client_core::codec::{Attach, Properties, Role, SenderSettleMode, Source};
use packhorse_client_core::message::{MessageView, write_data};
use std::collections::VecDeque;

/// A requester sends one request and names its temporary queue. A responder answers each request at that address.
#[derive(Default)]
pub struct Rpc {
    /// The queue of requests.
    queue: String,
    is_responder: bool,
    /// The requester's temporary queue.
    address: String,
    /// The target and reply address of each message to send.
    unsent: VecDeque<(String, String)>,
    /// Messages that the broker has answered.
    pub sent: usize,
    /// Requests at a responder, and replies with its own address at a requester.
    pub received: usize,
}

impl Rpc {
    /// Returns one end for the requests in `queue`.
    pub fn new(queue: &str, is_responder: bool) -> Rpc {
        Rpc {
            queue: queue.into(),
            is_responder,
            ..Rpc::default()
        }
    }

    pub(super) fn on_event(
        &mut self,
        conn: &mut ClientConnection,
        event: Event,
    ) -> Result<(), Lost> {
        match event {
            Event::Opened { .. } => self.attach(conn)?,
            Event::Attached {
                temporary: Some(address),
                ..
            } => {
                self.address.clone_from(&address);
                self.unsent.push_back((self.queue.clone(), address));
            }
            Event::Delivered(delivery) => {
                let bytes = delivery.amqp().unwrap_or_default();
                let view =
                    MessageView::parse(bytes, &Limits::default()).expect("the message is intact");
                let address = view
                    .properties()
                    .reply_to
                    .expect("each message names its requester");
                self.received += 1;
                if self.is_responder {
                    self.unsent.push_back((address.into(), address.into()));
                } else {
                    assert_eq!(address, self.address, "a reply reached another requester");
                }
            }
            Event::Outcome { .. } => self.sent += 1,
            Event::LinkEnded { error, .. } => {
                return Err(format!("the broker ended a link for requests: {error:?}"));
            }
            _ => {}
        }
        Ok(())
    }

    fn attach(&mut self, conn: &mut ClientConnection) -> Result<(), Lost> {
        let address = self.is_responder.then_some(self.queue.as_str());
        let attach = Attach {
            name: "in",
            role: Role::Receiver,
            snd_settle_mode: SenderSettleMode::Settled,
            source: Some(Source {
                address,
                dynamic: address.is_none(),
                ..Source::default()
            }),
            ..Attach::default()
        };
        let amqp = conn.amqp();
        amqp.attach(INPUT, &attach)?;
        amqp.grant(INPUT, 10_000)?;
        amqp.open_relay(RELAY)
    }

    pub(super) fn act(
        &mut self,
        conn: &mut ClientConnection,
        leaving: bool,
        around: &mut Around<'_>,
    ) -> Result<(), Lost> {
        if leaving {
            return conn.close(around);
        }
        while let Some((to, reply_to)) = self.unsent.front() {
            let mut message = Vec::new();
            Properties {
                to: Some(to),
                reply_to: Some(reply_to),
                ..Properties::default()
            }
            .encode(&mut message);
            write_data(&mut message, &[0; 100]);
            if !conn.amqp().send_bytes(RELAY, 0, &message, None)? {
                break;
            }
            self.unsent.pop_front();
        }
        Ok(())
    }
}
