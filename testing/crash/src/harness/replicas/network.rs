//! The proxies in front of the members' replication ports. They can separate members from the
//! others, including the connections that those have dialed and the clients that they relay.

use super::dialer::has_dialed;
use packhorse_test_support::{Link, pause};
use std::collections::BTreeMap;
use std::io::{self, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

const HOLD_INTERVAL: Duration = Duration::from_millis(20);

/// What happens to the traffic of a separated member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Partition {
    /// All bytes are held back.
    Silent,
    /// A connection is closed as soon as it carries a byte.
    Closing,
    /// The bytes to the member are held back.
    Inbound,
    /// The bytes from the member are held back.
    Outbound,
}

/// A separated member.
#[derive(Clone, Copy)]
pub(super) struct Cut {
    pub(super) partition: Partition,
    /// The member's replication port.
    pub(super) listener: SocketAddr,
    pub(super) pid: u32,
}

#[derive(Default)]
struct Shared {
    link: Link,
    cuts: Mutex<Vec<Cut>>,
    is_closed: AtomicBool,
}

#[derive(Default)]
pub(super) struct Network {
    shared: Arc<Shared>,
    proxies: Vec<SocketAddr>,
}

impl Network {
    /// Starts a proxy that forwards to `target`, and returns its address.
    pub(super) fn add_proxy(&mut self, target: SocketAddr) -> io::Result<SocketAddr> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let address = listener.local_addr()?;
        self.proxies.push(address);

        let shared = Arc::clone(&self.shared);
        thread::spawn(move || accept(&listener, target, &shared));
        Ok(address)
    }

    /// Returns the link that carries all connections between the members.
    pub(super) fn link(&self) -> &Link {
        &self.shared.link
    }

    pub(super) fn separate(&self, cut: Cut) {
        self.shared.cuts.lock().unwrap().push(cut);
    }

    /// Ends the separation of the member with this replication port.
    pub(super) fn rejoin(&self, listener: SocketAddr) {
        let mut cuts = self.shared.cuts.lock().unwrap();
        cuts.retain(|cut| cut.listener != listener);
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        self.shared.cuts.lock().unwrap().clear();
        self.shared.is_closed.store(true, Ordering::Relaxed);

        // Wakes the accepting threads.
        for proxy in &self.proxies {
            let _ = TcpStream::connect(proxy);
        }
    }
}

fn accept(listener: &TcpListener, target: SocketAddr, shared: &Arc<Shared>) {
    for client in listener.incoming().flatten() {
        if shared.is_closed.load(Ordering::Relaxed) {
            return;
        }
        let Ok(server) = TcpStream::connect(target) else {
            continue;
        };

        let connection = Connection {
            shared: Arc::clone(shared),
            target,
            client,
            server,
            dialed_by: Mutex::default(),
        };
        thread::spawn(move || connection.run());
    }
}

/// One end of a connection.
#[derive(Clone, Copy, PartialEq, Eq)]
enum End {
    Client,
    Server,
}

/// What happens to bytes at present. Where two cuts apply, the later variant does.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Action {
    Forward,
    Hold,
    Close,
}

struct Connection {
    shared: Arc<Shared>,
    target: SocketAddr,
    client: TcpStream,
    server: TcpStream,
    /// Caches [`has_dialed`] by process id.
    dialed_by: Mutex<BTreeMap<u32, bool>>,
}

impl Connection {
    fn run(&self) -> io::Result<()> {
        self.client.set_nodelay(true)?;
        self.server.set_nodelay(true)?;
        let requests = self.shared.link.carry(self.client.try_clone()?);
        let responses = self.shared.link.carry(self.server.try_clone()?);

        thread::scope(|scope| {
            scope.spawn(|| self.forward(responses, End::Client));
            self.forward(requests, End::Server);
        });
        Ok(())
    }

    fn forward(&self, chunks: impl Iterator<Item = Vec<u8>>, receiver: End) {
        let mut socket = match receiver {
            End::Client => &self.client,
            End::Server => &self.server,
        };

        for chunk in chunks {
            self.wait_while_held(receiver);
            if self.action(receiver) == Action::Close {
                let _ = self.client.shutdown(Shutdown::Both);
                let _ = self.server.shutdown(Shutdown::Both);
                return;
            }

            // The receiver is gone. The other direction passes that on after its last bytes.
            if socket.write_all(&chunk).is_err() {
                let _ = socket.shutdown(Shutdown::Both);
                return;
            }
        }

        // A partition also holds back the end of the stream.
        self.wait_while_held(receiver);
        let _ = socket.shutdown(Shutdown::Both);
    }

    fn wait_while_held(&self, receiver: End) {
        while self.action(receiver) == Action::Hold {
            pause(HOLD_INTERVAL);
        }
    }

    fn action(&self, receiver: End) -> Action {
        let cuts = self.shared.cuts.lock().unwrap().clone();
        let actions = cuts.into_iter().map(|cut| self.action_under(cut, receiver));
        actions.max().unwrap_or(Action::Forward)
    }

    fn action_under(&self, cut: Cut, receiver: End) -> Action {
        let Some(separated) = self.separated_end(cut) else {
            return Action::Forward;
        };

        match cut.partition {
            Partition::Closing => Action::Close,
            Partition::Silent => Action::Hold,
            Partition::Inbound if receiver == separated => Action::Hold,
            Partition::Outbound if receiver != separated => Action::Hold,
            Partition::Inbound | Partition::Outbound => Action::Forward,
        }
    }

    /// Returns the end at which the separated member is, or `None` if this connects the others.
    fn separated_end(&self, cut: Cut) -> Option<End> {
        if cut.listener == self.target {
            return Some(End::Server);
        }

        let mut dialed_by = self.dialed_by.lock().unwrap();
        let is_dialer = *dialed_by
            .entry(cut.pid)
            .or_insert_with(|| has_dialed(cut.pid, &self.client));
        is_dialer.then_some(End::Client)
    }
}
