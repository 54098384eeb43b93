//! Blocks whose request or reply is lost or late.

use crate::node::Node;
use crate::sample::{A, batch, create};
use crate::tables::fill;
use packhorse_postgres::{Postgres, url_at};
use packhorse_sql::Database;
use packhorse_store::{Event, Op, Store};
use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

/// The message that ends a request.
const SYNC: &[u8] = b"S\0\0\0\x04";

/// A block that the proxy has withheld from the server.
struct Intercepted {
    request: Vec<u8>,
    client: TcpStream,
    server: TcpStream,
}

impl Intercepted {
    fn cut_client(&self) {
        // On a slow machine the client may have given up already.
        let _ = self.client.shutdown(Shutdown::Both);
    }

    /// Returns when the server has executed the request. The client does not get the reply.
    fn deliver(&mut self, postgres: &Postgres) {
        self.server.write_all(&self.request).unwrap();
        let port = self.server.local_addr().unwrap().port();
        self.server.write_all(b"X\0\0\0\x04").unwrap();
        postgres.until(&format!(
            "SELECT count(*) = 0 FROM pg_stat_activity WHERE client_port = {port}"
        ));
    }
}

type Trap = Arc<Mutex<Option<Sender<Intercepted>>>>;

fn relay(mut client: TcpStream, port: u16, trap: &Trap) -> io::Result<()> {
    let mut server = TcpStream::connect(("127.0.0.1", port))?;
    let replies_to = Arc::new(Mutex::new(Some(client.try_clone()?)));
    let mut replies = server.try_clone()?;
    let target = Arc::clone(&replies_to);

    let mut buffer = [0; 16 << 10];
    thread::spawn(move || {
        while let Ok(count @ 1..) = replies.read(&mut buffer) {
            target
                .lock()
                .unwrap()
                .as_mut()
                .map(|client| client.write_all(&buffer[..count]));
        }
    });

    while let count @ 1.. = client.read(&mut buffer)? {
        let mut request = buffer[..count].to_vec();
        let is_block = String::from_utf8_lossy(&request).contains(packhorse_postgres::BLOCK);

        if let Some(test) = trap.lock().unwrap().take_if(|_| is_block) {
            while !request.ends_with(SYNC) {
                client.read_exact(&mut buffer[..1])?;
                request.push(buffer[0]);
            }
            *replies_to.lock().unwrap() = None;
            test.send(Intercepted {
                request,
                client,
                server,
            })
            .unwrap();
            return Ok(());
        }

        server.write_all(&request)?;
    }

    server.shutdown(Shutdown::Both)
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_block_is_applied_once_when_its_request_or_reply_is_lost_or_late_on_postgres() {
    disturb_blocks(2);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_block_of_one_message_is_applied_once_when_its_request_or_reply_is_lost_or_late() {
    disturb_blocks(1);
}

/// Sends a block of so many messages under each fault.
fn disturb_blocks(messages: u64) {
    let server = Postgres::start().expect("needs PostgreSQL");
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let trap = Trap::default();
    let database = Database::parse(&url_at(&[listener.local_addr().unwrap().port()])).unwrap();
    let port = server.port();
    let traps = std::iter::repeat(Arc::clone(&trap));
    thread::spawn(move || {
        for (client, trap) in listener.incoming().zip(traps) {
            thread::spawn(move || relay(client?, port, &trap));
        }
    });
    let mut node = Node::open(&database, "a", 1);
    node.commit(batch([create(A)]));

    for (sequence, fault) in (0..).step_by(messages as usize).zip([
        "request lost",
        "reply lost",
        "request late",
        "request lost silently",
    ]) {
        let (sender, intercepted) = channel();
        *trap.lock().unwrap() = Some(sender);
        let up_to = node.shards[0].submit(fill(&[A], sequence..sequence + messages));
        let mut block = intercepted.recv_timeout(Duration::from_secs(120)).unwrap();
        if fault == "reply lost" {
            block.deliver(&server);
        }
        if fault != "request lost silently" {
            block.cut_client();
        }
        assert_eq!(node.events(), [Event::Durable { up_to }], "{fault}");
        assert_eq!(
            server.query("SELECT min(sequence), count(*) FROM packhorse.ref"),
            [format!("{sequence}|{messages}")],
            "{fault}"
        );
        node.commit(batch([Op::Acknowledge {
            queue: A,
            first: sequence,
            last: sequence + messages - 1,
        }]));
        if fault == "request late" {
            block.deliver(&server);
        }
        assert_eq!(
            server.query("SELECT count(*) FROM packhorse.ref"),
            ["0"],
            "{fault}"
        );
    }
}
