//! A TCP proxy that injects network faults: it delays bytes, cuts connections, leaves them half-open, or keeps an old
//! connection alive next to its replacement.
//!
//! One thread serves all connections. Each client has a *door*, a port of its own, so that a fault can target that
//! client. A connection has one fault at a time. The proxy buffers at most 256 KiB per direction, and keeps at most
//! eight connections per door. It must not depend on AMQP beyond the frame size.

mod boundary;
mod pair;
mod pipe;
mod relay;
#[cfg(test)]
mod tests;

use crate::Random;
use pair::PlannedCut;
use relay::{Order, Relay};
use std::io::{self, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::os::unix::net::UnixStream;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

/// The direction of traffic on a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Way {
    /// From the client to the broker.
    ToBroker,
    /// From the broker to the client.
    ToClient,
}

/// A kind of network fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Holds back the bytes of one direction, including the end of the stream. Then either releases them or resets the
    /// connection.
    Blackhole(Way),
    /// Resets both ends.
    Reset,
    /// Resets the broker's end. The client stays connected, with no traffic passing, and is reset later.
    HalfOpenClient,
    /// Resets the client's end. The broker stays connected, with no traffic passing, and is reset later.
    HalfOpenBroker,
    /// Cuts only the client's end. The bytes that it had sent reach the broker once the client's next connection is in
    /// use.
    OldAlive,
    /// Forwards one byte at a time in both directions.
    OneByte,
    /// Delays both directions.
    Delay,
    /// Cuts the connection in the middle of the next frame in this direction.
    Cut(Way),
}

impl Kind {
    /// All kinds.
    pub const ALL: [Kind; 10] = [
        Kind::Blackhole(Way::ToBroker),
        Kind::Blackhole(Way::ToClient),
        Kind::Reset,
        Kind::HalfOpenClient,
        Kind::HalfOpenBroker,
        Kind::OldAlive,
        Kind::OneByte,
        Kind::Delay,
        Kind::Cut(Way::ToBroker),
        Kind::Cut(Way::ToClient),
    ];

    /// Returns the name used in histories and reports.
    pub fn name(self) -> &'static str {
        match self {
            Kind::Blackhole(Way::ToBroker) => "blackhole to broker",
            Kind::Blackhole(Way::ToClient) => "blackhole to client",
            Kind::Reset => "reset",
            Kind::HalfOpenClient => "half-open, client left",
            Kind::HalfOpenBroker => "half-open, broker left",
            Kind::OldAlive => "old connection alive",
            Kind::OneByte => "one-byte segments",
            Kind::Delay => "delay",
            Kind::Cut(Way::ToBroker) => "cut in a frame to broker",
            Kind::Cut(Way::ToClient) => "cut in a frame to client",
        }
    }
}

/// A fault and its parameters.
#[derive(Clone, Copy, Debug)]
pub struct Fault {
    /// The kind of fault.
    pub kind: Kind,
    /// The fault's duration, or the longest wait for the event that it needs.
    pub time: Duration,
    /// For `Delay`, the added latency. For `OldAlive`, how long bytes are collected before the client is cut.
    pub late: Duration,
    /// A `Cut` forwards `1 + at % (size - 1)` bytes of the frame.
    pub at: u32,
    /// Whether a `Blackhole` ends in a reset. For other faults, whether a cut uses a reset instead of a normal close.
    pub rude: bool,
}

impl Fault {
    /// Draws the times and the position of a fault.
    pub(crate) fn draw(kind: Kind, random: &mut Random) -> Fault {
        let mut between = |from: u64, to: u64| from + random.number() % (to - from);
        let time = match kind {
            Kind::Blackhole(_) => between(20, 300),
            Kind::HalfOpenClient | Kind::HalfOpenBroker => between(20, 400),
            Kind::OneByte => between(10, 60),
            Kind::Delay => between(30, 300),
            // For these two, the time is the longest wait for the next connection or frame.
            Kind::OldAlive => 1_500,
            Kind::Cut(_) => 500,
            Kind::Reset => 0,
        };

        let late = match kind {
            Kind::OldAlive => between(3, 60),
            _ => between(1, 40),
        };
        let at = random.number() as u32;
        let rude = random.below(2) == 0;
        Fault {
            kind,
            time: Duration::from_millis(time),
            late: Duration::from_millis(late),
            at,
            rude,
        }
    }
}

/// The effect that a fault had.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Felt {
    /// Whether the fault affected a connection. For example, bytes were held back, a frame was cut, or the old
    /// connection's bytes reached the broker after the new connection was in use.
    pub done: bool,
    /// Number of bytes held back, collected, delayed or sent singly. For a cut, all bytes forwarded in that direction.
    pub bytes: u64,
}

/// A handle to the proxy's thread. Dropping it stops the thread and closes all connections.
#[derive(Debug)]
pub struct Proxy {
    doors: Vec<SocketAddr>,
    orders: Sender<Order>,
    wake: UnixStream,
    thread: Option<JoinHandle<()>>,
}

impl Proxy {
    /// Opens `doors` loopback ports that forward to `to`. While nothing listens at `to`, connections are reset.
    ///
    /// # Errors
    /// A port or the thread cannot be created.
    pub fn start(to: SocketAddr, doors: usize) -> io::Result<Proxy> {
        Proxy::unconnected(doors).inspect(|proxy| proxy.redirect(Some(to)))
    }

    /// Starts a proxy with a door to each of these addresses.
    pub(crate) fn start_each(targets: &[SocketAddr]) -> io::Result<Proxy> {
        let to = targets.iter().copied().map(Some).collect();
        Proxy::unconnected(targets.len())
            .inspect(|proxy| proxy.wait_for(|begun| Order::Redirect { to, begun }))
    }

    /// Starts a proxy that resets all connections until [`Proxy::redirect`] gives it an address.
    pub(crate) fn unconnected(doors: usize) -> io::Result<Proxy> {
        let listeners = (0..doors).map(|_| TcpListener::bind((Ipv4Addr::LOCALHOST, 0)));
        let listeners = listeners.collect::<io::Result<Vec<_>>>()?;
        let doors = listeners
            .iter()
            .map(TcpListener::local_addr)
            .collect::<io::Result<Vec<_>>>()?;
        let (wake, woken) = UnixStream::pair()?;
        let (orders, given) = channel();
        let relay = Relay::new(listeners, woken, given)?;
        let thread = std::thread::Builder::new()
            .name("proxy".into())
            .spawn(move || relay.work())?;
        Ok(Proxy {
            doors,
            orders,
            wake,
            thread: Some(thread),
        })
    }

    /// Sends new connections to another address. `None` resets them, and the existing ones too.
    pub fn redirect(&self, to: Option<SocketAddr>) {
        self.wait_for(|begun| Order::Redirect {
            to: vec![to; self.doors.len()],
            begun,
        });
    }

    /// Returns the address of a door, counted from 0.
    pub fn door(&self, nth: usize) -> SocketAddr {
        self.doors[nth]
    }

    /// Starts a fault on the newest connection of a door. The result arrives when the fault is over. If there is no
    /// connection that has carried data in both directions, it arrives immediately and reports no effect.
    pub fn begin(&self, door: usize, fault: Fault) -> Receiver<Felt> {
        let (reply, felt) = channel();
        self.wait_for(|begun| Order::Fault {
            door,
            fault,
            reply,
            begun,
        });
        felt
    }

    /// Cuts the door's next connection after exactly `bytes` bytes in direction `way`. The receiving end then sees a
    /// close, or a reset if `rude` is set, and the other end is reset. The result arrives at the cut, or when the
    /// connection ends earlier.
    pub fn cut_next(&self, door: usize, way: Way, bytes: u64, rude: bool) -> Receiver<Felt> {
        let (reply, felt) = channel();
        self.wait_for(|begun| Order::CutNext {
            door,
            planned_cut: PlannedCut {
                way,
                bytes,
                rude,
                reply,
            },
            begun,
        });
        felt
    }

    /// Ends all faults, and returns when that is done. Held bytes are released, and connections without a client are
    /// reset.
    pub fn calm(&self) {
        self.wait_for(|begun| Order::Calm { begun });
    }

    /// Sends a command, and waits until the thread has applied it.
    fn wait_for(&self, order: impl FnOnce(Sender<()>) -> Order) {
        let (begun, done) = channel();
        self.order(order(begun));
        // No reply means that the thread has exited, which the users of its connections will notice.
        let _ = done.recv();
    }

    fn order(&self, order: Order) {
        // If the thread has exited, the reply's sender is dropped, which wakes its receiver.
        let _ = self.orders.send(order);
        let _ = (&self.wake).write_all(&[0]);
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.order(Order::Stop);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}
