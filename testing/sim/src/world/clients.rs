//! Runs the simulated clients: connects them, passes bytes between them and their streams, and ends their connections.

use super::cluster::{self, Director};
use super::{Due, World};
use crate::client::{Around, Role, Stage};
use crate::draw::Draw;
use crate::net::Way;

impl World {
    /// Schedules a client's next step for the time that the client asks for.
    pub(super) fn schedule_client(&mut self, client: usize) {
        let person = &mut self.people[client];
        let Some(at) = person.next_at(self.now_us) else {
            return;
        };
        let at = at.max(self.now_us + 1);
        if person.alarm_at.is_none_or(|known| known > at) {
            person.alarm_at = Some(at);
            self.at(at, Due::Client(client));
        }
    }

    pub(super) fn wake_client(&mut self, client: usize) {
        let at = self.now_us + 1;
        if self.people[client].alarm_at.is_none_or(|known| known > at) {
            self.people[client].alarm_at = Some(at);
            self.at(at, Due::Client(client));
        }
    }

    /// Runs one step of a client: it reads, acts and writes.
    pub(super) fn step(&mut self, client: usize) {
        if self.people[client].stage == Stage::Gone {
            return;
        }
        if !self.people[client].is_connected() {
            self.connect(client);
        }

        let World {
            now_us,
            net,
            people,
            books,
            press,
            wrong,
            ..
        } = self;

        let person = &mut people[client];
        let mut around = Around {
            now_us: *now_us,
            books,
            book: person.book,
            press,
            wrong,
        };

        // Why the connection ends, if it does.
        let mut end_reason = None;
        let mut wake_broker = false;
        if let Some(stream) = person.stream
            && person.asleep_until <= *now_us
        {
            let bytes = net.inbox(stream, Way::ToClient);
            if !bytes.is_empty() {
                if let Err(why) = person.receive(bytes, &mut around) {
                    end_reason = Some(why);
                }
                wake_broker = net.read(stream, Way::ToClient);
            }
            if end_reason.is_none() && net.is_ended(stream, Way::ToClient) {
                end_reason = Some("the stream has ended".into());
            }
        }

        if end_reason.is_none()
            && let Err(why) = person.act(&mut around)
        {
            end_reason = Some(why);
        }

        if let Some(stream) = person.stream {
            let mut bytes = net.buffer();
            person.take_output(&mut bytes, net.free_bytes(stream, Way::ToBroker));
            if person.has_output() {
                net.wait(stream, Way::ToBroker);
            }
            let at = net.send(*now_us, stream, Way::ToBroker, bytes);
            if end_reason.is_none() && person.wants_close() {
                end_reason = Some("closed".into());
            }
            self.arm_net(at, stream, Way::ToBroker);

            cluster::note_trace(self, client);
            if wake_broker {
                self.resume_writing(stream);
            }
            if let Some(why) = end_reason {
                self.note(|_| format!("client {client} ends its connection: {why}"));
                self.hang_up(client, stream);
            }
        }
        self.schedule_client(client);
    }

    /// Closes the client's end of a stream, on its own initiative or after the broker closed it.
    pub(super) fn hang_up(&mut self, client: usize, stream: usize) {
        let at = self.net.end(self.now_us, stream, Way::ToBroker);
        self.arm_net(at, stream, Way::ToBroker);
        self.leave(client, stream);
    }

    /// Records that the client has dropped a stream, and notifies the client's state machine.
    pub(super) fn leave(&mut self, client: usize, stream: usize) {
        self.net.get_mut(stream).left = true;
        self.net.read(stream, Way::ToClient);

        let World {
            now_us,
            people,
            books,
            press,
            wrong,
            ..
        } = self;

        let person = &mut people[client];
        let mut around = Around {
            now_us: *now_us,
            books,
            book: person.book,
            press,
            wrong,
        };

        person.lost(&mut around);
        self.end_stream_faults(stream);
    }

    fn connect(&mut self, client: usize) {
        let person = &mut self.people[client];
        let due = person.connects_at.is_some_and(|at| at <= self.now_us);
        if !due {
            return;
        }

        // The final consumers inspect particular nodes.
        let is_final_consumer = matches!(person.role, Role::Consume(_)) && !person.roams();
        let is_balanced = self.director.is_some() && !is_final_consumer;
        if is_balanced || person.roams() {
            person.host = self.draw.below(self.hosts.len());
        }

        let host = person.host;
        let is_held_back = matches!(person.role, Role::Consume(_))
            && self.hosts[host]
                .sole_consumer
                .is_some_and(|sole| sole != client);
        let is_refused = is_held_back || (is_balanced && !Director::admits(self, host, client));
        let process = self.hosts[host].process.as_ref();
        let is_listening = process.is_some_and(|process| process.stopping.is_none());

        let person = &mut self.people[client];
        if is_refused || !is_listening {
            // The connection is refused, so the client retries later.
            person.connects_at = Some(self.now_us + self.draw.range(5_000, 60_000));
            return;
        }

        let shard = (self.net.count() % usize::from(self.hosts[host].setup.shards)) as u16;
        let stream = self.net.open(client, host, shard, self.hosts[host].starts);
        person.connect(self.now_us, stream);
        for name in std::mem::take(&mut person.missing_queues) {
            self.create_queue(host, name, &mut Draw::new(self.seed, stream as u64));
        }

        if let Some(process) = &mut self.hosts[host].process {
            process.ready.push(stream);
        }
        self.want_turn(host, 30);
    }
}
