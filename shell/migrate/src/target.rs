//! The store that a migration fills.

use crate::Error;
use crate::session::Session;
use packhorse_model::BrokerId;
use packhorse_store::{Batch, Event, ImportTarget, LargeOp, Ticket};

pub(crate) struct Target {
    session: Session,
    /// The batch that the store is writing while the next one is built.
    in_flight: Option<Ticket>,
}

impl Target {
    pub(crate) fn new(session: Session) -> Target {
        Target {
            session,
            in_flight: None,
        }
    }

    fn wait_durable(&mut self) -> Result<(), Error> {
        let Some(up_to) = self.in_flight.take() else {
            return Ok(());
        };
        self.session
            .wait_until(|event| event == Event::Durable { up_to })
    }

    /// Passes one step of an upload to the store, and waits for its answer if it has one.
    pub(crate) fn add_large(&mut self, op: LargeOp) -> Result<(), Error> {
        self.wait_durable()?;

        let is_answer: fn(Event) -> bool = match op {
            LargeOp::Chunk { .. } => |event| matches!(event, Event::LargeWritten { .. }),
            LargeOp::End { .. } => |event| matches!(event, Event::LargeSynced { .. }),
            LargeOp::Begin { .. } | LargeOp::Abort { .. } => {
                self.session.store().large(op);
                return Ok(());
            }
        };

        self.session.store().large(op);
        self.session.wait_until(is_answer)
    }

    pub(crate) fn close(mut self) -> Result<(), Error> {
        self.wait_durable()?;
        self.session.close()
    }
}

impl ImportTarget for Target {
    type Error = Error;

    fn broker(&mut self) -> BrokerId {
        self.session.store().broker()
    }

    fn write(&mut self, batch: Batch) -> Result<(), Error> {
        self.wait_durable()?;
        self.in_flight = Some(self.session.store().submit(batch));
        Ok(())
    }
}
