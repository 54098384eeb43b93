//! Decodes the client's frames and runs them in order.

use super::connection::Phase;
use super::destinations::new_temporary;
use super::{Connection, channel, invalid};
use bytes::{Buf, BytesMut};
use packhorse_engine::config::Config;
use packhorse_engine::error::Error;
use packhorse_engine::mail::CloseReason;
use packhorse_session::links::Broker;
use packhorse_stomp::{Command, Decoder, Event, Limits, Version};

/// The next step of the current frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Decode,
    /// Open the links that the headers call for, one at a time.
    Prepare,
    Run,
    /// Read the rest of a frame that has failed.
    Skip,
    Finish,
}

pub(super) struct Input {
    decoder: Decoder,
    step: Step,
    /// What has arrived behind a frame that waits.
    unread: BytesMut,
}

impl Input {
    pub(super) fn new(config: &Config) -> Input {
        let mut decoder = Decoder::default();
        decoder.limits.head_bytes = config.max_frame_before_open_bytes as usize;
        decoder.limits.body_bytes = config.max_frame_before_open_bytes.into();
        Input {
            decoder,
            step: Step::Decode,
            unread: BytesMut::new(),
        }
    }

    /// Switches to the rules that apply after the login.
    pub(super) fn open(&mut self, config: &Config, version: Version) {
        self.decoder.version = version;
        self.decoder.limits = Limits::default();
        self.decoder.limits.body_bytes = config.max_message_bytes.min(u32::MAX.into());
    }

    /// Skips what is left of the current frame.
    pub(super) fn skip_frame(&mut self) {
        self.step = if matches!(self.step, Step::Decode | Step::Prepare) {
            Step::Skip
        } else {
            Step::Finish
        };
    }

    pub(super) fn has_unread(&self) -> bool {
        !self.unread.is_empty()
    }
}

impl Connection {
    /// Takes new input, if any, and runs frames until one must wait.
    pub(super) fn run_input(&mut self, broker: &mut Broker<'_>, fresh: &[u8]) {
        if self.input.has_unread() {
            let mut unread = std::mem::take(&mut self.input.unread);
            unread.extend_from_slice(fresh);
            let left = self.run_frames(broker, &unread).len();
            if left > 0 {
                unread.advance(unread.len() - left);
                self.input.unread = unread;
            }
        } else {
            let rest = self.run_frames(broker, fresh);
            self.input.unread.extend_from_slice(rest);
        }

        if self.channel.session.peer.is_lost && !self.is_waiting() {
            self.channel.close_channel(broker, CloseReason::Lost, None);
        }
        self.channel.end_input(broker);
    }

    fn is_waiting(&self) -> bool {
        matches!(self.phase, Phase::Admitting | Phase::Entering)
            || self.channel.channel_state().is_waiting
    }

    /// Runs frames until one is incomplete or must wait. Returns the rest of the input, which the
    /// caller must keep.
    fn run_frames<'i>(&mut self, broker: &mut Broker<'_>, mut input: &'i [u8]) -> &'i [u8] {
        while !self.channel.channel_state().is_closing {
            let needs_input = matches!(self.input.step, Step::Decode | Step::Skip);
            if self.is_waiting() || (needs_input && input.is_empty()) {
                return input;
            }
            match self.step(broker, &mut input) {
                Ok(next) => self.input.step = next,
                Err(error) => self.refuse(broker, &error),
            }
        }
        &[]
    }

    /// Takes the current frame's next step, and returns the one after it.
    fn step(&mut self, broker: &mut Broker<'_>, input: &mut &[u8]) -> Result<Step, Error> {
        match self.input.step {
            step @ (Step::Decode | Step::Skip) => self.decode(broker, input, step),
            Step::Prepare => {
                self.prepare(broker)?;
                Ok(if self.is_waiting() {
                    Step::Prepare
                } else {
                    Step::Decode
                })
            }
            Step::Run => {
                let is_done = self.run(broker)?;
                Ok(if is_done { Step::Finish } else { Step::Run })
            }
            Step::Finish => {
                self.channel.finish_command();
                Ok(Step::Decode)
            }
        }
    }

    /// Decodes the next part of a frame, and returns the step that follows. With `Step::Skip`, the
    /// part is discarded.
    #[inline]
    fn decode(
        &mut self,
        broker: &mut Broker<'_>,
        input: &mut &[u8],
        step: Step,
    ) -> Result<Step, Error> {
        match self.input.decoder.next(input, &mut self.frame) {
            Ok(Some(Event::End)) if step == Step::Skip => Ok(Step::Finish),
            Ok(_) if step == Step::Skip => Ok(Step::Skip),

            Ok(Some(Event::Head)) => Ok(Step::Prepare),
            Ok(Some(Event::Body(piece))) if self.frame.command() == Command::Send => {
                self.on_body(broker, piece).map(|()| Step::Decode)
            }
            Ok(Some(Event::End)) => Ok(Step::Run),
            Ok(_) => Ok(Step::Decode),

            Err(error @ packhorse_stomp::Error::BodyTooLarge { .. })
                if self.phase == Phase::Open =>
            {
                Err(self.fatal(
                    broker,
                    invalid(format!("{error} (limits.max_message_bytes)")),
                ))
            }
            Err(error) => Err(self.fatal(broker, invalid(error.to_string()))),
        }
    }

    /// Checks that a frame is allowed in this phase, and opens the next link that its headers need.
    fn prepare(&mut self, broker: &mut Broker<'_>) -> Result<(), Error> {
        match (self.frame.command(), self.phase) {
            (Command::Connect, Phase::Connecting) => Ok(()),
            (Command::Connect, _) => {
                Err(self.fatal(broker, invalid("the client is already connected")))
            }
            (command, Phase::Connecting) => Err(invalid(format!(
                "the first frame must be CONNECT or STOMP, got {}",
                command.name()
            ))),
            (Command::Send | Command::Subscribe, _)
                if let Some(create) = new_temporary(&self.channel.temporaries, &self.frame)? =>
            {
                self.prepare_with(broker, create)
            }
            (Command::Send | Command::Subscribe, _)
                if let Some(step) = self.implicit_step(broker)? =>
            {
                self.prepare_with(broker, step)
            }
            (Command::Send, _) => self.begin_send(broker),
            _ => Ok(()),
        }
    }

    /// Runs a complete frame. Returns false if it must wait and then run again.
    fn run(&mut self, broker: &mut Broker<'_>) -> Result<bool, Error> {
        let transaction = || self.frame.required("transaction");
        let command = match self.frame.command() {
            Command::Connect => return self.connect(broker).map(|()| true),
            Command::Send => return self.finish_send(broker),
            Command::Subscribe => self.subscribe(broker)?,
            Command::Unsubscribe => self.unsubscribe()?,
            Command::Ack | Command::Nack => self.acknowledge()?,

            Command::Begin => channel::Command::Begin(transaction()?),
            Command::Commit => channel::Command::End {
                name: transaction()?,
                commits: true,
            },
            Command::Abort => channel::Command::End {
                name: transaction()?,
                commits: false,
            },

            Command::Disconnect => channel::Command::Close,
            command => {
                return Err(self.fatal(
                    broker,
                    invalid(format!("only a server may send {}", command.name())),
                ));
            }
        };

        self.channel
            .run_command(broker, command, self.frame.get("receipt"))
    }
}
