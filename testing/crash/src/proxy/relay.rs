//! The proxy's thread. It accepts connections, polls all sockets and the command channel, and steps each connection.

use super::pair::{Pair, PlannedCut};
use super::{Fault, Felt};
use crate::harness::now_ns;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use std::io::{self, Read};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::net::UnixStream;
use std::sync::mpsc::{Receiver, Sender};
use std::time::Duration;

/// Timeout for connecting to the broker, which is either on this machine or down.
const CONNECT: Duration = Duration::from_millis(500);
/// Maximum number of connections per door. A further one resets the oldest.
const PAIRS: usize = 8;

/// A command to the proxy's thread.
#[derive(Debug)]
pub(super) enum Order {
    /// Starts a fault, for `Proxy::begin`.
    Fault {
        door: usize,
        fault: Fault,
        reply: Sender<Felt>,
        begun: Sender<()>,
    },
    /// Plans a cut of the next connection, for `Proxy::cut_next`.
    CutNext {
        door: usize,
        planned_cut: PlannedCut,
        begun: Sender<()>,
    },
    /// Ends all faults, for `Proxy::calm`.
    Calm { begun: Sender<()> },
    /// Sets the target of each door, for `Proxy::redirect`.
    Redirect {
        to: Vec<Option<SocketAddr>>,
        begun: Sender<()>,
    },
    /// Stops the thread.
    Stop,
}

/// The listening port of one client.
#[derive(Debug)]
struct Door {
    listener: TcpListener,
    /// The cut that is planned for the next connection.
    planned_cut: Option<PlannedCut>,
}

/// The state of the proxy's thread.
#[derive(Debug)]
pub(super) struct Relay {
    /// The target of each door.
    to: Vec<Option<SocketAddr>>,
    doors: Vec<Door>,
    woken: UnixStream,
    orders: Receiver<Order>,
    pairs: Vec<Pair>,
    next: u64,
}

/// The owner of a polled file descriptor.
#[derive(Clone, Copy, Debug)]
enum Owner {
    Orders,
    Door(usize),
    Pair(usize),
}

impl Relay {
    pub(super) fn new(
        listeners: Vec<TcpListener>,
        woken: UnixStream,
        orders: Receiver<Order>,
    ) -> io::Result<Relay> {
        woken.set_nonblocking(true)?;
        listeners
            .iter()
            .try_for_each(|listener| listener.set_nonblocking(true))?;

        let doors: Vec<_> = listeners
            .into_iter()
            .map(|listener| Door {
                listener,
                planned_cut: None,
            })
            .collect();
        Ok(Relay {
            to: vec![None; doors.len()],
            doors,
            woken,
            orders,
            pairs: Vec::new(),
            next: 0,
        })
    }

    /// Runs the event loop until it is told to stop.
    pub(super) fn work(mut self) {
        let mut ready = Vec::new();
        loop {
            self.wait(&mut ready);
            let mut orders = false;
            let now = now_ns();
            for owner in ready.drain(..) {
                match owner {
                    Owner::Orders => orders = true,
                    Owner::Door(door) => self.accept(door),
                    Owner::Pair(at) => self.step(at, now),
                }
            }

            for at in 0..self.pairs.len() {
                if self.pairs[at].next_deadline(now).is_some() {
                    self.step(at, now);
                }
            }

            self.pairs.retain(|pair| !pair.is_over());
            if orders && !self.execute_orders() {
                return;
            }
        }
    }

    fn step(&mut self, at: usize, now: u64) {
        let Pair { door, number, .. } = self.pairs[at];
        let newer = self
            .pairs
            .iter()
            .any(|pair| pair.door == door && pair.number > number && pair.is_in_use());
        self.pairs[at].step(now, newer);
    }

    /// Polls until an event or a deadline, and appends the owners of the ready descriptors to `ready`.
    fn wait(&self, ready: &mut Vec<Owner>) {
        let now = now_ns();
        let mut owners = vec![Owner::Orders];
        let mut fds = vec![PollFd::new(&self.woken, PollFlags::IN)];
        for (at, door) in self.doors.iter().enumerate() {
            owners.push(Owner::Door(at));
            fds.push(PollFd::new(&door.listener, PollFlags::IN));
        }

        let mut deadline = None;
        for (at, pair) in self.pairs.iter().enumerate() {
            for (socket, reads, writes) in pair.wants(now) {
                // Do not poll a socket that needs no event, because its hang-up would be reported in a busy loop.
                let flags = PollFlags::empty()
                    | if reads {
                        PollFlags::IN
                    } else {
                        PollFlags::empty()
                    }
                    | if writes {
                        PollFlags::OUT
                    } else {
                        PollFlags::empty()
                    };
                if let Some(socket) = socket.filter(|_| reads || writes) {
                    owners.push(Owner::Pair(at));
                    fds.push(PollFd::new(socket, flags));
                }
            }

            deadline = [deadline, pair.next_deadline(now)]
                .into_iter()
                .flatten()
                .min();
        }

        let timeout = deadline.map(|at: u64| {
            let left = at.saturating_sub(now);
            Timespec {
                tv_sec: (left / 1_000_000_000) as i64,
                tv_nsec: (left % 1_000_000_000) as i64,
            }
        });

        // If the poll is interrupted, the next iteration repeats it.
        if poll(&mut fds, timeout.as_ref()).is_err() {
            return;
        }

        let signaled = fds
            .iter()
            .zip(owners)
            .filter(|(fd, _)| !fd.revents().is_empty());

        for (_, owner) in signaled {
            if !matches!((ready.last(), owner), (Some(Owner::Pair(last)), Owner::Pair(this)) if *last == this)
            {
                ready.push(owner);
            }
        }
    }

    /// Accepts a connection and connects to the broker. Resets the client if the broker is unreachable.
    fn accept(&mut self, door: usize) {
        let Ok((client, _)) = self.doors[door].listener.accept() else {
            return;
        };

        let connect = || -> io::Result<TcpStream> {
            let broker = TcpStream::connect_timeout(
                &self.to[door].ok_or(io::ErrorKind::NotConnected)?,
                CONNECT,
            )?;
            for socket in [&client, &broker] {
                socket.set_nodelay(true)?;
                socket.set_nonblocking(true)?;
            }
            Ok(broker)
        };

        let Ok(broker) = connect() else {
            super::pair::reset(&mut Some(client));
            return;
        };

        let planned_cut = self.doors[door].planned_cut.take();
        let mut of_door = self
            .pairs
            .iter_mut()
            .filter(|pair| pair.door == door && !pair.is_over());
        if let Some(oldest) = of_door.next().filter(|_| of_door.count() + 1 >= PAIRS) {
            oldest.abort();
        }

        self.pairs
            .push(Pair::new(self.next, door, client, broker, planned_cut));
        self.next += 1;
        self.step(self.pairs.len() - 1, now_ns());
    }

    /// Executes the pending commands. Returns false if the thread must stop.
    fn execute_orders(&mut self) -> bool {
        let mut bytes = [0; 64];
        while matches!((&self.woken).read(&mut bytes), Ok(count) if count == bytes.len()) {}
        loop {
            let order = match self.orders.try_recv() {
                Ok(order) => order,
                Err(std::sync::mpsc::TryRecvError::Empty) => return true,
                Err(std::sync::mpsc::TryRecvError::Disconnected) => return false,
            };
            let now = now_ns();

            match order {
                Order::Fault {
                    door,
                    fault,
                    reply,
                    begun,
                } => {
                    let newest = self.pairs.iter().rposition(|pair| pair.door == door);
                    match newest.filter(|at| self.pairs[*at].accepts_fault()) {
                        Some(at) => {
                            self.pairs[at].begin(fault, reply, now);
                            self.step(at, now);
                        }
                        None => {
                            let _ = reply.send(Felt::default());
                        }
                    }
                    let _ = begun.send(());
                }
                Order::CutNext {
                    door,
                    planned_cut,
                    begun,
                } => {
                    self.doors[door].planned_cut = Some(planned_cut);
                    let _ = begun.send(());
                }
                Order::Calm { begun } => {
                    for pair in &mut self.pairs {
                        pair.calm(now);
                    }
                    let _ = begun.send(());
                }
                Order::Redirect { to, begun } => {
                    self.to = to;
                    if self.to.iter().all(Option::is_none) {
                        self.pairs.iter_mut().for_each(Pair::abort);
                    }
                    let _ = begun.send(());
                }
                Order::Stop => return false,
            }
            self.pairs.retain(|pair| !pair.is_over());
        }
    }
}
