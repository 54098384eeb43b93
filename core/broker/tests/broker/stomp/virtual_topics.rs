//! Queues that subscribe to a topic by their name.

use super::drain;
use crate::world::each;
use packhorse_broker::Command;

#[test]
fn a_consumer_queue_gets_copies_from_its_creation_to_its_deletion() {
    let [a, b, all, other] = [
        "A.VirtualTopic.T",
        "B.VirtualTopic.T",
        "C.VirtualTopic.>",
        "A.VirtualTopic.U",
    ]
    .map(|end| format!("Consumer.{end}"));
    let publish =
        |headers, body| format!("SEND destination:/topic/VirtualTopic.T {headers}|{body};");

    each(|world| {
        world.declare(&a);
        world
            .stomp("")
            .expect(world, &publish("receipt:1", 1), "RECEIPT 1");
        [&b, &all, &other]
            .into_iter()
            .for_each(|name| _ = drain(world, name, ""));

        world.crash(1);
        let frames = format!(
            "BEGIN transaction:t; {} COMMIT transaction:t receipt:2",
            publish("transaction:t", 2)
        );
        world.stomp("").expect(world, &frames, "RECEIPT 2");
        drain(world, &b, "2");

        world.crash(2);
        world.ask(Command::QueueDelete {
            name: b.clone(),
            force: true,
            by: None,
        });
        world
            .stomp("")
            .expect(world, &publish("persistent:false", 3), "");

        for (queue, expected) in [(&a, "1, 2, 3"), (&b, ""), (&all, "2, 3"), (&other, "")] {
            drain(world, queue, expected);
        }
    });
}
