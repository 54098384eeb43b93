//! Power cuts and disk failures under a running broker. Every confirmed message must survive, regardless of what the
//! page cache showed.
//!
//! The data directory is on a [`Layer`], which loses unsynced data. `PACKHORSE_CRASH_SEED` varies when the power is cut
//! and what survives.

use packhorse_crash::power::{Cuts, Fault, Faulty, Layer, Moment, Options, Pages, Side};
use packhorse_crash::{Books, Broken, Broker, Consumer, Producer, Random, flush_paths, serve};
use packhorse_test_support::{BrokerProcess, HANG_TIMEOUT, Log};
use rustix::process::Signal;
use std::collections::BTreeMap;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

/// Timeout for anything that must eventually happen.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A data directory on a layer, and clients whose records span all restarts of the broker.
struct Stage {
    /// Declared before `dir`, so that it is unmounted before that directory is removed.
    layer: Layer,
    dir: tempfile::TempDir,
    producers: Vec<Producer>,
    consumer: Consumer,
    confirmed: Arc<AtomicU64>,
    /// The broker runs that ended in a graceful shutdown.
    orderly: Vec<u32>,
    flush_path: &'static str,
}

type Work<T> = JoinHandle<(T, Result<(), Broken>)>;

/// The threads of the running clients.
struct Running {
    producers: Vec<Work<Producer>>,
    consumer: Work<Consumer>,
    stop: Arc<AtomicBool>,
    done: Arc<AtomicBool>,
}

impl Stage {
    fn new() -> Stage {
        let dir = tempfile::tempdir().unwrap();
        let layer = Layer::mount(&dir.path().join("disk"), Options::default())
            .expect("needs root and FUSE");
        let producers = vec![
            Producer::new(1, "orders", 500, 200),
            Producer::new(2, "orders", 500, 2_000),
            Producer::new(3, "orders", 3, 1_200_000),
        ];

        let consumer = Consumer::new("orders", 300);
        Stage {
            dir,
            layer,
            producers,
            consumer,
            confirmed: Arc::default(),
            orderly: Vec::new(),
            flush_path: "data.io=threads",
        }
    }

    /// Returns the broker's command. Small segments and frequent checkpoints make it create, recycle and write many
    /// files.
    fn command(&self) -> Command {
        let data = self.layer.path().join("data");
        let data = data.to_str().expect("a path of letters");
        let flags = [
            "--data",
            data,
            "--shards",
            "2",
            "--set",
            "data.segment_bytes=2097152",
        ];

        serve(
            self.dir.path(),
            &[
                &flags[..],
                &[
                    "--set",
                    "data.checkpoint_bytes=4194304",
                    "--set",
                    self.flush_path,
                ],
            ]
            .concat(),
        )
    }

    fn start(&self) -> Broker {
        Broker::from_command(self.dir.path(), self.command()).unwrap_or_else(|ended| {
            panic!(
                "the broker did not become ready: exit {:?}\n{}",
                ended.code, ended.log
            )
        })
    }

    fn confirmed(&self) -> u64 {
        self.confirmed.load(Ordering::Relaxed)
    }

    fn run(&mut self, broker: &Broker) -> Running {
        let to = broker.amqp();
        let [stop, done] = [(); 2].map(|()| Arc::new(AtomicBool::new(false)));
        let producers = self.producers.drain(..).map(|mut producer| {
            let stop = Arc::clone(&stop);
            let confirmed = Arc::clone(&self.confirmed);
            std::thread::spawn(move || {
                let end = producer.run(to, &stop, &confirmed);
                (producer, end)
            })
        });

        let producers = producers.collect();
        let mut consumer = std::mem::replace(&mut self.consumer, Consumer::new("orders", 0));
        let consumer = {
            let done = Arc::clone(&done);
            std::thread::spawn(move || {
                let end = consumer.run(to, &done, &AtomicU64::new(0));
                (consumer, end)
            })
        };
        Running {
            producers,
            consumer,
            stop,
            done,
        }
    }

    /// Waits for `more` confirms, so that there is data to lose.
    fn until_confirmed(&self, broker: &Broker, more: u64) {
        let before = self.confirmed();
        broker.until("confirms come", |_| self.confirmed() >= before + more);
    }

    /// Joins the clients after the broker has died, and asserts that each has noticed.
    fn broken(&mut self, running: Running) {
        for producer in running.producers {
            let (producer, end) = producer.join().expect("a producer does not panic");
            end.expect_err("the broker is gone");
            self.producers.push(producer);
        }
        let (mut consumer, end) = running
            .consumer
            .join()
            .expect("the consumer does not panic");
        end.expect_err("the broker is gone");
        consumer.life += 1;
        self.consumer = consumer;
    }

    /// Freezes the layer, kills the broker and cuts the power. Without `random`, all unsynced data is lost.
    fn cut(&mut self, broker: Broker, random: Option<&mut Random>) -> Cuts {
        self.layer.freeze();
        broker.signal(Signal::KILL);
        let did = match random {
            Some(random) => self.layer.cut(random),
            None => self.layer.lose(),
        };
        broker.kill();
        did
    }

    /// Runs the broker until more messages are confirmed, and then cuts the power, losing all unsynced data.
    fn live_and_lose(&mut self) {
        let broker = self.start();
        let running = self.run(&broker);
        self.until_confirmed(&broker, 500);
        println!("{}", self.cut(broker, None));
        self.broken(running);
    }

    /// Starts the broker a last time, drains the queue and checks the records.
    fn finish(mut self) {
        let broker = self.start();
        let running = self.run(&broker);
        running.stop.store(true, Ordering::Relaxed);
        for producer in running.producers {
            let (producer, end) = producer.join().expect("a producer does not panic");
            end.unwrap_or_else(|broken| panic!("{broken:?}\n{}", broker.log_tail()));
            self.producers.push(producer);
        }

        broker.until("the queue is empty", |broker| {
            broker.queue("orders")["depth"] == 0 || running.consumer.is_finished()
        });
        running.done.store(true, Ordering::Relaxed);

        let (consumer, end) = running
            .consumer
            .join()
            .expect("the consumer does not panic");
        end.unwrap_or_else(|broken| panic!("{broken:?}\n{}", broker.log_tail()));

        let sent: BTreeMap<u32, Vec<bool>> = self
            .producers
            .into_iter()
            .map(|producer| (producer.id, producer.sent))
            .collect();
        assert!(
            broker.queue("DLQ").is_null(),
            "a healthy message was dead-lettered\n{}",
            broker.log_tail()
        );

        let books = Books {
            sent,
            received: consumer.received,
            orderly: self.orderly,
        };
        println!(
            "{} confirmed, {} received",
            books.confirmed(),
            books.received.len()
        );

        let wrong = books.judge();
        assert!(
            wrong.is_empty(),
            "{} violations, the first: {:#?}",
            wrong.len(),
            &wrong[..wrong.len().min(10)]
        );
    }
}

#[test]
#[ignore = "needs root and FUSE"]
fn power_cuts_under_load_lose_nothing_that_was_confirmed() {
    const LIVES: usize = 12;
    let (mut random, seed) = Random::from_environment(0x706f_7765);
    let mut stage = Stage::new();
    println!("PACKHORSE_CRASH_SEED={seed}");

    let mut cuts = Cuts::default();
    let mut came = 0;
    for _ in 0..LIVES {
        let broker = stage.start();
        let running = stage.run(&broker);
        stage.until_confirmed(&broker, 500);
        let moment = *random.pick(&[Moment::Write, Moment::Sync, Moment::Sync, Moment::Name]);
        let side = *random.pick(&[Side::Before, Side::After]);
        came += usize::from(stage.layer.freeze_at(
            moment,
            side,
            random.below(8) as u32,
            Duration::from_millis(300),
        ));
        cuts += stage.cut(broker, Some(&mut random));
        stage.broken(running);
    }

    println!(
        "{cuts}; {came} at a request that was chosen; {:?}",
        stage.layer.traffic()
    );
    assert!(cuts.lossy > 0 && came > 0, "no cut lost anything: {cuts}");
    stage.finish();
}

/// Starts the broker and cuts the power at a random kind of request, after `n` of them. Returns whether that request
/// occurred.
fn cut_start(stage: &mut Stage, random: &mut Random, n: u32) -> bool {
    let moment = *random.pick(&[Moment::Write, Moment::Sync, Moment::Name]);
    let side = *random.pick(&[Side::Before, Side::After]);
    let mut broker = BrokerProcess::spawn(&mut stage.command(), Log::Discard).unwrap();
    // The trigger is set before the new process reaches the disk. A start is quick, so a short timeout suffices.
    let came = stage
        .layer
        .freeze_at(moment, side, n, Duration::from_millis(500));
    broker.signal(Signal::KILL).unwrap();
    stage.layer.cut(random);
    broker.wait_exit(HANG_TIMEOUT).unwrap();
    came
}

#[test]
#[ignore = "needs root and FUSE"]
fn power_cuts_at_each_step_of_a_start_leave_a_store_that_starts() {
    let (mut random, seed) = Random::from_environment(0x7374_6172);
    println!("PACKHORSE_CRASH_SEED={seed}");
    let mut came = 0;

    // Cut the power while a new store is being created. Nothing was confirmed, and the next start must create it.
    for n in 0..16 {
        let mut stage = Stage::new();
        came += u32::from(cut_start(&mut stage, &mut random, n / 2));
        stage.start();
    }

    // Then cut the power during starts on a store that holds messages.
    let mut stage = Stage::new();
    stage.live_and_lose();
    for n in 0..24 {
        came += u32::from(cut_start(&mut stage, &mut random, n / 4));
    }

    println!("{came} of 40 at a request that was chosen");
    assert!(came > 10, "starts were not met: {came}");
    stage.finish();
}

#[test]
#[ignore = "needs root and FUSE"]
fn a_power_cut_right_after_a_graceful_shutdown_loses_nothing() {
    let mut stage = Stage::new();
    for life in 0..3 {
        let broker = stage.start();
        let running = stage.run(&broker);
        stage.until_confirmed(&broker, 500);
        broker.signal(Signal::TERM);
        let ended = broker.end();
        assert_eq!(ended.code, Some(0), "{}", ended.log);
        stage.broken(running);
        stage.orderly.push(life);
        println!("{}", stage.layer.lose());
    }
    stage.finish();
}

/// Injects a fault under load, and asserts that the broker exits with 70 and one error line, and that its clients
/// notice.
fn fail_under_load(stage: &mut Stage, fault: Fault) {
    let errors = |log: &str| log.lines().filter(|line| line.contains(" ERROR ")).count();
    let broker = stage.start();
    let before = errors(&broker.log());
    let running = stage.run(&broker);
    stage.until_confirmed(&broker, 1000);
    stage.layer.fail(fault);

    let since = stage
        .layer
        .until_failed(TIMEOUT)
        .expect("the fault strikes under load");
    let then = stage.confirmed();
    let ended = broker.end();
    println!(
        "{} confirmed at the failure, {} after it, ended after {:?}",
        then,
        stage.confirmed() - then,
        since.elapsed()
    );
    stage.broken(running);
    assert_eq!(ended.code, Some(70), "{}", ended.log);

    let last = ended.last();
    assert!(
        last.contains("the storage failed") && last.contains("start again"),
        "{last}"
    );
    assert_eq!(errors(&ended.log), before + 1, "one line: {}", ended.log);
    stage.layer.heal();
}

fn fault(op: Faulty, path: &str, times: u64, pages: Pages) -> Fault {
    Fault {
        op,
        path: path.into(),
        after: 2,
        times,
        pages,
    }
}

#[test]
#[ignore = "needs root and FUSE"]
fn after_a_failed_flush_nothing_is_confirmed_that_the_medium_does_not_have() {
    let mut stage = Stage::new();
    // A sync that fails only once would succeed if retried, as on real systems.
    for times in [1, u64::MAX, 1, u64::MAX] {
        for pages in [Pages::Dirty, Pages::Dropped] {
            fail_under_load(&mut stage, fault(Faulty::Sync, "journal/", times, pages));
            stage.layer.lose();
        }
    }
    stage.finish();
}

#[test]
#[ignore = "needs root, FUSE and io_uring"]
fn small_direct_writes_survive_power_cuts_and_failures() {
    let &[io_uring, _] = flush_paths() else {
        panic!("needs io_uring");
    };

    let mut stage = Stage::new();
    stage.producers = vec![
        Producer::new(1, "orders", 10, 200),
        Producer::new(2, "orders", 10, 2_000),
    ];
    stage.flush_path = io_uring;

    for (op, pages) in [
        (Faulty::Sync, Pages::Dropped),
        (Faulty::Sync, Pages::Dirty),
        (Faulty::Write, Pages::Dirty),
    ] {
        stage.live_and_lose();
        fail_under_load(&mut stage, fault(op, "journal/", 1, pages));
    }

    let log = stage.start().log();
    assert!(
        log.contains("flushed through io_uring") && !log.contains("flushed by threads"),
        "{log}"
    );
    stage.finish();
}

#[test]
#[ignore = "needs root and FUSE"]
fn a_start_after_a_failed_flush_does_not_trust_the_page_cache() {
    let mut stage = Stage::new();
    for (times, pages) in [
        (u64::MAX, Pages::Dropped),
        (1, Pages::Dropped),
        (1, Pages::Dirty),
    ] {
        fail_under_load(&mut stage, fault(Faulty::Sync, "journal/", times, pages));
        // Restart without a cut, so that the page cache still shows data that the medium does not have.
        stage.live_and_lose();
    }
    stage.finish();
}

#[test]
#[ignore = "needs root and FUSE"]
fn any_disk_error_stops_the_broker_and_a_restart_recovers_everything() {
    let mut stage = Stage::new();
    for (op, path) in [
        (Faulty::Write, "journal/"),
        (Faulty::Sync, "ckpt."),
        (Faulty::Write, "ckpt."),
        (Faulty::SyncFolder, "journal"),
        (Faulty::Name, "journal"),
        (Faulty::Name, "pool"),
        (Faulty::Sync, "large/"),
        (Faulty::Write, "large/"),
        (Faulty::SyncFolder, "large"),
    ] {
        println!("{op:?} {path}");
        fail_under_load(&mut stage, fault(op, path, u64::MAX, Pages::Dropped));
        stage.live_and_lose();
    }
    stage.finish();
}

#[test]
#[ignore = "needs root and FUSE"]
fn a_failed_write_to_a_spare_stops_an_idle_broker() {
    let mut stage = Stage::new();
    stage
        .layer
        .fail(fault(Faulty::Sync, "pool/", u64::MAX, Pages::Dropped));

    // A new broker fills its spares at once, so it may end before it is ready.
    let ended = match Broker::from_command(stage.dir.path(), stage.command()) {
        Ok(broker) => broker.end(),
        Err(ended) => ended,
    };
    assert_eq!(ended.code, Some(70), "{}", ended.log);
    assert!(ended.log.contains("pool/"), "{}", ended.log);

    stage.layer.heal();
    stage.live_and_lose();
    stage.finish();
}

#[test]
#[ignore = "needs root and FUSE"]
fn a_start_on_a_failing_disk_exits_with_70_and_changes_nothing() {
    let mut stage = Stage::new();
    fail_under_load(
        &mut stage,
        fault(Faulty::Sync, "journal/", u64::MAX, Pages::Dropped),
    );

    for (op, path) in [
        (Faulty::Sync, ""),
        (Faulty::SyncFolder, ""),
        (Faulty::Write, ""),
        (Faulty::Name, ""),
    ] {
        stage.layer.fail(Fault {
            op,
            path: path.into(),
            after: 0,
            times: u64::MAX,
            pages: Pages::Dropped,
        });
        let ended = Broker::from_command(stage.dir.path(), stage.command())
            .err()
            .expect("no disk, no broker");
        assert_eq!(ended.code, Some(70), "{op:?}: {}", ended.log);
        stage.layer.heal();
    }

    stage.live_and_lose();
    stage.finish();
}
