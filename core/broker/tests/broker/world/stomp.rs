//! A STOMP client on a pipe. Frames are written as `COMMAND name:value name:value|body`.

use super::{Feed, World};
use packhorse_broker::{Lost, Protocol, Security};
use packhorse_stomp::{Command, Decoder, Event, Frame, Version};

#[derive(Clone, Copy)]
pub(crate) struct Stomp {
    pub(crate) pipe: usize,
}

#[derive(Debug, Default)]
pub(crate) struct Received {
    pub(crate) frame: Frame,
    pub(crate) body: Vec<u8>,
}

impl Received {
    pub(crate) fn get(&self, header: &str) -> &str {
        self.frame.get(header).unwrap_or("absent")
    }

    /// Returns the body of a message, and otherwise the command with any receipt id.
    pub(crate) fn summary(&self) -> String {
        match (self.frame.command(), self.frame.get("receipt-id")) {
            (Command::Message, _) => String::from_utf8_lossy(&self.body).into(),
            (command, Some(id)) => format!("{} {id}", command.name()),
            (command, None) => command.name().into(),
        }
    }
}

impl World {
    pub(crate) fn stomp_socket(&mut self, loopback: bool, mut security: Security) -> Stomp {
        let shard = self.next_shard();
        let pipe = self.pipe(shard, loopback);
        let Some(Feed::Accepted(id, endpoint)) = self.feeds[shard].pop_back() else {
            unreachable!("just added")
        };
        security.protocol = Protocol::Stomp;
        self.feeds[shard].push_back(Feed::Established(id, endpoint, security));
        Stomp { pipe }
    }

    /// Connects with version 1.2, unless `headers` ask for another.
    pub(crate) fn stomp(&mut self, headers: &str) -> Stomp {
        let client = self.stomp_socket(true, Security::default());
        client.expect(
            self,
            &format!("CONNECT {headers} accept-version:1.2"),
            "CONNECTED",
        );
        client
    }
}

impl Stomp {
    /// Writes frames that are separated by semicolons.
    pub(crate) fn write(self, world: &mut World, frames: &str) {
        for frame in frames.split_terminator(';') {
            let (head, body) = frame.split_once('|').unwrap_or((frame, ""));
            let head = head.split_whitespace().collect::<Vec<_>>().join("\n");
            world.pipes[self.pipe]
                .to_broker
                .extend_from_slice(format!("{head}\n\n{body}\0").as_bytes());
        }
    }

    /// Writes frames, and returns all that has arrived when the world is at rest.
    pub(crate) fn exchange(self, world: &mut World, frames: &str) -> Vec<Received> {
        self.write(world, frames);
        world.run();
        let bytes = std::mem::take(&mut world.pipes[self.pipe].from_broker);
        let mut input = &bytes[..];
        let mut decoder = Decoder::default();
        let mut next = Received::default();
        let mut all = Vec::new();
        decoder.version = Version::V1_2;
        while let Some(event) = decoder.next(&mut input, &mut next.frame).unwrap() {
            match event {
                Event::Head => {}
                Event::Body(piece) => next.body.extend_from_slice(piece),
                Event::End => all.push(std::mem::take(&mut next)),
            }
        }
        all
    }

    /// As [`Stomp::exchange`], and compares the summaries.
    #[track_caller]
    pub(crate) fn expect(self, world: &mut World, frames: &str, expected: &str) -> Vec<Received> {
        let received = self.exchange(world, frames);
        assert_eq!(
            received
                .iter()
                .map(Received::summary)
                .collect::<Vec<_>>()
                .join(", "),
            expected,
            "{received:?}"
        );
        received
    }

    /// Checks that the frames end the connection with an error that contains `text`.
    #[track_caller]
    pub(crate) fn expect_error(self, world: &mut World, frames: &str, text: &str) {
        let last = self.exchange(world, frames).pop().unwrap_or_default();
        assert!(
            last.get("message").contains(text) && world.pipes[self.pipe].closed,
            "{text}: {:?}",
            last.frame
        );
    }

    /// Checks that the frames get an error that contains `text`, and that the connection still
    /// works.
    #[track_caller]
    pub(crate) fn expect_refusal(self, world: &mut World, frames: &str, text: &str) {
        let last = self.exchange(world, frames).pop().unwrap_or_default();
        assert!(
            last.get("message").contains(text),
            "{text}: {:?}",
            last.frame
        );
        self.expect(
            world,
            "BEGIN transaction:alive; ABORT transaction:alive receipt:alive",
            "RECEIPT alive",
        );
    }

    pub(crate) fn stop_reading(self, world: &mut World) {
        world.pipes[self.pipe].room = 0;
    }

    /// Writes frames and closes the socket in the same turn.
    pub(crate) fn hang_up(self, world: &mut World, frames: &str) {
        self.write(world, frames);
        let pipe = &mut world.pipes[self.pipe];
        world.feeds[pipe.shard]
            .push_back(Feed::Bytes(pipe.id, std::mem::take(&mut pipe.to_broker)));
        world.cut_pipe(self.pipe, Lost::Eof);
        world.run();
    }
}
