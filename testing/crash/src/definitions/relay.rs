//! A TCP relay that can cut one node off, including the connections that this node has dialed.

use packhorse_test_support::{Link, pause};
use std::io::{self, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::thread;
use std::time::Duration;

/// The relay recognizes a dialing node by the first of these names that it sends.
pub(super) const NAMES: [&str; 3] = ["node-a", "node-b", "node-c"];

#[derive(Clone, Copy)]
pub(super) struct Cut {
    pub(super) node: usize,
    /// Whether bytes are held back. Otherwise their connection is closed.
    pub(super) is_silent: bool,
}

/// The present cut in a group of relays.
pub(super) type Switch = Arc<Mutex<Option<Cut>>>;

pub(super) struct Relay {
    pub(super) address: SocketAddr,
    is_closed: Arc<AtomicBool>,
}

impl Relay {
    /// Forwards connections to `target` over `link`. `node` is one end of all of them.
    pub(super) fn start(target: SocketAddr, node: usize, switch: &Switch, link: &Link) -> Relay {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port is free");
        let relay = Relay {
            address: listener.local_addr().unwrap(),
            is_closed: Arc::default(),
        };

        let is_closed = Arc::clone(&relay.is_closed);
        let switch = Arc::clone(switch);
        let link = link.clone();
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                if is_closed.load(Ordering::Relaxed) {
                    return;
                }
                let connection = Connection {
                    link: link.clone(),
                    node,
                    dialer: OnceLock::new(),
                    switch: Arc::clone(&switch),
                };
                thread::spawn(move || connection.run(&client, &TcpStream::connect(target)?));
            }
        });
        relay
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.is_closed.store(true, Ordering::Relaxed);
        // Wakes the accepting thread.
        let _ = TcpStream::connect(self.address);
    }
}

struct Connection {
    link: Link,
    node: usize,
    dialer: OnceLock<usize>,
    switch: Switch,
}

impl Connection {
    fn run(&self, client: &TcpStream, server: &TcpStream) -> io::Result<()> {
        client.set_nodelay(true)?;
        server.set_nodelay(true)?;
        let requests = self.link.carry(client.try_clone()?);
        let responses = self.link.carry(server.try_clone()?);

        thread::scope(|scope| {
            scope.spawn(|| self.forward(responses, client));
            self.forward(
                requests.inspect(|chunk| self.identify_dialer(chunk)),
                server,
            );
        });
        Ok(())
    }

    fn identify_dialer(&self, bytes: &[u8]) {
        let as_node = |window: &[u8]| NAMES.iter().position(|name| name.as_bytes() == window);
        if self.dialer.get().is_none()
            && let Some(node) = bytes.windows(NAMES[0].len()).find_map(as_node)
        {
            self.dialer.get_or_init(|| node);
        }
    }

    fn cut(&self) -> Option<Cut> {
        self.switch
            .lock()
            .unwrap()
            .filter(|cut| cut.node == self.node || self.dialer.get() == Some(&cut.node))
    }

    fn forward(&self, chunks: impl Iterator<Item = Vec<u8>>, mut to: &TcpStream) {
        for chunk in chunks {
            self.outlast_silence();
            if self.cut().is_some() || to.write_all(&chunk).is_err() {
                break;
            }
        }

        // A silent cut also holds back the close, which ends the other direction too.
        self.outlast_silence();
        let _ = to.shutdown(Shutdown::Both);
    }

    fn outlast_silence(&self) {
        while self.cut().is_some_and(|cut| cut.is_silent) {
            pause(Duration::from_millis(20));
        }
    }
}
