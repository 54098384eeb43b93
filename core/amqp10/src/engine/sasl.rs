//! SASL framing: enforces the order of the frames.
//!
//! Mechanisms, their data and passwords are opaque here.

use alloc::vec::Vec;

use super::connection::{Connection, Expect, sasl_fault};
use super::emit::Emit;
use super::event::{Fault, Told};
use super::frame::FrameWriter;
use super::input::frame_body;
use super::params::Misuse;
use super::timer::Wait;
use crate::codec::{
    SaslChallenge, SaslCode, SaslInit, SaslMechanisms, SaslOutcome, SaslPerformative, SaslResponse,
    Symbols,
};

/// Our side of the SASL exchange.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Side {
    Client,
    Server,
}

/// The progress of the SASL exchange.
#[derive(Debug, Default)]
pub(crate) struct Sasl {
    /// Server: the encoded `sasl-mechanisms`, until they are sent.
    mechanisms: Vec<u8>,
    /// Client: whether `sasl-init` has been sent.
    init_sent: bool,
    /// Whether `sasl-init` (server) or `sasl-mechanisms` (client) has arrived.
    begun: bool,
    /// Challenges so far.
    rounds: u8,
    /// Whether the outcome was ok.
    done: bool,
}

impl Sasl {
    pub(crate) fn has_mechanisms(&self) -> bool {
        !self.mechanisms.is_empty()
    }

    pub(crate) fn has_sent_init(&self) -> bool {
        self.init_sent
    }

    pub(crate) fn has_succeeded(&self) -> bool {
        self.done
    }

    //= amqp10 5.3.3.1 (sent even if `sasl-init` came first)
    pub(crate) fn send_mechanisms(&mut self, out: &mut FrameWriter) {
        let encoded = core::mem::take(&mut self.mechanisms);
        out.sasl_frame(|out| out.extend_from_slice(&encoded));
    }
}

#[cold]
fn unexpected_frame(name: &str) -> Fault {
    Fault::told(
        "amqp:illegal-state",
        alloc::format!("SASL: unexpected {name} frame"),
        Told::Silence,
    )
}

impl Connection {
    /// Server: the mechanisms offered, strongest first; at least one. Call it once, before the
    /// first `next`.
    ///
    /// # Panics
    ///
    /// If the list is empty: the standard forbids it (amqp10 5.3.3.1).
    pub fn sasl_mechanisms(&mut self, mechanisms: &[&str]) {
        assert!(
            !mechanisms.is_empty(),
            "sasl-mechanisms must name at least one"
        );

        self.sasl.mechanisms.clear();
        SaslMechanisms {
            sasl_server_mechanisms: Symbols::from_slice(mechanisms),
        }
        .encode(&mut self.sasl.mechanisms);
    }

    pub(crate) fn on_sasl(&mut self, frame: &[u8], now_ms: u64) -> Result<Option<Emit>, Fault> {
        let body = frame_body(frame);
        //= amqp10 5.3.1 (exactly one body, never empty)
        let performative = SaslPerformative::decode(body, &self.settings.limits)
            .map_err(|error| sasl_fault(&error))?;

        let begun = self.sasl.begun;
        let event = match (&performative, self.side()) {
            (SaslPerformative::SaslInit(_), Side::Server) if !begun => {
                self.sasl.begun = true;
                self.awaits_caller = true;
                Emit::SaslInit
            }
            (SaslPerformative::SaslResponse(_), Side::Server) if begun => {
                self.awaits_caller = true;
                Emit::SaslResponse
            }
            (SaslPerformative::SaslMechanisms(_), Side::Client) if !begun => {
                self.sasl.begun = true;
                self.awaits_caller = !self.sasl.init_sent;
                Emit::SaslMechanisms
            }
            (SaslPerformative::SaslChallenge(_), Side::Client) if begun && self.sasl.init_sent => {
                self.sasl.rounds = self.sasl.rounds.saturating_add(1);
                if self.sasl.rounds > self.settings.limits.sasl_rounds {
                    return Err(too_many_rounds(self.settings.limits.sasl_rounds));
                }
                self.awaits_caller = true;
                Emit::SaslChallenge
            }
            (SaslPerformative::SaslOutcome(outcome), Side::Client)
                if begun && self.sasl.init_sent =>
            {
                if outcome.code == SaslCode::Ok {
                    self.sasl.done = true;
                    self.expect = Expect::AmqpHeader;
                    self.out.amqp_header();
                    self.timer.wait(now_ms, Wait::Open, self.settings.open_ms);
                } else {
                    self.ended = true;
                }
                Emit::SaslOutcome
            }
            (other, _) => return Err(unexpected_frame(other.name())),
        };
        Ok(Some(event))
    }

    /// Server: sends a challenge, in answer to [`super::Event::SaslInit`] or
    /// [`super::Event::SaslResponse`].
    ///
    /// # Errors
    ///
    /// [`Misuse::WrongState`] if it is not our turn. [`Misuse::Full`] if this would exceed
    /// `Limits::sasl_rounds`; send the outcome instead.
    pub fn sasl_challenge(&mut self, challenge: &[u8]) -> Result<(), Misuse> {
        self.check_sasl_turn(Side::Server)?;
        if self.sasl.rounds >= self.settings.limits.sasl_rounds {
            return Err(Misuse::Full);
        }

        self.sasl.rounds += 1;
        self.out
            .sasl_frame(|out| SaslChallenge { challenge }.encode(out));
        self.awaits_caller = false;
        Ok(())
    }

    /// Server: ends the login. Unless the code is ok, the connection is over: write what is queued
    /// and close the socket.
    ///
    /// # Errors
    ///
    /// [`Misuse::WrongState`]: it is not our turn.
    ///
    //= amqp10 5.3.3.6
    pub fn sasl_outcome(
        &mut self,
        code: SaslCode,
        additional_data: Option<&[u8]>,
    ) -> Result<(), Misuse> {
        self.check_sasl_turn(Side::Server)?;
        self.out.sasl_frame(|out| {
            SaslOutcome {
                code,
                additional_data,
            }
            .encode(out)
        });

        self.awaits_caller = false;
        if code == SaslCode::Ok {
            self.sasl.done = true;
            self.expect = Expect::AmqpHeader;
            self.timer.logged_in(self.settings.open_ms);
        } else {
            self.ended = true;
        }
        Ok(())
    }

    /// Client: chooses a mechanism, in answer to [`super::Event::SaslMechanisms`] or pipelined
    /// before it.
    ///
    /// # Errors
    ///
    /// [`Misuse::WrongState`]: chosen already.
    pub fn sasl_init(
        &mut self,
        mechanism: &str,
        initial_response: Option<&[u8]>,
        hostname: Option<&str>,
    ) -> Result<(), Misuse> {
        if self.is_server || !self.uses_sasl || self.ended || self.sasl.init_sent {
            return Err(Misuse::WrongState);
        }

        self.out.sasl_frame(|out| {
            SaslInit {
                mechanism,
                initial_response,
                hostname,
            }
            .encode(out)
        });
        self.sasl.init_sent = true;
        self.awaits_caller = false;
        Ok(())
    }

    /// Client: answers [`super::Event::SaslChallenge`].
    ///
    /// # Errors
    ///
    /// [`Misuse::WrongState`]: it is not our turn.
    pub fn sasl_response(&mut self, response: &[u8]) -> Result<(), Misuse> {
        self.check_sasl_turn(Side::Client)?;
        self.out
            .sasl_frame(|out| SaslResponse { response }.encode(out));
        self.awaits_caller = false;
        Ok(())
    }

    fn side(&self) -> Side {
        if self.is_server {
            Side::Server
        } else {
            Side::Client
        }
    }

    /// Checks that we are on the given side, and that the peer is waiting for our SASL frame.
    fn check_sasl_turn(&self, side: Side) -> Result<(), Misuse> {
        let ours =
            self.side() == side && self.expect == Expect::Sasl && self.awaits_caller && !self.ended;
        if ours {
            Ok(())
        } else {
            Err(Misuse::WrongState)
        }
    }
}

#[cold]
fn too_many_rounds(limit: u8) -> Fault {
    Fault::told(
        "amqp:resource-limit-exceeded",
        alloc::format!("SASL: more than {limit} challenges"),
        Told::Silence,
    )
}
