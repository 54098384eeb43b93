//! A large transaction is applied in slices, between which other shards can take the store's lock.

use packhorse_disk::Files;
use packhorse_journal::{BlockingDisk, Checkpoints, Encoded, Lane, Log, Options, recover};
use packhorse_model::{
    ContentFormat, Head, HeadFlags, Now, QueueId, QueueName, QueueSettings, ShardId, TxnId, Xid,
};
use packhorse_store::{
    Ahead, Batch, Decide, Event, Numbers, Op, PartTotals, Prepare, Stored, TxOps, TxnOp, TxnPart,
};

const SHARD: ShardId = ShardId(0);
const TXN: TxnId = TxnId {
    run: 1,
    number: 1,
    home: SHARD,
};
const QUEUE: QueueId = QueueId(1);
const HEAD: Head = Head {
    arrived_ms: 5,
    ttl_ms: 0,
    message_format: 0,
    priority: 4,
    flags: HeadFlags::PERSISTENT,
    format: ContentFormat::Amqp10,
};
/// Operations of each kind: as many messages as the branch adds, it removes.
const MESSAGES: u64 = 500_000;
/// Operations of a record that goes ahead, as queues write them: 1 MiB with 64 bytes for each.
const AHEAD: u64 = 14_000;

/// The most operations that one call may apply on average, about a millisecond of work.
const MAX_SLICE: u64 = 2_048;

/// Drives the journal as the store's threads do, which release the lock after each call.
struct Driver {
    log: Log,
    files: Files,
    now: Now,
    _dir: tempfile::TempDir,
}

impl Driver {
    fn new() -> Driver {
        let dir = tempfile::tempdir().unwrap();
        let mut files = Files::new(dir.path());
        let now = Now {
            mono_us: 0,
            wall_ms: 1,
        };
        let options = Options {
            checkpoints: Checkpoints::never(),
            ..Options::new(1, 7)
        };
        let log = recover(&mut files, &options, now, Default::default())
            .unwrap_or_else(|error| panic!("{error}"))
            .log;
        Driver {
            log,
            files,
            now,
            _dir: dir,
        }
    }

    /// Makes a batch durable. Returns the number of slices in which it was applied.
    fn submit(&mut self, fill: impl FnOnce(&mut Batch)) -> u64 {
        let mut batch = Batch::default();
        fill(&mut batch);
        batch.require_flush();
        let ticket = self.log.submit(SHARD, Encoded::new(batch), self.now);

        let mut slices = 1;
        let mut events = Vec::new();
        while self.log.is_behind()
            || !events
                .iter()
                .any(|e| matches!(e, Event::Durable { up_to } if *up_to >= ticket))
        {
            assert!(
                self.log.failed().is_none() && self.now.mono_us < 600_000_000,
                "the journal has stopped"
            );
            slices += u64::from(self.log.is_behind());
            self.log.catch_up();
            self.now.mono_us += 100;
            for lane in [Lane::Side, Lane::Read, Lane::Flush] {
                if let Some((id, op)) = self.log.next_io(lane, self.now) {
                    self.log
                        .on_io(id, BlockingDisk::run(&mut self.files, op), self.now);
                }
            }
            self.log.poll(SHARD, &mut events);
        }

        slices
    }

    fn fill_queue(&mut self) {
        let name = QueueName::new("orders").unwrap();
        let settings = QueueSettings::default();
        self.submit(|batch| {
            batch.push(Op::QueueCreate {
                id: QUEUE,
                name,
                settings,
                reserved: 4 * MESSAGES,
            })
        });

        for first in (0..MESSAGES).step_by(1000) {
            self.submit(|batch| {
                for sequence in first..first + 1000 {
                    let content = Stored::Body(batch.copy_body(b"body"));
                    batch.push(Op::Enqueue {
                        queue: QUEUE,
                        sequence,
                        head: HEAD,
                        content,
                        volatile: false,
                    });
                }
            });
        }
    }

    /// Writes the operations of a branch that replaces every message.
    fn write_ahead(&mut self) -> Ahead {
        let mut records = 0;
        for first in (0..MESSAGES).step_by(AHEAD as usize / 2) {
            self.submit(|batch| {
                let mut ops = Vec::new();
                for n in first..(first + AHEAD / 2).min(MESSAGES) {
                    let content = Stored::Body(batch.copy_body(b"body"));
                    ops.push(TxnOp::Enqueue {
                        index: n as u32,
                        head: HEAD,
                        content,
                    });
                    ops.push(TxnOp::Acknowledge {
                        sequence: n,
                        deliveries: 1,
                        attempts: 1,
                        redelivery: None,
                    });
                }

                batch.push(Op::TxOps(Box::new(TxOps {
                    txn: TXN,
                    queue: QUEUE,
                    record: records,
                    ops,
                })));
            });
            records += 1;
        }

        Ahead {
            records,
            ops: 2 * MESSAGES,
            bytes: 4 * MESSAGES,
        }
    }
}

#[test]
fn a_transaction_of_a_million_operations_keeps_nobody_from_the_store() {
    for commit in [true, false] {
        let mut driver = Driver::new();
        let xid = Xid::new(1, b"large", b"b").unwrap();
        driver.fill_queue();

        let totals = PartTotals {
            adds: MESSAGES,
            removes: MESSAGES,
            bytes: 4 * MESSAGES,
        };
        let parts = vec![(
            QUEUE,
            TxnPart {
                ahead: driver.write_ahead(),
                ..TxnPart::default()
            },
            totals,
        )];
        let prepare = Prepare {
            txn: TXN,
            xid: xid.clone(),
            client: "client".into(),
            parts,
            wall_ms: 1,
            at_ms: 1,
        };

        let numbers = Vec::from_iter(commit.then_some((
            QUEUE,
            Numbers {
                first: 2 * MESSAGES,
                count: MESSAGES as u32,
            },
        )));
        let decide = Decide {
            xid,
            commit,
            numbers,
            at_ms: 2,
        };

        for (name, op) in [
            ("prepare", Op::Prepare(Box::new(prepare))),
            ("decision", Op::Decide(Box::new(decide))),
        ] {
            let slices = driver.submit(|batch| batch.push(op));
            assert!(
                slices >= 2 * MESSAGES / MAX_SLICE,
                "commit {commit}: the {name} took only {slices} slices"
            );
        }
    }
}
