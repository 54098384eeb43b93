//! A client process of a run: one client of `packhorse-workload` on a real socket and the real clock.

use super::clock::now_ns;
use super::flow::{Progress, Slot, Stage};
use super::history;
use super::options::ClientOptions;
use super::orders::{self, Order, Orders};
use super::roles::{self, Kind};
use super::socket::Socket;
use packhorse_history::Event;
use packhorse_workload::books::Books;
use packhorse_workload::client::{self, Around, Person, Role};
use packhorse_workload::draw::Draw;
use packhorse_workload::message::Press;
use rustix::event::{Timespec, poll};
use std::fs::File;
use std::io::{self, Write};
use std::time::Duration;

/// Pause between two attempts to connect.
pub(super) const RETRY: Duration = Duration::from_millis(3);
/// Maximum time until a client notices a command from the coordinator.
const POLL_US: u64 = 20_000;
/// Longer than any pause or network fault of a run, also on a busy machine.
const IDLE_MS: u32 = 30_000;

/// Runs a client until the coordinator tells it to exit.
///
/// # Errors
/// The client cannot continue, or it has found a violation.
pub fn run_client(kind: Kind, options: &ClientOptions) -> Result<(), String> {
    let failed = |error: io::Error| format!("cannot write the history or the figures: {error}");
    let mut host = Host::new(kind, options).map_err(failed)?;
    let mut orders = Orders::default();
    let mut order = None;

    while order != Some(Order::End) || host.person.stage != client::Stage::Gone {
        host.step().map_err(failed)?;
        if let Some(next) = orders.next()? {
            order = Some(next);
            host.begin(next);
        }
        if matches!(order, Some(Order::Hold | Order::End)) && host.person.is_done() {
            host.person.dismiss();
        }
        if order == Some(Order::Hold) && host.person.stage == client::Stage::Gone {
            host.stage = Stage::Held;
        }
    }

    host.books.put(host.person.book, &Event::End);
    host.save().map_err(failed)?;
    let findings = [host.wrong, host.books.contents.wrong].concat();
    if findings.is_empty() {
        Ok(())
    } else {
        Err(findings.join("; "))
    }
}

fn now_us() -> u64 {
    now_ns() / 1000
}

/// Provides a client with its socket, its clock and its files.
struct Host<'a> {
    options: &'a ClientOptions,
    person: Person,
    books: Books,
    press: Press,
    wrong: Vec<String>,
    history: File,
    slot: Slot,
    stage: Stage,
    socket: Socket,
    connections: usize,
    draw: Draw,
    /// When the socket is next closed without warning. `None` once the coordinator has sent a command.
    cut_at_us: Option<u64>,
}

impl<'a> Host<'a> {
    fn new(kind: Kind, options: &'a ClientOptions) -> io::Result<Host<'a>> {
        let mut books = Books::numbered_from(options.first_number());
        let header = history::header(&format!("{}-{}", kind.name(), options.number), options.run);
        let book = books.open_with(&header);
        let mut draw = Draw::new(options.seed, 0);
        let wall_offset_ms = (header.wall_ns as i64 - header.mono_ns as i64).div_euclid(1_000_000);
        Ok(Host {
            options,
            person: person(options, book, roles::draw(kind, options, &mut draw)),
            books,
            press: roles::press(options.run, wall_offset_ms),
            wrong: Vec::new(),
            history: File::create(&options.history)?,
            slot: Slot::open(&options.flow, options.number)?,
            stage: Stage::Working,
            socket: Socket::default(),
            connections: 0,
            cut_at_us: Some(now_us() + draw.range(200_000, 8_000_000)),
            draw,
        })
    }

    fn begin(&mut self, order: Order) {
        self.cut_at_us = None;
        if order == Order::Finish {
            self.person = person(
                self.options,
                self.person.book,
                roles::final_consumer(self.options, &mut self.draw),
            );
            self.stage = Stage::Finishing;
        } else {
            self.person.role.wind_down();
        }
    }

    /// Calls `work` on the client's socket.
    fn with<T>(&mut self, work: impl FnOnce(&mut Socket, &mut Person, &mut Around<'_>) -> T) -> T {
        let Host {
            socket,
            person,
            books,
            press,
            wrong,
            ..
        } = self;

        let book = person.book;
        work(
            socket,
            person,
            &mut Around {
                now_us: now_us(),
                books,
                book,
                press,
                wrong,
            },
        )
    }

    /// Waits for input or a timer, and lets the client read, act and write.
    fn step(&mut self) -> io::Result<()> {
        self.wait();
        self.connect();
        let result = self.with(Socket::read_and_act);

        // An action must be in the history file before its bytes reach the socket.
        self.save()?;
        if !self.socket.write(&mut self.person) || result.is_err() || self.is_cut_due() {
            self.with(Socket::close);
        }

        let (done, open) = match &self.person.role {
            Role::Manage(manager) => (0, manager.in_doubt() as u64),
            Role::Consume(_) => (self.books.acknowledged, self.person.in_flight()),
            _ => (self.books.confirmed, self.person.in_flight()),
        };
        self.slot.publish(Progress {
            done,
            open,
            stage: self.stage,
        })
    }

    fn wait(&self) {
        let now_us = now_us();
        let wait_us = self
            .person
            .next_at(now_us)
            .map_or(POLL_US, |at| at.saturating_sub(now_us).min(POLL_US));
        let Some(socket) = self.socket.interest(&self.person, now_us) else {
            return orders::wait(Duration::from_micros(wait_us));
        };

        // An interrupted wait only makes the next step earlier.
        let _ = poll(
            &mut [socket],
            Some(&Timespec {
                tv_sec: 0,
                tv_nsec: wait_us as i64 * 1000,
            }),
        );
    }

    fn connect(&mut self) {
        if self.person.stage == client::Stage::Gone
            || self.person.connects_at.is_none_or(|at| at > now_us())
        {
            return;
        }
        self.person.connects_at = Some(now_us() + RETRY.as_micros() as u64);
        if self.socket.connect(self.options.to) {
            self.connections += 1;
            self.person.connect(now_us(), self.connections);
        }
    }

    /// Returns whether to drop the connection now. A client with nothing in flight is spared, or it might never make
    /// progress on a slow machine.
    fn is_cut_due(&mut self) -> bool {
        let is_due = self.cut_at_us.is_some_and(|at| at <= now_us()) && self.person.in_flight() > 0;
        if is_due {
            self.cut_at_us = Some(now_us() + self.draw.range(1_000_000, 10_000_000));
        }
        is_due
    }

    fn save(&mut self) -> io::Result<()> {
        self.history
            .write_all(&self.books.take_bytes(self.person.book))
    }
}

fn person(options: &ClientOptions, book: usize, role: Role) -> Person {
    // The final consumer of a process must not reuse the name of its first client.
    let number = 2 * options.number as usize
        + usize::from(matches!(&role, Role::Consume(consumer) if consumer.calm));
    let mut person = Person::new(options.seed, number, book, 0, role, 0);
    person.protocol = options.protocol;
    person.idle_ms = IDLE_MS;
    person
}
