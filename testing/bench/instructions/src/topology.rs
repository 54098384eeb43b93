//! The life of many queues. Any step that scans all queues multiplies the count per queue.

use packhorse_broker::{Command, Config, Effect, Input, Node, QueuePatch, Reply};
use packhorse_model::{Now, Seed, ShardId};
use packhorse_store::Memory;

const SHARD: ShardId = ShardId(0);
const NOW: Now = Now {
    mono_us: 1,
    wall_ms: 1_800_000_000_000,
};

/// Creates `count` queues that each name a dead-letter queue, restarts, and deletes them.
pub(crate) fn lifecycle(count: u64) {
    let memory = Memory::new(1, true);
    start_and_run(&memory, count, |name| {
        let patch = QueuePatch {
            dead_letter: Some(format!("{name}.dead")),
            ..QueuePatch::default()
        };
        Command::QueuePut { name, patch }
    });
    start_and_run(&memory.restart(1), count, |name| Command::QueueDelete {
        name,
        force: false,
        by: None,
    });
}

fn start_and_run(memory: &Memory, count: u64, command: impl Fn(String) -> Command) {
    memory.set_auto(true);
    let mut node = Node::new(
        Config::default(),
        Seed::fixed(1),
        [memory.handle(SHARD)],
        NOW,
    );

    for id in 0..count {
        let mut effects = Vec::new();
        node.turn(
            [(
                SHARD,
                Input::Admin {
                    id,
                    command: command(format!("q{id}")),
                },
            )],
            NOW,
            &mut effects,
        );
        node.turn([], NOW, &mut effects);
        let Some((_, Effect::AdminReply { reply, .. })) = effects.pop() else {
            panic!("command {id} has no reply")
        };
        assert!(!matches!(*reply, Reply::Refused(_)), "{reply:?}");
    }
}
