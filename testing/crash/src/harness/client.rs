//! A client process of a run: one client of `packhorse-workload` on a real socket and the real clock.

use super::clock::now_ns;
use super::flow::{Progress, Slot, Stage};
use super::history;
use super::options::ClientOptions;
use super::orders::{self, Order, Orders};
use super::roles::{self, Kind};
use packhorse_history::Event;
use packhorse_workload::books::Books;
use packhorse_workload::client::{self, Around, Person, Role};
use packhorse_workload::draw::Draw;
use packhorse_workload::message::Press;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use std::fs::File;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

/// Pause between two attempts to connect.
pub(super) const RETRY: Duration = Duration::from_millis(3);
/// Maximum time until a client notices a command from the coordinator.
const POLL_US: u64 = 20_000;
/// Longer than any pause or network fault of a run, also on a busy machine.
const IDLE_MS: u32 = 30_000;
const BUFFER_BYTES: usize = 256 << 10;

/// Runs a client until the coordinator tells it to exit.
///
/// # Errors
/// The client cannot continue, or it has found a violation.
pub fn run_client(kind: Kind, options: &ClientOptions) -> Result<(), String> {
    let failed = |error: io::Error| format!("cannot write the history or the figures: {error}");
    let mut host = Host::new(kind, options).map_err(failed)?;
    let (mut orders, mut order) = (Orders::default(), None);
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
    if findings.is_empty() { Ok(()) } else { Err(findings.join("; ")) }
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
    socket: Option<TcpStream>,
    connections: usize,
    input: Vec<u8>,
    output: Vec<u8>,
    draw: Draw,
    /// When the socket is next closed without warning. `None` once the coordinator has sent a command.
    cut_at_us: Option<u64>,
}

impl<'a> Host<'a> {
    fn new(kind: Kind, options: &'a ClientOptions) -> io::Result<Host<'a>> {
        let mut books = Books::numbered_from(options.first_number());
        let header = history::header(&format!("{}-{}", kind.name(), options.number), options.run);
        let (book, mut draw) = (books.open_with(&header), Draw::new(options.seed, 0));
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
            socket: None,
            connections: 0,
            input: vec![0; BUFFER_BYTES],
            output: Vec::new(),
            cut_at_us: Some(now_us() + draw.range(200_000, 8_000_000)),
            draw,
        })
    }

    fn begin(&mut self, order: Order) {
        self.cut_at_us = None;
        if order == Order::Finish {
            self.person = person(self.options, self.person.book, roles::final_consumer(self.options, &mut self.draw));
            self.stage = Stage::Finishing;
        } else {
            self.person.role.wind_down();
        }
    }

    /// Calls `work` on the client, with the history's clock set to `now_us`.
    fn with<T>(&mut self, now_us: u64, work: impl FnOnce(&mut Person, &mut Around<'_>) -> T) -> T {
        let Host { person, books, press, wrong, .. } = self;
        books.set_now(now_us);
        let book = person.book;
        work(person, &mut Around { now_us, books, book, press, wrong })
    }

    /// Waits for input or a timer, and lets the client read, act and write.
    fn step(&mut self) -> io::Result<()> {
        self.wait();
        self.connect();
        let result = self.read().and_then(|now_us| self.with(now_us, Person::act));
        // An action must be in the history file before its bytes reach the socket.
        self.save()?;
        let is_over = self.write().is_err() || result.is_err() || self.output.is_empty() && self.person.wants_close();
        if is_over || self.is_cut_due() {
            self.socket = None;
            self.output.clear();
            self.with(now_us(), Person::lost);
        }
        let (done, open) = match &self.person.role {
            Role::Manage(manager) => (0, manager.in_doubt() as u64),
            Role::Consume(_) => (self.books.acknowledged, self.person.in_flight()),
            _ => (self.books.confirmed, self.person.in_flight()),
        };
        self.slot.publish(Progress { done, open, stage: self.stage })
    }

    fn wait(&self) {
        let now_us = now_us();
        let wait_us = self.person.next_at(now_us).map_or(POLL_US, |at| at.saturating_sub(now_us).min(POLL_US));
        let Some(socket) = &self.socket else { return orders::wait(Duration::from_micros(wait_us)) };
        let mut events = PollFlags::empty();
        events.set(PollFlags::IN, self.person.asleep_until <= now_us);
        events.set(PollFlags::OUT, !self.output.is_empty() || self.person.has_output());
        // An interrupted wait only makes the next step earlier.
        let _ = poll(&mut [PollFd::new(socket, events)], Some(&Timespec { tv_sec: 0, tv_nsec: wait_us as i64 * 1000 }));
    }

    fn connect(&mut self) {
        if self.person.stage == client::Stage::Gone || self.person.connects_at.is_none_or(|at| at > now_us()) {
            return;
        }
        let configure = |socket: TcpStream| socket.set_nodelay(true).and(socket.set_nonblocking(true)).map(|()| socket);
        self.socket = TcpStream::connect(self.options.to).and_then(configure).ok();
        self.person.connects_at = Some(now_us() + RETRY.as_micros() as u64);
        if self.socket.is_some() {
            self.connections += 1;
            self.person.connect(now_us(), self.connections);
        }
    }

    /// Passes all available input to the client. Returns a time at which no input was left, which is what a tick in the
    /// history means.
    fn read(&mut self) -> Result<u64, String> {
        loop {
            let before_us = now_us();
            let Some(socket) = self.socket.as_mut().filter(|_| self.person.asleep_until <= before_us) else {
                return Ok(before_us);
            };
            match socket.read(&mut self.input) {
                Ok(0) => return Err("the broker has closed the socket".into()),
                Ok(length) => {
                    let input = std::mem::take(&mut self.input);
                    let result = self.with(now_us(), |person, around| person.receive(&input[..length], around));
                    self.input = input;
                    result?;
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(before_us),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error.to_string()),
            }
        }
    }

    fn write(&mut self) -> io::Result<()> {
        let Some(socket) = &mut self.socket else { return Ok(()) };
        if self.output.is_empty() {
            self.person.take_output(&mut self.output, BUFFER_BYTES);
        }
        if !self.output.is_empty() {
            match socket.write(&self.output) {
                Ok(length) => drop(self.output.drain(..length)),
                Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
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
        self.history.write_all(&self.books.take_bytes(self.person.book))
    }
}

fn person(options: &ClientOptions, book: usize, role: Role) -> Person {
    // The final consumer of a process must not reuse the name of its first client.
    let number = 2 * options.number as usize + usize::from(matches!(&role, Role::Consume(consumer) if consumer.calm));
    let mut person = Person::new(options.seed, number, book, 0, role, 0);
    (person.protocol, person.idle_ms) = (options.protocol, IDLE_MS);
    person
}
