//! One proxied connection: the client's socket, the broker's socket, a pipe for each direction, and the active fault.

use super::pipe::{Flow, Pipe, Source};
use super::{Fault, Felt, Kind, Way};
use rustix::io::ioctl_fionread;
use rustix::net::sockopt::set_socket_linger;
use std::net::{Shutdown, TcpStream};
use std::sync::mpsc::Sender;
use std::time::Duration;

/// Bytes sent to the broker after which a connection counts as in use. A login, a session and a link take fewer.
const IN_USE_BYTES: u64 = 600;
/// Bytes in each direction after which a connection is established enough for a fault.
const ESTABLISHED_BYTES: u64 = 200;
/// Time allowed for a graceful close when the other end is already gone.
const CLOSE_TIMEOUT_NS: u64 = 500_000_000;
/// Number of bytes that must be forwarded singly for `OneByte` to count as a hit.
const MIN_SINGLE_BYTES: u64 = 50;

/// The stage of an active fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// The fault lasts until its deadline.
    Lasts,
    /// `OldAlive` is collecting the bytes of the client that it will cut.
    Gathers,
    /// `OldAlive` has cut the client, and waits for its next connection.
    Waits,
    /// `OldAlive` is forwarding the collected bytes.
    Releases {
        /// Bytes that had been forwarded to the broker before this stage.
        before: u64,
    },
}

/// A fault in progress.
#[derive(Debug)]
struct ActiveFault {
    fault: Fault,
    stage: Stage,
    until: u64,
    reply: Sender<Felt>,
}

/// A planned cut at a byte offset from the start of the connection.
#[derive(Debug)]
pub(super) struct PlannedCut {
    pub(super) way: Way,
    pub(super) bytes: u64,
    pub(super) rude: bool,
    pub(super) reply: Sender<Felt>,
}

/// A client's connection and the matching connection to the broker.
#[derive(Debug)]
pub(super) struct Pair {
    /// The connection's number. Newer connections have higher numbers.
    pub(super) number: u64,
    pub(super) door: usize,
    client: Option<TcpStream>,
    broker: Option<TcpStream>,
    up: Pipe,
    down: Pipe,
    active: Option<ActiveFault>,
    planned_cut: Option<PlannedCut>,
    /// Deadline for a graceful close, set once one side has been sent the end of the stream.
    close_deadline: Option<u64>,
    over: bool,
}

impl Pair {
    /// Joins two connected, non-blocking sockets.
    pub(super) fn new(
        number: u64,
        door: usize,
        client: TcpStream,
        broker: TcpStream,
        planned_cut: Option<PlannedCut>,
    ) -> Pair {
        let mut up = Pipe::new();
        let mut down = Pipe::new();
        if let Some(PlannedCut { way, bytes, .. }) = planned_cut {
            let pipe = if way == Way::ToBroker {
                &mut up
            } else {
                &mut down
            };
            pipe.limit = Some(bytes);
        }

        let client = Some(client);
        let broker = Some(broker);
        Pair {
            number,
            door,
            client,
            broker,
            up,
            down,
            active: None,
            planned_cut,
            close_deadline: None,
            over: false,
        }
    }

    /// Returns whether the connection is finished.
    pub(super) fn is_over(&self) -> bool {
        self.over
    }

    /// Returns whether the client is using the connection: it has sent work, and the broker has replied.
    pub(super) fn is_in_use(&self) -> bool {
        self.client.is_some()
            && self.up.written >= IN_USE_BYTES
            && self.down.written >= ESTABLISHED_BYTES
    }

    /// Returns whether a fault can start on this connection.
    pub(super) fn accepts_fault(&self) -> bool {
        let carried =
            self.up.written >= ESTABLISHED_BYTES && self.down.written >= ESTABLISHED_BYTES;
        carried
            && self.active.is_none()
            && self.planned_cut.is_none()
            && self.client.is_some()
            && self.broker.is_some()
    }

    /// Returns each socket, with whether to poll it for reading and for writing.
    pub(super) fn wants(&self, now: u64) -> [(Option<&TcpStream>, bool, bool); 2] {
        [
            (
                self.client.as_ref(),
                self.up.reads(),
                self.down.writable(now) > 0,
            ),
            (
                self.broker.as_ref(),
                self.down.reads(),
                self.up.writable(now) > 0,
            ),
        ]
    }

    /// Returns when `step` must next be called even without socket events.
    pub(super) fn next_deadline(&self, now: u64) -> Option<u64> {
        let until = self.active.as_ref().map(|active| active.until);
        [
            until,
            self.close_deadline,
            self.up.next_due(now),
            self.down.next_due(now),
        ]
        .into_iter()
        .flatten()
        .min()
    }

    /// Starts a fault.
    pub(super) fn begin(&mut self, fault: Fault, reply: Sender<Felt>, now: u64) {
        let mut until = now + fault.time.as_nanos() as u64;
        let late = fault.late.as_nanos() as u64;
        let mut stage = Stage::Lasts;
        match fault.kind {
            Kind::Blackhole(way) => self.pipe(way).flow = Flow::Held,
            Kind::Reset => until = now,
            Kind::HalfOpenClient | Kind::HalfOpenBroker => {
                self.up.flow = Flow::Held;
                self.down.flow = Flow::Held;
                reset(if fault.kind == Kind::HalfOpenClient {
                    &mut self.broker
                } else {
                    &mut self.client
                });
            }
            Kind::OldAlive => {
                self.up.flow = Flow::Gathered;
                stage = Stage::Gathers;
                until = now + late;
            }
            Kind::OneByte => (self.up.flow, self.down.flow) = (Flow::Bytewise, Flow::Bytewise),
            Kind::Delay => (self.up.flow, self.down.flow) = (Flow::Late(late), Flow::Late(late)),
            Kind::Cut(way) => self.pipe(way).cut_frame = Some(fault.at),
        }

        self.up.slowed = 0;
        self.down.slowed = 0;
        self.active = Some(ActiveFault {
            fault,
            stage,
            until,
            reply,
        });
    }

    fn pipe(&mut self, way: Way) -> &mut Pipe {
        match way {
            Way::ToBroker => &mut self.up,
            Way::ToClient => &mut self.down,
        }
    }

    /// Forwards what can be forwarded, and advances the fault. `newer` says that the client's next connection is in
    /// use.
    pub(super) fn step(&mut self, now: u64, newer: bool) {
        self.carry(now);
        if let Some(active) = self.active.take() {
            self.active = self.advance_fault(active, now, newer);
        }

        if self
            .planned_cut
            .as_ref()
            .is_some_and(|planned_cut| self.limited(planned_cut.way).at_limit())
        {
            let planned_cut = self.planned_cut.take().expect("looked at just now");
            self.cut(planned_cut.way, planned_cut.rude, now);
            let _ = planned_cut.reply.send(Felt {
                done: true,
                bytes: planned_cut.bytes,
            });
        }
        self.end_if_done(now);
    }

    fn limited(&self, way: Way) -> &Pipe {
        if way == Way::ToBroker {
            &self.up
        } else {
            &self.down
        }
    }

    fn carry(&mut self, now: u64) {
        if let Some(client) = &self.client {
            self.up.read(client, now);
        }
        if let Some(broker) = &self.broker {
            self.down.read(broker, now);
            self.up.write(broker, now);
        }
        if let Some(client) = &self.client {
            self.down.write(client, now);
        }
    }

    /// Advances a fault. Returns `None` once it is over and its result has been sent.
    fn advance_fault(
        &mut self,
        mut active: ActiveFault,
        now: u64,
        newer: bool,
    ) -> Option<ActiveFault> {
        let Fault { kind, rude, .. } = active.fault;
        let is_connected = self.client.is_some() || self.broker.is_some();

        let result = match kind {
            Kind::Cut(way) if self.limited(way).at_limit() => {
                let bytes = self.limited(way).written;
                self.cut(way, rude, now);
                Some(Felt { done: true, bytes })
            }
            Kind::OldAlive => self.advance_old_alive(&mut active, now, newer),
            _ if now < active.until && is_connected => None,
            _ => Some(self.end_timed_fault(kind, rude)),
        };

        let Some(felt) = result else {
            return Some(active);
        };
        let _ = active.reply.send(felt);
        None
    }

    /// Advances the stages of `OldAlive`, and returns its result once it is over. `newer` says that the client has
    /// connected again.
    fn advance_old_alive(
        &mut self,
        active: &mut ActiveFault,
        now: u64,
        newer: bool,
    ) -> Option<Felt> {
        let is_late = now >= active.until;

        match active.stage {
            Stage::Gathers if is_late => {
                // Collect everything that the client has sent so far. It receives nothing more.
                if let Some(client) = &self.client {
                    self.up.read(client, now);
                }
                if self.up.held() == 0 || self.client.is_none() {
                    self.up.set_free();
                    return Some(Felt::default());
                }

                // A plain close is graceful, unless unread input turns it into a reset.
                if active.fault.rude {
                    reset(&mut self.client);
                } else {
                    self.client = None;
                }
                self.up.source = Source::Ended;
                self.down.flow = Flow::Dropped;

                active.until = now + active.fault.time.as_nanos() as u64;
                active.stage = Stage::Waits;
                None
            }
            Stage::Waits if newer => {
                self.up.flow = Flow::Free;
                active.until = now + CLOSE_TIMEOUT_NS;
                active.stage = Stage::Releases {
                    before: self.up.written,
                };
                self.carry(now);
                None
            }
            Stage::Waits if is_late => {
                self.abort();
                Some(Felt::default())
            }
            Stage::Releases { before } if is_late || self.up.is_done() => {
                let bytes = self.up.written - before;
                // Otherwise `end_if_done` closes the connection.
                if is_late {
                    self.abort();
                }
                Some(Felt {
                    done: bytes > 0,
                    bytes,
                })
            }
            _ => None,
        }
    }

    /// Ends a fault whose time is up or whose connection is gone, and returns what it did.
    fn end_timed_fault(&mut self, kind: Kind, rude: bool) -> Felt {
        match kind {
            Kind::Blackhole(way) => {
                let bytes = self.withheld(way);
                if rude {
                    self.abort();
                } else {
                    self.pipe(way).set_free();
                }
                Felt {
                    done: bytes > 0,
                    bytes,
                }
            }
            Kind::Reset => self.abort_withholding(&[Way::ToBroker, Way::ToClient]),
            Kind::HalfOpenClient => self.abort_withholding(&[Way::ToBroker]),
            Kind::HalfOpenBroker => self.abort_withholding(&[Way::ToClient]),
            Kind::OneByte | Kind::Delay => {
                let bytes = self.up.slowed + self.down.slowed;
                let least = if kind == Kind::OneByte {
                    MIN_SINGLE_BYTES
                } else {
                    1
                };
                self.up.set_free();
                self.down.set_free();
                Felt {
                    done: bytes >= least,
                    bytes,
                }
            }
            // The connection did not reach the offset of the cut.
            Kind::Cut(_) => {
                self.up.set_free();
                self.down.set_free();
                self.up.limit = None;
                self.down.limit = None;
                Felt::default()
            }
            Kind::OldAlive => unreachable!("it ends in `advance_old_alive`"),
        }
    }

    /// Aborts the connection, and reports the bytes that were withheld in these directions.
    fn abort_withholding(&mut self, ways: &[Way]) -> Felt {
        let bytes = ways.iter().map(|way| self.withheld(*way)).sum();
        self.abort();
        Felt { done: true, bytes }
    }

    /// Returns the bytes of one direction that have reached the proxy and have not been forwarded.
    fn withheld(&self, way: Way) -> u64 {
        let (pipe, source) = if way == Way::ToBroker {
            (&self.up, &self.client)
        } else {
            (&self.down, &self.broker)
        };
        let waiting = source
            .as_ref()
            .and_then(|socket| ioctl_fionread(socket).ok())
            .unwrap_or(0);
        waiting + pipe.held() as u64
    }

    /// Closes or resets the receiving end of `way` after the bytes already written, and resets the other end.
    fn cut(&mut self, way: Way, rude: bool, now: u64) {
        let (near, far) = match way {
            Way::ToBroker => (&mut self.broker, &mut self.client),
            Way::ToClient => (&mut self.client, &mut self.broker),
        };
        reset(far);
        if rude {
            reset(near);
        } else if let Some(socket) = near {
            let _ = socket.shutdown(Shutdown::Write);
        }

        for pipe in [&mut self.up, &mut self.down] {
            pipe.forget();
            pipe.broken = true;
            pipe.flow = Flow::Dropped;
        }
        self.close_deadline = Some(now + CLOSE_TIMEOUT_NS);
    }

    /// Resets both ends, and discards the buffered bytes.
    pub(super) fn abort(&mut self) {
        reset(&mut self.client);
        reset(&mut self.broker);
        self.over = true;
    }

    /// Forwards closes and resets, and marks the connection as finished when both ends are gone.
    fn end_if_done(&mut self, now: u64) {
        let was_reset = |pipe: &Pipe| pipe.source == Source::Reset;
        let silent = self
            .active
            .as_ref()
            .is_some_and(|active| active.fault.kind != Kind::OldAlive);
        if silent && (self.up.flow == Flow::Held || self.down.flow == Flow::Held) {
            // The fault also holds back the end of the stream.
            return;
        }
        if self.close_deadline.is_some_and(|until| now >= until) {
            self.abort();
        }

        let up = self.up.is_done();
        let down = self.down.is_done();
        if (up && (down || was_reset(&self.up))) || (down && was_reset(&self.down)) {
            // An end that was reset cannot receive a reply, so there is no need to wait for the other direction.
            let rude = was_reset(&self.up) || was_reset(&self.down);
            if rude { self.abort() } else { self.over = true }
        } else if up || down {
            let to = if up { &self.broker } else { &self.client };
            match to {
                Some(socket) if self.close_deadline.is_none() => {
                    let _ = socket.shutdown(Shutdown::Write);
                    // If the client is gone, bound the wait. Otherwise, wait for the other side to close.
                    if self.client.is_none() {
                        self.close_deadline = Some(now + CLOSE_TIMEOUT_NS);
                    }
                }
                Some(_) => {}
                None => self.over = true,
            }
        }

        if self.client.is_none() && self.broker.is_none() {
            self.over = true;
        }
        if self.over {
            self.answer();
        }
    }

    /// Sends the results of a fault or planned cut whose connection has ended first.
    fn answer(&mut self) {
        if let Some(active) = self.active.take() {
            let slowed = self.up.slowed + self.down.slowed;
            let least = if active.fault.kind == Kind::OneByte {
                MIN_SINGLE_BYTES
            } else {
                1
            };
            let done = matches!(active.fault.kind, Kind::OneByte | Kind::Delay) && slowed >= least;
            let _ = active.reply.send(Felt {
                done,
                bytes: slowed,
            });
        }

        if let Some(planned_cut) = self.planned_cut.take() {
            let _ = planned_cut.reply.send(Felt::default());
        }
    }

    /// Ends the active fault early.
    pub(super) fn calm(&mut self, now: u64) {
        let Some(active) = &mut self.active else {
            if self.client.is_none() {
                self.abort();
            }
            return;
        };

        let stands = self.client.is_some() && self.broker.is_some();
        match active.fault.kind {
            Kind::Blackhole(_) | Kind::OneByte | Kind::Delay | Kind::Cut(_) if stands => {
                active.fault.rude = false;
                active.until = now;
                // Cancel a cut that has not happened yet.
                self.up.cut_frame = None;
                self.down.cut_frame = None;
                self.up.limit = None;
                self.down.limit = None;
            }
            _ => self.abort(),
        }
        self.step(now, false);
    }
}

/// Closes a socket so that its peer receives a reset.
pub(super) fn reset(socket: &mut Option<TcpStream>) {
    if let Some(socket) = socket.take() {
        // If this fails, the peer sees a normal close instead.
        let _ = set_socket_linger(&socket, Some(Duration::ZERO));
    }
}
