//! Large texts of STOMP clients, whose length is known only at their end.

use super::stalling::{SMALL_MEMORY, stall};
use crate::world::{each, each_with};
use packhorse_broker::Lost;

#[test]
fn senders_that_stop_within_a_text_have_it_on_disk_and_delay_nobody() {
    let long = "aé€😀".repeat(600_000);
    let short = "x".repeat(3 << 20);
    each_with(SMALL_MEMORY, |world| {
        let [first, second, third] = [(); 3].map(|()| world.stomp(""));
        let [rest, _] = [first, second].map(|client| {
            client.write(world, &format!("SEND destination:slow receipt:1|{long}"));
            stall(world, client.pipe)
        });
        third.expect(
            world,
            &format!("SEND destination:q receipt:1|{short}"),
            "RECEIPT 1",
        );
        assert_eq!(world.memory.large_files(), 3);

        world.cut_pipe(second.pipe, Lost::Eof);
        world.pipes[first.pipe].to_broker.extend(rest);
        first.expect(world, "", "RECEIPT 1");
        assert_eq!(world.memory.large_files(), 2);

        let received = first.exchange(world, "SUBSCRIBE id:1 destination:slow");
        assert_eq!(received[0].get("amq-msg-type"), "text");
        assert!(received[0].body == long.as_bytes());
    });
}

#[test]
fn a_large_text_that_is_not_utf8_arrives_intact_as_bytes() {
    let mut body = vec![b'x'; 2 << 20];
    body.push(0xff);
    each(|world| {
        let client = world.stomp("");
        world.pipes[client.pipe]
            .to_broker
            .extend([b"SEND\ndestination:q\n\n", &body[..], b"\0"].concat());

        let received = client.exchange(world, "SUBSCRIBE id:1 destination:q");
        assert_eq!(received[0].get("amq-msg-type"), "absent");
        assert!(received[0].body == body);
    });
}
