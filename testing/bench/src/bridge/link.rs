//! The network between two brokers: a TCP proxy that adds latency without limiting bandwidth, and can be cut.

use crate::pause;
use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::mpsc::sync_channel;
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::spawn;
use std::time::{Duration, Instant};

const CHUNK_BYTES: usize = 256 << 10;
/// Chunks under way in one direction of a connection.
const MAX_CHUNKS: usize = 4096;

#[derive(Default)]
struct State {
    target: Option<String>,
    bytes: u64,
    latency: Duration,
    down: bool,
    dropped: bool,
    sockets: Vec<Arc<TcpStream>>,
}

pub(super) struct Link {
    /// The `HOST:PORT` to dial.
    pub(super) address: String,
    state: Arc<Mutex<State>>,
}

impl Link {
    pub(super) fn to(target: &str) -> Result<Link, String> {
        Link::unconnected().inspect(|link| link.redirect(target))
    }

    /// Returns a link that refuses connections until [`Link::redirect`].
    pub(super) fn unconnected() -> Result<Link, String> {
        let listener = TcpListener::bind("127.0.0.1:0").map_err(|e| e.to_string())?;
        let address = listener
            .local_addr()
            .map_err(|e| e.to_string())?
            .to_string();
        let link = Link {
            address,
            state: Arc::default(),
        };
        let state = Arc::clone(&link.state);
        spawn(move || {
            for client in listener
                .incoming()
                .flatten()
                .take_while(|_| !lock(&state).dropped)
            {
                // A failure closes the client's socket, and its broker dials again.
                let _ = connect(client, &state);
            }
        });
        Ok(link)
    }

    pub(super) fn redirect(&self, target: &str) {
        lock(&self.state).target = Some(target.into());
    }

    /// Returns the bytes that it has carried in both directions.
    pub(super) fn bytes(&self) -> u64 {
        lock(&self.state).bytes
    }

    pub(super) fn set_round_trip(&self, ms: u64) {
        lock(&self.state).latency = Duration::from_millis(ms) / 2;
    }

    /// Closes all connections, discarding the bytes under way, and refuses new ones.
    pub(super) fn cut(&self) {
        let mut state = lock(&self.state);
        state.down = true;
        state
            .sockets
            .drain(..)
            .for_each(|socket| drop(socket.shutdown(Shutdown::Both)));
    }

    pub(super) fn heal(&self) {
        lock(&self.state).down = false;
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.cut();
        lock(&self.state).dropped = true;
        // Wakes the accepting thread.
        let _ = TcpStream::connect(&self.address);
    }
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().expect("no panic under this lock")
}

fn connect(client: TcpStream, state: &Arc<Mutex<State>>) -> io::Result<()> {
    let mut locked = lock(state);
    let Some(target) = locked.target.as_ref().filter(|_| !locked.down) else {
        return Ok(());
    };
    let (client, server) = (Arc::new(client), Arc::new(TcpStream::connect(target)?));
    for (from, to) in [(&client, &server), (&server, &client)] {
        to.set_nodelay(true)?;
        locked.sockets.push(Arc::clone(to));
        forward(Arc::clone(from), Arc::clone(to), Arc::clone(state));
    }
    Ok(())
}

fn forward(from: Arc<TcpStream>, to: Arc<TcpStream>, state: Arc<Mutex<State>>) {
    let (sender, chunks) = sync_channel(MAX_CHUNKS);
    spawn(move || {
        let mut buffer = vec![0; CHUNK_BYTES];
        while let Ok(length @ 1..) = (&*from).read(&mut buffer) {
            lock(&state).bytes += length as u64;
            let due = Instant::now() + lock(&state).latency;
            if sender.send((due, buffer[..length].to_vec())).is_err() {
                return;
            }
        }
    });
    spawn(move || {
        let _ = chunks.iter().try_for_each(|(due, bytes)| {
            pause(due.saturating_duration_since(Instant::now()));
            (&*to).write_all(&bytes)
        });
        let _ = to.shutdown(Shutdown::Both);
    });
}
