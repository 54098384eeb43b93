//! FS-63: recovery from corrupted bytes on the disk.

use crate::{Q, filled, numbers, restarted, worlds};
use packhorse_sim::{BatchKind, Death, Point, Shape};

/// Fault scenario FS-63.
#[test]
fn a_torn_or_flipped_unconfirmed_last_block_is_discarded() {
    let hits = std::cell::Cell::new(0);
    worlds(6_300, 10, |script| {
        let who = script.client();
        let sender = script.producer(who, Q);
        script.send(sender, 20);
        script.rest();

        let durable = script.machine().durable_block();
        let point = [Point::AfterSync, Point::DuringSync][script.draw(0, 1) as usize];
        script
            .machine()
            .arm(BatchKind::Enqueue, point, 1, Death::Kill);

        let size = [100, 5_000, 60_000][script.draw(0, 2) as usize];
        let shape = Shape {
            size,
            ..Shape::default()
        };
        script.send_shaped(sender, shape);
        script.until("the broker ends", |script| !script.machine().is_armed());

        // Simulate a bad sector or a torn write.
        let hit = if script.draw(0, 1) == 0 {
            script.machine().flip_tail(durable)
        } else {
            script.machine().tear_tail(durable)
        };
        assert!(hit, "there is a block above {durable}");

        script.until("the broker runs", |script| script.machine().is_running());
        assert_eq!(script.confirmed(sender).len(), 20);
        let all = script.drain(Q);
        assert!(all.iter().all(|got| got.whole));

        // The 21st message survives if the damage hit only the padding of the block's last unit.
        assert!(all.len() == 20 || all.len() == 21);
        assert_eq!(numbers(&all), (0..all.len() as u64).collect::<Vec<_>>());
        hits.set(hits.get() + usize::from(all.len() == 20));
    });
    assert!(hits.get() >= 15, "{} of 20 were cut off", hits.get());
}

/// Fault scenario FS-63.
#[test]
fn a_flip_in_a_header_or_in_metadata_refuses_the_start_with_a_report() {
    worlds(6_320, 10, |script| {
        filled(script, Q, 30);
        let starts = script.machine().starts();
        assert!(script.flip_header());

        script.until("a start is refused", |script| {
            script.machine().starts() > starts
        });
        assert!(
            !script.machine().is_running(),
            "it does not run on a log that has a hole"
        );

        let report = script
            .notes()
            .find(|note| note.contains("is refused"))
            .expect("a report")
            .to_owned();
        assert!(
            report.contains("is damaged at byte") && report.contains(".seg"),
            "{report}"
        );

        // The simulated operator restores the file.
        script.until("the broker runs", |script| script.machine().is_running());
        let all = script.drain(Q);
        assert_eq!(numbers(&all), (0..30).collect::<Vec<_>>());
    });
}

/// Fault scenario FS-63.
#[test]
fn a_flip_in_a_body_damages_that_message_alone_and_is_never_silent() {
    worlds(6_340, 10, |script| {
        // Write several blocks, so that the later ones prove the earlier ones durable.
        let who = script.client();
        let sender = script.producer(who, Q);
        for _ in 0..5 {
            script.send(sender, 8);
            script.rest();
        }

        let (_, lost) = script.flip_body().expect("there are bodies");
        restarted(script);
        let who = script.client();
        let receiver = script.consumer(who, Q, 100);
        let came = script.receive(receiver, 0, 39);
        script.rest();
        assert_eq!(script.got(receiver).len(), 39);

        let expected: Vec<u64> = (0..40).filter(|number| *number != lost).collect();
        assert_eq!(numbers(&came), expected, "all others, in order");
        assert!(
            came.iter().all(|got| got.whole),
            "a damaged body is not given out"
        );

        let counters = script.queue(Q).expect("it is there").counters;
        assert_eq!(counters.damaged, 1);
        assert_eq!(counters.depth, 40);
        assert_eq!(counters.acquired, 39);
        assert!(
            script
                .notes()
                .any(|note| note.contains("is damaged: its body failed its checksum"))
        );

        crate::decide(
            script,
            receiver,
            &came,
            packhorse_client_core::Verdict::Accept,
        );
        script.rest();
    });
}
