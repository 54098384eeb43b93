//! A round-robin TCP balancer. It passes over a node that refuses the connection.

use std::io;
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

/// Listens on a free loopback port until it is dropped.
pub(crate) struct Balancer {
    pub(crate) address: SocketAddr,
    is_stopped: Arc<AtomicBool>,
}

impl Balancer {
    pub(crate) fn start(nodes: Vec<SocketAddr>) -> io::Result<Balancer> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let balancer = Balancer {
            address: listener.local_addr()?,
            is_stopped: Arc::default(),
        };
        let is_stopped = Arc::clone(&balancer.is_stopped);
        thread::spawn(move || distribute(&listener, &nodes, &is_stopped));
        Ok(balancer)
    }
}

impl Drop for Balancer {
    fn drop(&mut self) {
        self.is_stopped.store(true, Ordering::SeqCst);
        // Wakes the accepting thread.
        let _ = TcpStream::connect(self.address);
    }
}

/// Passes each connection to the next node that accepts it.
fn distribute(listener: &TcpListener, nodes: &[SocketAddr], is_stopped: &AtomicBool) {
    let mut turns = nodes.iter().cycle();

    for client in listener.incoming() {
        if is_stopped.load(Ordering::SeqCst) {
            return;
        }
        let Ok(client) = client else { continue };

        let mut candidates = turns.by_ref().take(nodes.len());
        if let Some(node) = candidates.find_map(|node| TcpStream::connect(node).ok()) {
            let _ = forward(&client, &node).and_then(|()| forward(&node, &client));
        }
    }
}

fn forward(from: &TcpStream, to: &TcpStream) -> io::Result<()> {
    let mut from = from.try_clone()?;
    let mut to = to.try_clone()?;
    to.set_nodelay(true)?;
    thread::spawn(move || {
        let how = if io::copy(&mut from, &mut to).is_ok() {
            Shutdown::Write
        } else {
            Shutdown::Both
        };
        let _ = to.shutdown(how);
    });
    Ok(())
}
