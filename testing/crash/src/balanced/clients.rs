//! Runs all clients on one thread, so that they share their oracles, and picks a node for each connection.

use crate::harness::{Socket, now_ns};
use packhorse_history::Event;
use packhorse_workload::Protocol;
use packhorse_workload::books::Books;
use packhorse_workload::client::{Around, Person, Role, Stage};
use packhorse_workload::draw::Draw;
use packhorse_workload::message::Press;
use rustix::event::{Timespec, poll};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::mpsc::{Sender, TryRecvError, channel};

/// Maximum time until the thread notices a call.
const POLL_US: u64 = 5_000;
/// Longer than any pause of a run, also on a busy machine.
const IDLE_MS: u32 = 30_000;

pub(super) fn now_us() -> u64 {
    now_ns() / 1000
}

/// The addresses of a node.
#[derive(Clone, Copy)]
pub(super) struct Listeners {
    pub(super) amqp: SocketAddr,
    pub(super) openwire: SocketAddr,
    pub(super) stomp: SocketAddr,
}

struct Client {
    person: Person,
    socket: Socket,
    roams: bool,
}

/// The state of the clients' thread.
pub(super) struct Clients {
    pub(super) books: Books,
    pub(super) draw: Draw,
    /// The nodes that take new connections, by index.
    pub(super) nodes: BTreeMap<usize, Listeners>,
    /// Answers that no client expects.
    pub(super) wrong: Vec<String>,
    pub(super) connections: usize,
    pub(super) prefers_amqp091: bool,
    all: Vec<Client>,
    press: Press,
}

type Call = Box<dyn FnOnce(&mut Clients) + Send>;

/// A handle to the clients' thread, which ends when the handle is dropped.
pub(super) struct ClientThread(Sender<Call>);

impl ClientThread {
    pub(super) fn start(seed: u64) -> ClientThread {
        let (sender, calls) = channel::<Call>();
        std::thread::spawn(move || {
            let (books, nodes, wrong, connections, all, press) = Default::default();
            let mut clients = Clients {
                books,
                draw: Draw::new(seed, 1),
                nodes,
                wrong,
                connections,
                prefers_amqp091: false,
                all,
                press,
            };

            clients.books.open("harness".into());
            clients.books.cluster.exists = true;
            loop {
                match calls.try_recv() {
                    Ok(call) => call(&mut clients),
                    Err(TryRecvError::Empty) => clients.turn(),
                    Err(TryRecvError::Disconnected) => return,
                }
            }
        });
        ClientThread(sender)
    }

    /// Runs `call` on the thread, and returns its result.
    pub(super) fn with<T: Send + 'static>(
        &self,
        call: impl FnOnce(&mut Clients) -> T + Send + 'static,
    ) -> T {
        let (sender, result) = channel();
        let _ = self
            .0
            .send(Box::new(move |clients| drop(sender.send(call(clients)))));
        result.recv().expect("the clients' thread runs")
    }
}

impl Clients {
    /// Adds a client that always uses `node`, or else picks one for each connection.
    pub(super) fn add(&mut self, role: Role, node: Option<usize>) {
        let number = self.all.len();
        let mut protocol = role.protocols()[self.draw.below(role.protocols().len())];
        if let Role::Subscribe(subscriber) = &role {
            protocol =
                [Protocol::Amqp, Protocol::OpenWire { failover: false }][subscriber.index % 2];
        }
        if self.prefers_amqp091 && role.speaks_amqp091() {
            protocol = Protocol::Amqp091;
        }

        let book = self.books.open(format!("client-{number}"));
        let mut person = Person::new(self.draw.number(), number, book, node.unwrap_or(0), role, 0);
        person.protocol = protocol;
        person.idle_ms = IDLE_MS;
        self.all.push(Client {
            person,
            socket: Socket::default(),
            roams: node.is_none(),
        });
    }

    pub(super) fn people(&mut self) -> impl Iterator<Item = &mut Person> {
        self.all.iter_mut().map(|client| &mut client.person)
    }

    /// Records an event in the harness's own history.
    pub(super) fn record(&mut self, event: &Event<'_>) {
        self.books.set_now(now_us());
        self.books.put(0, event);
    }

    /// Closes the sockets of the selected clients.
    pub(super) fn disconnect(&mut self, selects: impl Fn(&Person) -> bool) {
        for index in 0..self.all.len() {
            if selects(&self.all[index].person) {
                self.close(index);
            }
        }
    }

    fn turn(&mut self) {
        self.wait_for_work();

        for index in 0..self.all.len() {
            self.connect(index);

            let Client { person, socket, .. } = &mut self.all[index];
            let mut around = Around {
                now_us: 0,
                books: &mut self.books,
                book: person.book,
                press: &mut self.press,
                wrong: &mut self.wrong,
            };
            let result = socket.read_and_act(person, &mut around);
            if !socket.write(person) || result.is_err() {
                self.close(index);
            }
        }
    }

    /// Blocks until a socket is ready or a client's next action is due.
    fn wait_for_work(&self) {
        let now = now_us();
        let next = self
            .all
            .iter()
            .filter_map(|client| client.person.next_at(now))
            .min();
        let wait_us = next.map_or(POLL_US, |at| at.saturating_sub(now).min(POLL_US));
        let timeout = Timespec {
            tv_sec: 0,
            tv_nsec: wait_us as i64 * 1000,
        };

        let mut sockets: Vec<_> = self
            .all
            .iter()
            .filter_map(|client| client.socket.interest(&client.person, now))
            .collect();
        // An interrupted wait only makes the next step earlier.
        let _ = poll(&mut sockets, Some(&timeout));
    }

    fn connect(&mut self, index: usize) {
        let Client {
            person,
            socket,
            roams,
        } = &mut self.all[index];
        if person.stage == Stage::Gone || person.connects_at.is_none_or(|at| at > now_us()) {
            return;
        }

        person.connects_at = Some(now_us() + POLL_US);
        if *roams
            && let Some(node) = self
                .nodes
                .keys()
                .nth(self.draw.below(self.nodes.len().max(1)))
        {
            person.host = *node;
        }

        let Some(node) = self.nodes.get(&person.host) else {
            return;
        };

        let address = match person.protocol {
            Protocol::Amqp | Protocol::Amqp091 => node.amqp,
            Protocol::OpenWire { .. } | Protocol::Core => node.openwire,
            Protocol::Stomp => node.stomp,
        };
        if socket.connect(address) {
            self.connections += 1;
            person.connect(now_us(), self.connections);
        }
    }

    fn close(&mut self, index: usize) {
        let Clients {
            all,
            books,
            press,
            wrong,
            ..
        } = self;

        let Client { person, socket, .. } = &mut all[index];
        socket.close(
            person,
            &mut Around {
                now_us: 0,
                books,
                book: person.book,
                press,
                wrong,
            },
        );
    }
}
