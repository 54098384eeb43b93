//! Steps that several scenarios share.

use packhorse_sim::{Death, Got, NodeSetup, Script, bridge_to};

pub(crate) const SEED: u64 = 1;
pub(crate) const SHARDS: u16 = 2;
pub(crate) const SECOND_US: u64 = 1_000_000;

/// The broker that sends over the bridge.
pub(crate) const SOURCE: usize = 0;
/// The broker that receives from the bridge.
pub(crate) const TARGET: usize = 1;

/// Starts two brokers, with a bridge for the queues whose names begin with `net.`.
pub(crate) fn bridged_brokers(queues: &[&str]) -> Script {
    let mut source = NodeSetup::default();
    source.network.bridges.push(bridge_to(TARGET));
    let target = NodeSetup::default();

    let mut script = Script::network(SEED, SHARDS, queues, &[source, target]);
    script.wait(SECOND_US);
    script
}

/// Sends persistent messages with a new client, and waits until all are confirmed.
pub(crate) fn send_confirmed(script: &mut Script, queue: &str, count: u64) {
    let client = script.client();
    let producer = script.producer(client, queue);
    script.send(producer, count);
    script.until("the messages are confirmed", |script| {
        script.confirmed(producer).len() as u64 == count
    });
}

/// Kills the broker or cuts its power, and waits until it has recovered.
pub(crate) fn crash_and_restart(script: &mut Script, crash: Death) {
    script.kill(crash);
    script.until("the broker restarts", |script| {
        script.machine().is_running()
    });
}

/// Returns how many messages of a queue a consumer could receive now.
pub(crate) fn ready(script: &mut Script, queue: &str) -> u64 {
    script.queue(queue).map_or(0, |queue| queue.counters.ready)
}

/// Waits until a queue has `count` ready messages. Fails after a minute of virtual time.
pub(crate) fn await_ready(script: &mut Script, queue: &str, count: u64) {
    script.until(&format!("{queue} has {count} messages"), |script| {
        script.wait(SECOND_US / 10);
        script.machine().is_running() && ready(script, queue) == count
    });
}

/// Returns the number that the producer gave each message.
pub(crate) fn numbers(deliveries: &[Got]) -> Vec<u64> {
    deliveries.iter().map(|delivery| delivery.number).collect()
}
