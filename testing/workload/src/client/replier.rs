//! A client that owns a temporary destination, and sends to those of others through a link without an address.
//!
//! Such messages may be lost with their destination, so they stay out of the history. None may arrive twice or at
//! another address.

use super::{Around, ClientConnection, Lost};
use crate::connection::{Connection, Event};
use crate::draw::Draw;
use packhorse_client_core::Limits;
use packhorse_client_core::codec::{Attach, Properties, Role, SenderSettleMode, Source, Symbols};
use packhorse_client_core::message::{MessageView, write_data};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;

/// The link that receives.
pub(super) const INPUT: u64 = 0;
/// The link without an address.
pub(super) const RELAY: u64 = 1;

/// The state shared by all repliers of a run.
#[derive(Default)]
pub struct ReplyLog {
    /// All addresses so far, including those that have ended.
    addresses: Vec<String>,
    /// The address and subject of each message that was sent and not received.
    outstanding: BTreeSet<(String, String)>,
}

/// A client with a temporary destination.
pub struct Replier {
    log: Rc<RefCell<ReplyLog>>,
    draw: Draw,
    address: String,
    steps_left: u32,
    next_at: u64,
}

impl Replier {
    /// Returns a client that exchanges messages with the others that have `log`.
    pub fn new(log: Rc<RefCell<ReplyLog>>, draw: Draw) -> Replier {
        Replier {
            log,
            draw,
            address: String::new(),
            steps_left: 80,
            next_at: 0,
        }
    }

    pub(super) fn on_event(
        &mut self,
        conn: &mut ClientConnection,
        event: Event,
        around: &mut Around<'_>,
    ) -> Result<(), Lost> {
        match event {
            Event::Opened { .. } => self.attach(conn)?,
            Event::Attached {
                temporary: Some(address),
                ..
            } => {
                self.address.clone_from(&address);
                self.log.borrow_mut().addresses.push(address);
            }
            Event::Delivered(delivery) => {
                let view =
                    MessageView::parse(delivery.amqp().unwrap_or_default(), &Limits::default());
                let subject = view.ok().and_then(|view| view.properties().subject);

                let reply = (self.address.clone(), subject.unwrap_or_default().into());
                let was_expected = self.log.borrow_mut().outstanding.remove(&reply);
                if !was_expected {
                    around.wrong.push(format!(
                        "{} got the reply {subject:?} twice, or in another's place",
                        self.address
                    ));
                }
            }
            Event::LinkEnded { error, .. } => {
                return Err(format!("the broker ended a replier's link: {error:?}"));
            }
            Event::SessionEnded { .. } => return Err("the broker ended a session".into()),
            _ => {}
        }
        Ok(())
    }

    fn attach(&mut self, conn: &mut ClientConnection) -> Result<(), Lost> {
        let capabilities = Symbols::one(if self.draw.chance(70) {
            "temporary-queue"
        } else {
            "temporary-topic"
        });
        let source = Some(Source {
            dynamic: true,
            capabilities,
            ..Source::default()
        });

        let attach = Attach {
            name: "replies",
            role: Role::Receiver,
            snd_settle_mode: SenderSettleMode::Settled,
            source,
            ..Attach::default()
        };

        let amqp = conn.amqp();
        amqp.attach(INPUT, &attach)?;
        // With little credit, a backlog builds up and is spilled to the store.
        amqp.grant(INPUT, if self.draw.chance(70) { 1_000 } else { 2 })?;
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
        if self.next_at().is_none_or(|at| around.now_us < at) {
            return Ok(());
        }

        (self.steps_left, self.next_at) = (
            self.steps_left - 1,
            around.now_us + self.draw.range(1_000, 60_000),
        );
        if self.draw.chance(5) {
            conn.close(around)
        } else {
            self.send(conn)
        }
    }

    fn send(&mut self, conn: &mut ClientConnection) -> Result<(), Lost> {
        let mut log = self.log.borrow_mut();
        let to = log.addresses.iter().nth_back(self.draw.below(4)).cloned();
        let Some(to) = to else { return Ok(()) };
        let subject = self.draw.number().to_string();
        let mut message = Vec::new();
        Properties {
            to: Some(&to),
            subject: Some(&subject),
            ..Properties::default()
        }
        .encode(&mut message);
        write_data(&mut message, &vec![0; self.draw.below(3_000)]);
        if conn.amqp().send_bytes(RELAY, 0, &message, None)? {
            log.outstanding.insert((to, subject));
        }
        Ok(())
    }

    pub(super) fn next_at(&self) -> Option<u64> {
        (self.steps_left > 0).then_some(self.next_at)
    }
}
