//! Accepts sockets from a thread's listeners. Errors are logged once a second and never cause a
//! busy loop.

use crate::reactor::listener_token;
use crate::transport::{Tcp, endpoint};
use crate::{Bound, Host, Listener};
use mio::{Interest, Registry};
use packhorse_broker::{Endpoint, Level};
use packhorse_model::{Now, ShardId};
use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;

/// Maximum accepts per turn, so that a burst of connections does not delay messages.
const PER_TURN: usize = 64;
/// Pause after the system had no descriptor or memory for a connection.
const BACK_OFF_US: u64 = 100_000;
/// Pause while connections without a login are about to be evicted.
pub(crate) const CROWDED_PAUSE_US: u64 = 5_000;
/// Minimum interval between warnings of one kind.
const WARNING_INTERVAL_US: u64 = 1_000_000;

/// An accepted socket.
pub(crate) struct Incoming {
    pub(crate) tcp: Tcp,
    pub(crate) peer: SocketAddr,
    pub(crate) endpoint: Endpoint,
    /// The index of its listener.
    pub(crate) listener: usize,
}

/// A listener that is closed for now.
struct Suspended {
    address: SocketAddr,
    /// Keeps the port reserved, unless binding it failed.
    bound: Option<Bound>,
}

/// The listeners of one thread.
#[derive(Default)]
pub(crate) struct Acceptor {
    listeners: Vec<Listener>,
    next_listener: usize,
    /// Listeners that are closed while the host may not serve, in order.
    suspended: VecDeque<Suspended>,
    /// Whether connections may be waiting. Set by an event, and cleared when all backlogs are
    /// empty.
    pub(crate) ready: bool,
    /// No accept before this time, monotonic µs.
    not_before_us: u64,
    log: LogThrottle,
}

impl Acceptor {
    /// Returns when `accept` must be called without an event, in monotonic µs.
    #[inline]
    pub(crate) fn next_deadline(&self) -> Option<u64> {
        if self.ready || !self.suspended.is_empty() {
            Some(self.not_before_us)
        } else {
            None
        }
    }

    /// Serves these listeners too.
    pub(crate) fn serve(
        &mut self,
        listeners: Vec<Listener>,
        registry: &Registry,
    ) -> io::Result<()> {
        for mut listener in listeners {
            registry.register(
                &mut listener.socket,
                listener_token(self.listeners.len()),
                Interest::READABLE,
            )?;
            self.listeners.push(listener);
        }
        self.ready = true;
        Ok(())
    }

    /// Returns whether there are listeners, and all of them are open.
    pub(crate) fn is_listening(&self) -> bool {
        !self.listeners.is_empty() && self.suspended.is_empty()
    }

    /// Gives up the open listeners, so that another thread can serve them.
    pub(crate) fn take_listeners(&mut self, registry: &Registry) -> io::Result<Vec<Listener>> {
        for listener in &mut self.listeners {
            registry.deregister(&mut listener.socket)?;
        }
        self.ready = false;
        Ok(std::mem::take(&mut self.listeners))
    }

    pub(crate) fn close(&mut self) {
        self.listeners.clear();
        self.suspended.clear();
        self.ready = false;
    }

    /// Closes the listeners while the host may not serve, and opens them again afterwards.
    #[inline]
    pub(crate) fn follow_host(&mut self, now: Now, host: &impl Host, registry: &Registry) {
        if self.listeners.is_empty() && self.suspended.is_empty() {
            return;
        }

        if !host.may_serve() {
            self.suspend(now);
        } else if !self.suspended.is_empty() {
            self.resume(now, host, registry);
        }
    }

    /// Closes the listeners, but keeps their ports bound.
    fn suspend(&mut self, now: Now) {
        while let Some(Listener { socket, address }) = self.listeners.pop() {
            drop(socket);
            let bound = Bound::bind(address).ok();
            self.suspended.push_front(Suspended { address, bound });
        }
        self.not_before_us = now.mono_us + BACK_OFF_US;
    }

    /// Reopens the suspended listeners. It stops at the first failure, because a listener is known
    /// by its position.
    #[cold]
    fn resume(&mut self, now: Now, host: &impl Host, registry: &Registry) {
        while let Some(Suspended { address, bound }) = self.suspended.pop_front() {
            let listener = match bound {
                Some(bound) => bound.listen(),
                None => Bound::bind(address).and_then(Bound::listen),
            };
            if let Err(error) = listener.and_then(|listener| self.serve(vec![listener], registry)) {
                self.log.warn(host, |_| {
                    format!("cannot listen on {address} again: {error}; retrying")
                });
                self.suspended.push_front(Suspended {
                    address,
                    bound: None,
                });
                if self.not_before_us <= now.mono_us {
                    self.not_before_us = now.mono_us + BACK_OFF_US;
                }
                return;
            }
        }
    }

    /// Accepts up to [`PER_TURN`] connections. `on_incoming` returns the new value of `is_crowded`;
    /// while that is true, the rest stay in the backlog.
    pub(crate) fn accept(
        &mut self,
        now: Now,
        host: &impl Host,
        mut is_crowded: bool,
        mut on_incoming: impl FnMut(Incoming) -> bool,
    ) {
        if !self.ready || now.mono_us < self.not_before_us {
            return;
        }

        let mut budget = PER_TURN;
        // The listeners take turns at being first, so that a burst on one does not starve the
        // others.
        let count = self.listeners.len();
        self.next_listener = (self.next_listener + 1) % count.max(1);
        for index in (self.next_listener..count).chain(0..self.next_listener) {
            loop {
                if is_crowded {
                    self.not_before_us = now.mono_us + CROWDED_PAUSE_US;
                    return;
                }
                if budget == 0 {
                    return;
                }
                budget -= 1;

                match self.listeners[index].socket.accept() {
                    Ok((stream, peer)) => {
                        let local = stream.local_addr().unwrap_or(self.listeners[index].address);
                        let endpoint = endpoint(peer, local);
                        is_crowded = on_incoming(Incoming {
                            tcp: Tcp::new(stream),
                            peer,
                            endpoint,
                            listener: index,
                        });
                    }
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                    Err(error) if is_aborted(&error) => {}
                    Err(error) => {
                        // `ready` stays set, because the waiting connections cause no further
                        // event.
                        self.not_before_us = now.mono_us + BACK_OFF_US;
                        let address = self.listeners[index].address;
                        self.log.warn(host, |_| {
                            format!(
                                "cannot accept on {address}: {error}; trying again every 100 ms"
                            )
                        });
                        return;
                    }
                }
            }
        }

        self.ready = false;
    }
}

/// Limits how often peers can cause a warning.
#[derive(Default)]
pub(crate) struct LogThrottle {
    not_before_us: u64,
    occurrences: u64,
}

impl LogThrottle {
    /// Counts an occurrence. If a warning is due, `text` gets the count since the previous one.
    pub(crate) fn warn(&mut self, host: &impl Host, text: impl FnOnce(u64) -> String) {
        self.occurrences += 1;
        let now_us = host.now().mono_us;
        if now_us >= self.not_before_us {
            self.not_before_us = now_us + WARNING_INTERVAL_US;
            host.log(
                ShardId(0),
                Level::Warn,
                None,
                &text(std::mem::take(&mut self.occurrences)),
            );
        }
    }
}

/// Returns whether an accept failed only for this connection, so that the next can follow at once.
fn is_aborted(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionReset, Interrupted};
    matches!(
        error.kind(),
        ConnectionAborted | ConnectionReset | Interrupted
    )
}
