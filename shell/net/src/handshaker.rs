//! The thread that accepts all but plain AMQP connections, and hands each to a shard once its
//! handshakes are complete. It also takes the clients that other members of a replica set relay.
//!
//! In a cluster, another such thread serves the plain AMQP listeners, where nodes ask for TLS.
//!
//! Shards therefore do no public-key cryptography. A burst of connections waits in the listeners'
//! backlogs.

use crate::accept::{Acceptor, CROWDED_PAUSE_US, Incoming, LogThrottle};
use crate::admission::{Admission, Distributor, GRACE_US, RECHECK_US};
use crate::handshake::{Handshake, Layers};
use crate::reactor::{CONNECTION_TOKENS, WAKER};
use crate::transport::{Tcp, Transport, endpoint};
use crate::{Host, Listener, Mailbox, Pipe, Post};
use mio::{Events, Poll, Token};
use packhorse_broker::{Endpoint, Greeting};
use packhorse_tls::Pending;
use std::collections::{BTreeMap, VecDeque};
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

/// Limits of the handshake thread.
#[derive(Clone, Copy, Debug)]
pub struct HandshakeLimits {
    /// Maximum connections of the process, including those in a handshake.
    pub connections: usize,
    /// Maximum unfinished handshakes.
    pub handshakes: usize,
    /// Time allowed for all handshakes of a connection.
    pub timeout: Duration,
}

impl HandshakeLimits {
    /// Lowers `handshakes` if necessary, so that they leave a quarter of `connections` to other
    /// listeners.
    pub fn new(connections: usize, handshakes: usize, timeout: Duration) -> HandshakeLimits {
        HandshakeLimits {
            connections,
            handshakes: handshakes.min(connections - connections / 4),
            timeout,
        }
    }
}

/// A client of another member of a replica set.
pub struct Relayed {
    /// That member's name.
    pub member: Arc<str>,
    /// The client's address.
    pub peer: SocketAddr,
    /// The address that it has connected to.
    pub local: SocketAddr,
    /// The handshakes of that listener.
    pub layers: Layers,
    /// The client's bytes.
    pub pipe: Box<dyn Pipe>,
}

/// A handle to the thread.
pub struct Handshaker {
    mailbox: Arc<Mailbox>,
    thread: std::thread::JoinHandle<()>,
}

impl Handshaker {
    /// Starts serving `listeners`.
    pub fn start(
        listeners: Vec<(Listener, Layers)>,
        admission: Admission,
        limits: HandshakeLimits,
        host: Arc<impl Host>,
    ) -> io::Result<Handshaker> {
        let poll = Poll::new()?;
        let mailbox = Mailbox::new(&poll)?;
        let (listeners, layers) = listeners.into_iter().unzip();
        let mut acceptor = Acceptor::default();
        acceptor.serve(listeners, poll.registry())?;

        let distributor = Distributor::new(admission, limits.connections);
        let worker = Worker {
            poll,
            mailbox: Arc::clone(&mailbox),
            layers,
            distributor,
            limits,
            host,
            pending: Pending::default(),
            last_id: 0,
            logs: BTreeMap::new(),
        };

        let thread = std::thread::Builder::new()
            .name("handshakes".into())
            .spawn(move || worker.run(acceptor))?;
        Ok(Handshaker { mailbox, thread })
    }

    /// Returns where to post [`Post::Relayed`].
    pub fn mailbox(&self) -> Arc<Mailbox> {
        Arc::clone(&self.mailbox)
    }

    /// Closes the listeners and the unfinished connections, and waits for the thread.
    pub fn stop(self) {
        self.mailbox.post(Post::Stop);
        // A panic in the thread has been reported already.
        let _ = self.thread.join();
    }
}

/// A handshake in progress.
struct Unfinished {
    handshake: Handshake,
    relayed_by: Option<Arc<str>>,
    /// When the connection was accepted, in monotonic µs.
    started_us: u64,
}

/// The state of the handshake thread.
struct Worker<H> {
    poll: Poll,
    mailbox: Arc<Mailbox>,
    /// In the order of the listeners.
    layers: Vec<Layers>,
    distributor: Distributor,
    limits: HandshakeLimits,
    host: Arc<H>,
    pending: Pending<Unfinished>,
    last_id: usize,
    /// Throttles warnings per listener and foreign protocol, so that one misdirected client does
    /// not hide another.
    logs: BTreeMap<(usize, Option<Greeting>), LogThrottle>,
}

impl<H: Host> Worker<H> {
    fn run(mut self, mut acceptor: Acceptor) {
        let mut events = Events::with_capacity(1024);
        let mut posts = Vec::new();
        // Like a listener's backlog. The relays limit its length.
        let mut relayed = VecDeque::new();
        let host = Arc::clone(&self.host);
        loop {
            let recheck = relayed
                .front()
                .map(|_| host.now().mono_us + CROWDED_PAUSE_US);
            let deadlines = [self.expire(), acceptor.next_deadline(), recheck];
            let due = deadlines.into_iter().flatten().min();
            let timeout = if self.mailbox.try_sleep() {
                due.map(|due| Duration::from_micros(due.saturating_sub(host.now().mono_us)))
            } else {
                Some(Duration::ZERO)
            };
            if let Err(error) = self.poll.poll(&mut events, timeout) {
                assert_eq!(
                    error.kind(),
                    ErrorKind::Interrupted,
                    "cannot poll sockets: {error}"
                );
            }

            for event in &events {
                match event.token() {
                    WAKER => {}
                    Token(id) if id > CONNECTION_TOKENS => acceptor.ready = true,
                    Token(id) => self.advance(id, |transport| transport.on_event(event)),
                }
            }

            self.mailbox.take(&mut posts);
            for post in posts.drain(..) {
                match post {
                    Post::Relayed(client) => relayed.push_back(client),
                    Post::Ready(id) => self.advance(id as usize, Transport::on_pipe_ready),
                    Post::Stop => return,
                    _ => unreachable!("the other posts are for shards"),
                }
            }

            while let Some(client) = relayed.pop_front_if(|_| !self.distributor.is_crowded()) {
                self.begin_relayed(*client);
            }

            acceptor.follow_host(host.now(), &*host, self.poll.registry());
            acceptor.accept(
                host.now(),
                &*host,
                self.distributor.is_crowded(),
                |incoming| {
                    let layers = self.layers[incoming.listener].clone();
                    self.begin(incoming, layers, None);
                    self.distributor.is_crowded()
                },
            );
        }
    }

    fn begin_relayed(&mut self, relayed: Relayed) {
        let incoming = Incoming {
            tcp: Tcp::relayed(relayed.pipe),
            peer: relayed.peer,
            endpoint: endpoint(relayed.peer, relayed.local),
            listener: self.layers.len(),
        };
        self.begin(incoming, relayed.layers, Some(relayed.member));
    }

    /// Starts the handshakes of a new connection. At a limit, it first drops an unfinished one.
    fn begin(&mut self, incoming: Incoming, layers: Layers, relayed_by: Option<Arc<str>>) {
        let peer = incoming.peer;

        let count = self.pending.count();
        let lacks_slot =
            self.distributor.is_crowded() || self.distributor.is_exhausted(&*self.host);
        if (count >= self.limits.handshakes || lacks_slot)
            && let Some(evicted) = self.pending.evict()
        {
            let limits = "limits.max_handshakes or amqp.max_connections";
            self.report(
                &evicted.handshake,
                &format!("dropped because {count} unfinished handshakes reach {limits}"),
            );
        }

        let Some(slot) = self.distributor.admit(peer, &*self.host) else {
            return;
        };

        self.last_id += 1;
        let is_clustered = self.host.node_handshakes().is_some();
        // These fail only when the system is out of memory. Dropping the socket closes it.
        if let Ok(mut handshake) = Handshake::new(incoming, slot, layers, is_clustered)
            && handshake
                .transport
                .register(self.poll.registry(), &self.mailbox, Token(self.last_id))
                .is_ok()
        {
            let unfinished = Unfinished {
                handshake,
                relayed_by,
                started_us: self.host.now().mono_us,
            };
            self.pending.insert(self.last_id, peer.ip(), unfinished);
        }
    }

    /// Continues a handshake after a readiness event, and passes a finished connection to a shard.
    fn advance(&mut self, id: usize, note_readiness: impl FnOnce(&mut Transport)) {
        let Some(Unfinished { handshake, .. }) = self.pending.get_mut(id) else {
            return;
        };
        note_readiness(&mut handshake.transport);

        let progress = catch_unwind(AssertUnwindSafe(|| handshake.advance()));
        let progress = progress.unwrap_or_else(|_| {
            Err(io::Error::new(
                ErrorKind::InvalidData,
                "an internal error ended it",
            ))
        });

        let result = progress.and_then(|()| handshake.transport.deregister(self.poll.registry()));
        if result
            .as_ref()
            .is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
        {
            return;
        }

        let Unfinished {
            handshake,
            relayed_by,
            ..
        } = self.pending.remove(id).expect("found above");
        match result {
            Ok(()) => {
                let (socket, mut security) = handshake.finish();
                security.relayed_by = relayed_by;
                self.distributor.deal(socket, Some(security));
            }
            // A peer that leaves without sending anything, as a health check does, is not logged.
            Err(error) if handshake.is_silent() && error.kind() != ErrorKind::InvalidData => {}
            Err(error) => self.report(&handshake, &handshake.explain(&error)),
        }
    }

    /// Drops overdue handshakes and returns the next deadline.
    fn expire(&mut self) -> Option<u64> {
        let now_us = self.host.now().mono_us;
        let is_crowded = self.distributor.is_crowded();
        loop {
            let (id, &Unfinished { started_us, .. }) = self.pending.oldest()?;
            let deadline = started_us + self.limits.timeout.as_micros() as u64;
            let reason = if deadline <= now_us {
                format!(
                    "not complete within limits.handshake_timeout_ms = {}",
                    self.limits.timeout.as_millis()
                )
            } else if is_crowded && started_us + GRACE_US <= now_us {
                "dropped because amqp.max_connections are open".into()
            } else {
                return Some(deadline.min(now_us + RECHECK_US));
            };

            let handshake = self.pending.remove(id)?.handshake;
            self.report(&handshake, &reason);
        }
    }

    fn report(&mut self, handshake: &Handshake, reason: &str) {
        let Endpoint { peer, local, .. } = &handshake.endpoint;
        self.logs
            .entry((handshake.listener, handshake.foreign))
            .or_default()
            .warn(&*self.host, |count| match count {
                1 => format!("the handshake with {peer} on {local} failed: {reason}"),
                _ => {
                    format!("{count} handshakes failed, the last with {peer} on {local}: {reason}")
                }
            });
    }
}
