//! A slow link with an unlimited buffer, which all connections through it share.

use packhorse_test_support::pause;
use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::mpsc::channel;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

const CHUNK_BYTES: usize = 16 << 10;

#[derive(Clone)]
pub(crate) struct Link {
    bits_per_second: u32,
    delay: Duration,
    /// When the link has carried all that it has taken so far.
    idle_at: Arc<Mutex<Instant>>,
}

impl Link {
    pub(crate) fn new(megabits_per_second: u32, delay: Duration) -> Link {
        Link {
            bits_per_second: megabits_per_second * 1_000_000,
            delay,
            idle_at: Arc::new(Mutex::new(Instant::now())),
        }
    }

    /// Returns an address that leads to `target` over the link.
    pub(crate) fn front(&self, target: SocketAddr) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();

        let link = self.clone();
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                if let Ok(server) = TcpStream::connect(target) {
                    link.forward(&client, &server);
                    link.forward(&server, &client);
                }
            }
        });
        address
    }

    fn forward(&self, from: &TcpStream, to: &TcpStream) {
        let mut from = from.try_clone().unwrap();
        let mut to = to.try_clone().unwrap();
        let (sender, chunks) = channel();

        let link = self.clone();
        thread::spawn(move || {
            let mut buffer = [0; CHUNK_BYTES];
            while let Ok(length @ 1..) = from.read(&mut buffer) {
                let _ = sender.send((link.take(length), buffer[..length].to_vec()));
            }
        });

        thread::spawn(move || {
            let _ = to.set_nodelay(true);
            for (arrival, bytes) in chunks {
                pause(arrival.saturating_duration_since(Instant::now()));
                if to.write_all(&bytes).is_err() {
                    break;
                }
            }
            let _ = to.shutdown(Shutdown::Both);
        });
    }

    /// Puts bytes into the link's buffer, and returns when they arrive.
    fn take(&self, bytes: usize) -> Instant {
        let duration = Duration::from_secs(bytes as u64 * 8) / self.bits_per_second;
        let mut idle_at = self.idle_at.lock().unwrap();
        *idle_at = Instant::now().max(*idle_at) + duration;
        *idle_at + self.delay
    }
}
