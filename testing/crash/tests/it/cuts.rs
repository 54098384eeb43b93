//! Cuts a session after each of its bytes, in both directions. The broker must survive, no confirmed message may be
//! lost or duplicated, and other clients must be unaffected.

use packhorse_crash::proxy::{Proxy, Way};
use packhorse_crash::{Broker, Consumer, Pair, Short};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

/// An upper bound on the bytes of a session, so that the test cannot loop forever.
const MAX_BYTES: u64 = 5_000;
/// A lower bound on the bytes in each direction: a login, a session, two links, a message each way and the close.
const MIN_BYTES: u64 = 400;

/// Cuts sessions after 0, 1, 2, … bytes in direction `way`, until one finishes before its cut. Returns the number of
/// cuts.
fn cut_everywhere(proxy: &Proxy, door: usize, way: Way, client: &mut Short) -> u64 {
    for cut in 0..MAX_BYTES * 2 {
        // Cut at each byte twice: the receiver sees a normal close first, and then a reset.
        let bytes = cut / 2;
        let rude = cut % 2 == 1;
        let felt = proxy.cut_next(door, way, bytes, rude);
        let end = client.session(proxy.door(door));
        let felt = felt
            .recv_timeout(Duration::from_secs(60))
            .expect("the proxy answers when the connection is over");
        if !felt.done {
            end.expect("nothing was done to it");
            return cut;
        }
    }
    panic!("a session has {MAX_BYTES} bytes");
}

#[test]
fn a_session_is_cut_after_each_of_its_bytes() {
    let dir = tempfile::tempdir().unwrap();
    let mut broker = Broker::start(dir.path(), &[]);
    let pair = Pair::start(broker.amqp());
    pair.goes_on().unwrap();

    let proxy = Proxy::start(broker.amqp(), 2).unwrap();
    let before = broker.descriptors();
    let mut clients = [
        (Way::ToBroker, Short::new(1, "cut-to-broker")),
        (Way::ToClient, Short::new(2, "cut-to-client")),
    ];
    std::thread::scope(|scope| {
        let threads = clients.iter_mut().enumerate().map(|(door, (way, client))| {
            let way = *way;
            let proxy = &proxy;
            scope.spawn(move || cut_everywhere(proxy, door, way, client))
        });
        for thread in threads.collect::<Vec<_>>() {
            let cuts = thread.join().unwrap();
            assert!(cuts > MIN_BYTES * 2, "{cuts} cuts");
            pair.goes_on().unwrap();
        }
    });
    broker.until("connections go back to the pair's two", |broker| {
        broker.status()["connections"] == 2
    });

    // Allow for the files that the journal opens as it grows.
    assert!(
        broker.descriptors() <= before + 8,
        "{} descriptors, {before} before",
        broker.descriptors()
    );
    assert!(broker.alive());
    assert_eq!(pair.finish().unwrap().judge(), Vec::<String>::new());

    for (way, client) in &mut clients {
        let mut rest = Consumer::new(client.queue, 100);
        rest.life = u32::MAX;
        rest.received = std::mem::take(&mut client.books.received);
        let stop = AtomicBool::new(false);
        let count = AtomicU64::new(0);
        std::thread::scope(|scope| {
            let drain = scope.spawn(|| rest.run(broker.amqp(), &stop, &count));
            broker.until("all that is left is taken", |broker| {
                broker.queue(client.queue)["depth"] == 0
            });
            stop.store(true, Ordering::Relaxed);
            drain.join().unwrap().unwrap();
        });
        client.books.received = rest.received;
        assert!(
            client.books.confirmed() > 0 && client.books.sent[&client.id].contains(&false),
            "{way:?}: cuts met sends"
        );

        let mut wrong = client.books.judge();
        // Order is not guaranteed here: a reset connection may still hold a message while the next one receives its
        // successor.
        wrong.retain(|line| !line.starts_with("order"));
        assert_eq!(wrong, Vec::<String>::new(), "{way:?}");
    }

    let log = broker.log();
    assert!(!log.contains(" ERROR "), "{log}");
}
