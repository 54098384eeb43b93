//! What a test does as an operator: commands, reports and settings.

use super::{Driver, Feed, World, number, with_small_window};
use packhorse_broker::{Command, QueuePatch, QueueReport, Reply};

impl World {
    /// Gives a command to a shard; the answer comes later.
    pub(crate) fn command(&mut self, shard: usize, command: Command) -> u64 {
        self.next_command += 1;
        let id = self.next_command;
        self.feeds[shard].push_back(Feed::Admin(id, command));
        id
    }

    /// Gives a command to shard 0 ahead of its waiting mail, and returns in the turn of the reply.
    pub(crate) fn ask_ahead_of_mail(&mut self, command: Command) -> Reply {
        let id = self.command(0, command);
        self.feeds[0].rotate_right(1);
        let reply = (0..1_000).find_map(|_| {
            self.turn();
            self.reply(id)
        });
        reply.expect("a command is answered")
    }

    pub(crate) fn reply(&mut self, id: u64) -> Option<Reply> {
        self.replies.remove(&id)
    }

    /// Gives a command to every shard in turn of calls, and waits for the answer.
    pub(crate) fn ask(&mut self, command: Command) -> Reply {
        let shard = self.next_command as usize % usize::from(self.kind.shards);
        self.ask_at(shard, command)
    }

    pub(crate) fn ask_at(&mut self, shard: usize, command: Command) -> Reply {
        let id = self.command(shard, command);
        self.run();
        self.reply(id).expect("a command is answered")
    }

    pub(crate) fn put(&mut self, name: &str, patch: QueuePatch) -> Reply {
        self.ask(Command::QueuePut {
            name: name.into(),
            patch,
        })
    }

    /// A queue with these settings, so that it exists before anything else happens.
    pub(crate) fn declare(&mut self, name: &str) {
        let reply = self.put(name, QueuePatch::default());
        assert!(
            matches!(reply, Reply::Created { new: true, .. }),
            "{reply:?}"
        );
    }

    /// The report on a queue that exists.
    pub(crate) fn queue(&mut self, name: &str) -> QueueReport {
        match self.ask(Command::QueueGet { name: name.into() }) {
            Reply::Queue(report) => *report,
            other => panic!("queue {name}: {other:?}"),
        }
    }

    /// Messages with these numbers, confirmed.
    pub(crate) fn fill(&mut self, queue: &str, numbers: impl IntoIterator<Item = u64>) {
        let c = self.client("filler");
        let s = self[c].sender(queue);
        self.run();
        let sent = numbers
            .into_iter()
            .map(|n| self[c].send(s, number(n)))
            .count();
        self.run();
        assert_eq!(self[c].confirmed(s).len(), sent);
        self[c].close();
        self.run();
    }

    /// What a consumer that comes for this gets from a queue: numbers and earlier deliveries.
    pub(crate) fn take(&mut self, queue: &str) -> Vec<(u64, u32)> {
        let c = self.client("taker");
        let r = self[c].receiver(queue, 100_000);
        self.run();
        let got = self[c].links[r]
            .got
            .iter()
            .map(|got| (got.number(), got.deliveries()))
            .collect();
        self[c].accept_all(r);
        self.run();
        self[c].close();
        self.run();
        got
    }

    /// The code with which a command is refused.
    pub(crate) fn refused(&mut self, command: Command) -> &'static str {
        match self.ask(command) {
            Reply::Refused(refusal) => refusal.code,
            other => panic!("it is refused: {other:?}"),
        }
    }

    pub(crate) fn exists(&mut self, name: &str) -> bool {
        matches!(
            self.ask(Command::QueueGet { name: name.into() }),
            Reply::Queue(_)
        )
    }

    /// `ready`, `acquired`, `enqueued_total`, `acknowledged_total` of a queue that exists.
    pub(crate) fn counts(&mut self, name: &str) -> (u64, u64, u64, u64) {
        let counters = self.queue(name).counters;
        (
            counters.ready,
            counters.acquired,
            counters.enqueued_total,
            counters.acknowledged_total,
        )
    }

    pub(crate) fn stop(&mut self) {
        for feeds in &mut self.feeds {
            feeds.push_back(Feed::Stop);
        }
    }

    /// Applies options until the next restart.
    pub(crate) fn set_options(&mut self, options: &packhorse_broker::Options) {
        let options = with_small_window(options.clone());
        self.driver = match std::mem::replace(&mut self.driver, Driver::Shards(Vec::new())) {
            Driver::Node(node) => Driver::Node(node.with_options(options.clone())),
            Driver::Shards(shards) => Driver::Shards(
                shards
                    .into_iter()
                    .map(|shard| shard.with_options(options.clone()))
                    .collect(),
            ),
        };
    }

    /// Widens the window of a paged world until the next restart.
    pub(crate) fn keep_resident(&mut self, entries: u64) {
        let options = packhorse_broker::Options {
            window: Some(packhorse_broker::Window::new(entries, 16)),
            ..packhorse_broker::Options::default()
        };
        self.set_options(&options);
    }

    /// The codes of all shards' alarms.
    pub(crate) fn alarms(&mut self) -> Vec<&'static str> {
        let mut codes = Vec::new();
        for shard in 0..usize::from(self.kind.shards) {
            match self.ask_at(shard, Command::Status) {
                Reply::Shard(report) => codes.extend(report.alarms.iter().map(|alarm| alarm.code)),
                other => panic!("a report was asked for: {other:?}"),
            }
        }
        codes
    }

    pub(crate) fn logged(&self, words: &str) -> bool {
        self.logs.iter().any(|(_, text)| text.contains(words))
    }
}
