//! A TCP proxy on loopback whose connections cross a [`Link`], and which can be cut.

use crate::link::Link;
use std::io::{self, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, Weak};
use std::thread;

/// Listens until it is dropped. Its constructors panic if they cannot listen.
pub struct Relay {
    address: SocketAddr,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    target: Option<String>,
    is_cut: bool,
    is_dropped: bool,
    sockets: Vec<Weak<TcpStream>>,
}

impl Relay {
    /// Forwards connections from a free port to `target`, which is `HOST:PORT`.
    pub fn to(target: impl ToString, link: &Link) -> Relay {
        let relay = Relay::unconnected(0, link);
        relay.redirect(target);
        relay
    }

    /// Listens on `port`, or on any if that is 0, and closes connections until [`Relay::redirect`].
    pub fn unconnected(port: u16, link: &Link) -> Relay {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).expect("the port is free");
        let relay = Relay {
            address: listener.local_addr().unwrap(),
            state: Arc::default(),
        };

        let state = Arc::clone(&relay.state);
        let link = link.clone();
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let mut state = state.lock().unwrap();
                if state.is_dropped {
                    return;
                }
                // A failure closes the client's socket, and the client dials again.
                let _ = state.connect(client, &link);
            }
        });
        relay
    }

    /// Returns the address to dial.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Sets the `HOST:PORT` that new connections lead to.
    pub fn redirect(&self, target: impl ToString) {
        self.state.lock().unwrap().target = Some(target.to_string());
    }

    /// Closes all connections, discarding the bytes under way, and closes new ones at once.
    pub fn cut(&self) {
        let mut state = self.state.lock().unwrap();
        state.is_cut = true;
        for socket in state.sockets.drain(..).filter_map(|weak| weak.upgrade()) {
            let _ = socket.shutdown(Shutdown::Both);
        }
    }

    /// Ends a cut.
    pub fn heal(&self) {
        self.state.lock().unwrap().is_cut = false;
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.cut();
        self.state.lock().unwrap().is_dropped = true;
        // Wakes the accepting thread.
        let _ = TcpStream::connect(self.address);
    }
}

impl State {
    fn connect(&mut self, client: TcpStream, link: &Link) -> io::Result<()> {
        if self.is_cut {
            return Ok(());
        }
        let Some(target) = &self.target else {
            return Ok(());
        };
        let server = TcpStream::connect(target)?;

        self.forward(&client, &server, link)?;
        self.forward(&server, &client, link)
    }

    fn forward(&mut self, from: &TcpStream, to: &TcpStream, link: &Link) -> io::Result<()> {
        to.set_nodelay(true)?;
        let to = Arc::new(to.try_clone()?);
        self.sockets.push(Arc::downgrade(&to));

        let mut chunks = link.carry(from.try_clone()?);
        thread::spawn(move || {
            let _ = chunks.try_for_each(|chunk| (&*to).write_all(&chunk));
            // This ends the other direction too.
            let _ = to.shutdown(Shutdown::Both);
        });
        Ok(())
    }
}
