//! A TCP relay that can cut one node off, including the connections that this node has dialed.

use packhorse_test_support::pause;
use std::io::{self, Read, Write};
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
    /// Forwards connections to `target`. `node` is one end of all of them.
    pub(super) fn start(target: SocketAddr, node: usize, switch: &Switch) -> Relay {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port is free");
        let relay = Relay {
            address: listener.local_addr().unwrap(),
            is_closed: Arc::default(),
        };

        let is_closed = Arc::clone(&relay.is_closed);
        let switch = Arc::clone(switch);
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                if is_closed.load(Ordering::Relaxed) {
                    return;
                }
                let link = Link {
                    node,
                    dialer: OnceLock::new(),
                    switch: Arc::clone(&switch),
                };
                thread::spawn(move || link.run(&client, &TcpStream::connect(target)?));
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

struct Link {
    node: usize,
    dialer: OnceLock<usize>,
    switch: Switch,
}

impl Link {
    fn run(&self, client: &TcpStream, server: &TcpStream) -> io::Result<()> {
        client.set_nodelay(true)?;
        server.set_nodelay(true)?;
        thread::scope(|scope| {
            scope.spawn(|| self.forward(server, client, |_| {}));
            self.forward(client, server, |bytes| self.identify_dialer(bytes));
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

    fn forward(&self, mut from: &TcpStream, mut to: &TcpStream, inspect: impl Fn(&[u8])) {
        let mut buffer = [0; 16 << 10];
        loop {
            let length = from.read(&mut buffer).unwrap_or(0);
            inspect(&buffer[..length]);
            while self.cut().is_some_and(|cut| cut.is_silent) {
                pause(Duration::from_millis(20));
            }
            if length == 0 || self.cut().is_some() || to.write_all(&buffer[..length]).is_err() {
                break;
            }
        }

        // This ends the other direction too.
        let _ = to.shutdown(Shutdown::Both);
    }
}
