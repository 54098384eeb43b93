//! Bad clients for the benchmark's own broker: wrong passwords and stalled TLS handshakes, each at a steady rate.

use crate::pause;
use packhorse_tls::rustls::{ClientConfig, ClientConnection};
use packhorse_tls::{Session, server_name};
use std::collections::VecDeque;
use std::io::{self, IoSlice, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// How long each connection stays open, which is longer than the broker's timeouts.
const HOLD_SECONDS: usize = 12;
const GUESSERS: u32 = 10;

pub(crate) struct Flood {
    pub(crate) address: String,
    pub(crate) tls: Arc<ClientConfig>,
    pub(crate) stop: AtomicBool,
}

impl Flood {
    /// Sends wrong passwords, alternately for `user` and for an unknown name. Returns the rate achieved.
    pub(crate) fn wrong_passwords(&self, user: &str, per_second: u32) -> io::Result<f64> {
        let guess = |number: u32, socket: &mut TcpStream, mut session: Session| {
            session.handshake(socket)?;
            let name = if number.is_multiple_of(2) {
                user.into()
            } else {
                format!("unknown-{number}")
            };
            session
                .write(
                    socket,
                    &[IoSlice::new(&plain_login(
                        &name,
                        &format!("wrong-{number}"),
                    ))],
                )
                .map(drop)
        };

        // A handshake waits for the broker, so one thread would fall behind.
        std::thread::scope(|scope| {
            let threads: Vec<_> = (0..GUESSERS)
                .map(|guesser| {
                    scope.spawn(move || self.repeat((per_second + guesser) / GUESSERS, guess))
                })
                .collect();
            threads
                .into_iter()
                .map(|thread| thread.join().expect("the flood does not panic"))
                .sum()
        })
    }

    /// Sends nothing, half a hello or a whole hello, in turn. Returns the rate achieved.
    pub(crate) fn stalled_handshakes(&self, per_second: u32) -> io::Result<f64> {
        self.repeat(per_second, |number, socket, mut session| {
            let mut hello = Vec::new();
            session.flush(&mut hello)?;
            socket.write_all(&hello[..hello.len() * (number as usize % 3) / 2])
        })
    }

    fn repeat(
        &self,
        per_second: u32,
        act: impl Fn(u32, &mut TcpStream, Session) -> io::Result<()>,
    ) -> io::Result<f64> {
        let name = server_name("127.0.0.1").map_err(io::Error::other)?;
        let started = Instant::now();
        let mut open = VecDeque::new();
        let mut count = 0;

        while per_second > 0 && !self.stop.load(Ordering::Relaxed) {
            let connection = ClientConnection::new(Arc::clone(&self.tls), name.clone())
                .map_err(io::Error::other)?;
            let mut socket = TcpStream::connect(&self.address)?;
            socket.set_nodelay(true)?;
            socket.set_read_timeout(Some(Duration::from_secs(30)))?;
            act(count, &mut socket, Session::new(connection))?;
            open.push_front(socket);
            open.truncate(per_second as usize * HOLD_SECONDS);

            count += 1;
            let next_due = Duration::from_secs(count.into()) / per_second;
            pause(next_due.saturating_sub(started.elapsed()));
        }
        Ok(f64::from(count) / started.elapsed().as_secs_f64())
    }
}

/// Returns the SASL protocol header and a `sasl-init` frame. The credentials must be short.
fn plain_login(user: &str, password: &str) -> Vec<u8> {
    let response = format!("\0{user}\0{password}");
    let fields = [
        b"\xa3\x05PLAIN\xa0",
        &[response.len() as u8][..],
        response.as_bytes(),
    ]
    .concat();

    let body = [
        &[0, 0x53, 0x41, 0xc0, fields.len() as u8 + 1, 2],
        &fields[..],
    ]
    .concat();
    [
        b"AMQP\x03\x01\0\0",
        &[0, 0, 0, body.len() as u8 + 8, 2, 1, 0, 0],
        &body[..],
    ]
    .concat()
}
