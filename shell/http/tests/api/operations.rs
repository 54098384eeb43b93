//! A long operation against a real shard that answers each command only when the test lets it.

use super::*;
use packhorse_broker::{Config, Effect, Input, Shard};
use packhorse_model::{Now, Seed};
use packhorse_store::{Memory, MemoryStore};
use std::sync::mpsc::{Receiver, channel};

struct SteppedShard {
    shard: Shard<MemoryStore>,
    gateway: Arc<Gateway>,
    commands: Receiver<(u64, Command)>,
}

impl SteppedShard {
    fn start() -> (Broker, SteppedShard) {
        let (sender, commands) = channel();
        let gateway = Arc::new(Gateway::new(
            1,
            Duration::from_secs(120),
            move |_, id, command| sender.send((id, command)).unwrap(),
        ));

        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let node = Arc::new(Node::new("test".into(), Value::Null));
        node.enter(Phase::Ready);

        let address = listener.local_addr().unwrap();
        let server = Server::start(
            listener,
            None,
            Arc::clone(&gateway),
            Arc::clone(&node),
            HttpLimits::default(),
        )
        .unwrap();

        let memory = Memory::new(1, true);
        let mut shard = Shard::new(
            Config {
                shards: 1,
                ..Config::default()
            }
            .into(),
            ShardId(0),
            Seed::fixed(1),
            memory.handle(ShardId(0)),
        );

        while !shard.recover_step(Now::default(), None).done {}

        (
            Broker {
                server,
                node,
                address,
            },
            SteppedShard {
                shard,
                gateway,
                commands,
            },
        )
    }

    fn next(&self) -> (u64, Command) {
        self.commands
            .recv_timeout(Duration::from_secs(120))
            .unwrap()
    }

    fn answer(&mut self, (id, command): (u64, Command)) {
        let mut effects = Vec::new();
        self.shard
            .handle(Input::Admin { id, command }, Now::default(), &mut effects);

        for _ in 0..100 {
            self.shard.end_turn(Now::default(), &mut effects);
        }

        for effect in effects {
            if let Effect::AdminReply { id, reply } = effect {
                self.gateway.reply(id, *reply);
            }
        }
    }

    /// Sends a request and answers this many commands.
    fn serve(
        &mut self,
        commands: usize,
        request: impl FnOnce() -> (u16, Value) + Send,
    ) -> (u16, Value) {
        std::thread::scope(|scope| {
            let response = scope.spawn(request);
            for _ in 0..commands {
                self.answer(self.next());
            }
            response.join().unwrap()
        })
    }
}

#[test]
fn a_move_shows_progress_lets_other_commands_through_and_can_be_canceled() {
    let (broker, mut shard) = SteppedShard::start();
    shard.serve(3, || {
        broker.ask(
            "POST",
            "/api/v1/queues/q/messages/import",
            &"{\"body\": 1}\n".repeat(3000),
        )
    });

    // Two commands check the request, and two move each slice.
    let (status, _) = shard.serve(2, || {
        broker.ask(
            "POST",
            "/api/v1/queues/q/messages/move?wait=0",
            r#"{"to": "to"}"#,
        )
    });

    assert_eq!(status, 202);
    for _ in 0..2 {
        shard.answer(shard.next());
    }

    let second_slice = shard.next();
    let progress = |(_, operation): (u16, Value)| {
        json!([
            operation["state"],
            operation["messages"],
            operation["total"]
        ])
    };
    assert_eq!(
        progress(broker.ask("GET", "/api/v1/operations/2", "")),
        json!(["running", 1024, 3000])
    );
    assert_eq!(
        shard
            .serve(1, || broker.ask("GET", "/api/v1/queues/to", ""))
            .1["ready"],
        1024
    );

    broker.ask("DELETE", "/api/v1/operations/2?wait=0", "");
    shard.answer(second_slice);
    shard.answer(shard.next());
    assert_eq!(
        progress(broker.ask("GET", "/api/v1/operations/2?wait=20000", "")),
        json!(["canceled", 2048, 3000])
    );
    assert_eq!(
        shard
            .serve(1, || broker.ask("GET", "/api/v1/queues/q", ""))
            .1["ready"],
        952
    );
    broker.server.stop();
}

#[test]
fn a_slow_purge_becomes_an_operation_and_can_be_canceled() {
    let (broker, mut shard) = SteppedShard::start();
    shard.serve(1, || {
        broker.ask(
            "POST",
            "/api/v1/queues/q/messages/import",
            &"{\"body\": 1}\n".repeat(10),
        )
    });

    let (status, operation) = broker.ask("DELETE", "/api/v1/queues/q/messages?wait=0", "");
    assert_eq!((status, &operation["kind"]), (202, &json!("purge")));
    let (id, command) = shard.next();
    let first_poll = shard.next();
    broker.ask("DELETE", "/api/v1/operations/2?wait=0", "");
    shard.answer(first_poll);

    // The cancellation reaches the shard before the first slice.
    shard.shard.handle(
        Input::Admin { id, command },
        Now::default(),
        &mut Vec::new(),
    );

    for _ in 0..2 {
        shard.answer(shard.next());
    }

    let (_, operation) = broker.ask("GET", "/api/v1/operations/2?wait=20000", "");
    assert_eq!(
        json!([
            operation["state"],
            operation["messages"],
            operation["total"]
        ]),
        json!(["canceled", 0, 10])
    );
    broker.server.stop();
}

#[test]
fn a_standby_is_scraped_without_asking_a_shard() {
    let (broker, _shard) = SteppedShard::start();
    broker.node.enter(Phase::Standby);
    let text = broker.text("GET", "/metrics");
    assert!(
        text.starts_with("HTTP/1.1 200") && text.contains("\npackhorse_standby 1\n"),
        "{text}"
    );
    assert!(!text.contains("packhorse_queue"), "{text}");
    broker.server.stop();
}
