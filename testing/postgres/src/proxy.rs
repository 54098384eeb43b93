//! A proxy that loses or delays a chosen statement. It never tells the server that such a connection has ended.

use crate::{Postgres, url_at};
use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex};

/// The protocol message that ends a statement and commits it.
const SYNC: &[u8] = b"S\0\0\0\x04";

/// Marks the request of a block, whose prepared statement is sent without its text: the formats of 13 parameters.
/// Only blocks have that many.
pub const BLOCK: &str =
    "\0\x01\0\x01\0\x01\0\x01\0\x01\0\x01\0\x01\0\x01\0\x01\0\x01\0\x01\0\x01\0\x01";

/// What does not arrive. The client hears nothing more on that connection.
#[derive(Clone, Copy, Debug)]
pub enum Withheld {
    /// The whole request.
    Request,
    /// The end of the request, so that the statement runs and keeps its locks.
    Sync,
    /// Only the reply.
    Reply,
}

/// A proxy on loopback.
pub struct Proxy {
    port: u16,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    armed: Option<(&'static str, Withheld)>,
    withheld: Vec<(TcpStream, Vec<u8>)>,
    is_cut: bool,
}

impl Postgres {
    /// Starts a proxy in front of this server.
    pub fn proxy(&self) -> Proxy {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let proxy = Proxy {
            port: listener.local_addr().unwrap().port(),
            state: Arc::default(),
        };
        let target = self.port();
        let state = Arc::downgrade(&proxy.state);
        std::thread::spawn(move || {
            while let (Ok((client, _)), Some(state)) = (listener.accept(), state.upgrade()) {
                std::thread::spawn(move || {
                    carry(client, TcpStream::connect(("127.0.0.1", target))?, &state)
                });
            }
        });
        proxy
    }
}

impl Proxy {
    /// Returns the URL of the database through the proxy.
    pub fn url(&self) -> String {
        url_at(&[self.port])
    }

    /// Disturbs the next statement that contains `text`.
    pub fn withhold(&self, part: Withheld, text: &'static str) {
        self.state.lock().unwrap().armed = Some((text, part));
    }

    /// Returns whether that statement has come.
    pub fn has_struck(&self) -> bool {
        self.state.lock().unwrap().armed.is_none()
    }

    /// Delivers the withheld requests late.
    pub fn release(&self) {
        for (mut server, bytes) in self.state.lock().unwrap().withheld.drain(..) {
            // The session may have been terminated.
            let _ = server
                .write_all(&bytes)
                .and_then(|()| server.shutdown(Shutdown::Write));
        }
    }

    /// Starts or stops discarding all requests.
    pub fn set_cut(&self, is_cut: bool) {
        self.state.lock().unwrap().is_cut = is_cut;
    }
}

fn read(stream: &mut TcpStream) -> Option<Vec<u8>> {
    let mut buffer = [0; 16 << 10];
    stream
        .read(&mut buffer)
        .ok()
        .filter(|length| *length > 0)
        .map(|length| buffer[..length].to_vec())
}

fn carry(mut client: TcpStream, mut server: TcpStream, state: &Mutex<State>) -> io::Result<()> {
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let muted = forward_replies(server.try_clone()?, client.try_clone()?);

    while let Some(mut request) = read(&mut client) {
        let mut state = state.lock().unwrap();
        if state.is_cut {
            return Ok(());
        }

        let contains = |text: &str| {
            request
                .windows(text.len())
                .any(|window| window == text.as_bytes())
        };
        let Some((_, part)) = state.armed.take_if(|(text, _)| contains(text)) else {
            drop(state);
            server.write_all(&request)?;
            continue;
        };

        while !request.ends_with(SYNC) {
            request.extend(read(&mut client).ok_or(io::ErrorKind::UnexpectedEof)?);
        }
        muted.store(true, SeqCst);

        let forwarded = match part {
            Withheld::Request => 0,
            Withheld::Sync => request.len() - SYNC.len(),
            Withheld::Reply => request.len(),
        };
        let rest = request.split_off(forwarded);
        server.write_all(&request)?;
        state.withheld.push((server, rest));
        return Ok(());
    }
    server.shutdown(Shutdown::Both)
}

/// Starts a thread that passes the server's replies to the client. Setting the returned flag makes it drop them.
fn forward_replies(mut server: TcpStream, mut client: TcpStream) -> Arc<AtomicBool> {
    let muted = Arc::new(AtomicBool::new(false));
    let is_muted = Arc::clone(&muted);

    std::thread::spawn(move || {
        while let Some(reply) = read(&mut server) {
            if !is_muted.load(SeqCst) && client.write_all(&reply).is_err() {
                break;
            }
        }
        client.shutdown(Shutdown::Both)
    });
    muted
}
