//! The write of one block fails while the other flusher is writing another.

use super::{Open, create, enqueue, open};
use packhorse_journal::{DiskOp, IoError, IoErrorKind};
use packhorse_store::{Batch, Event, Store, Ticket};
use std::sync::{Condvar, Mutex};
use std::time::Duration;

/// The bodies by which the probe recognizes the two blocks.
const BODIES: [&[u8]; 2] = [b"body in the earlier block", b"body in the later block"];
const EARLIER: usize = 0;
const LATER: usize = 1;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Stage {
    Unseen,
    /// A flusher waits in the probe.
    Held,
    MayWrite,
    MustFail,
    Written,
}

static STAGES: Mutex<[Stage; 2]> = Mutex::new([Stage::Unseen; 2]);
static CHANGED: Condvar = Condvar::new();

fn set_stage(block: usize, stage: Stage) {
    STAGES.lock().unwrap()[block] = stage;
    CHANGED.notify_all();
}

fn await_stage(block: usize, is_reached: impl Fn(Stage) -> bool) -> Stage {
    let stages = STAGES.lock().unwrap();
    let must_wait = |stages: &mut [Stage; 2]| !is_reached(stages[block]);
    let waited = CHANGED.wait_timeout_while(stages, Duration::from_secs(30), must_wait);

    let (stages, timeout) = waited.unwrap();
    assert!(!timeout.timed_out(), "block {block} is stuck: {stages:?}");
    stages[block]
}

fn block_of(op: &DiskOp) -> Option<usize> {
    let DiskOp::Write { pieces, .. } = op else {
        return None;
    };

    let bytes = pieces.concat();
    let has = |body: &&[u8]| bytes.windows(body.len()).any(|window| window == *body);
    BODIES.iter().position(has)
}

/// Holds each of the two blocks until the test has decided its fate.
fn probe(op: &DiskOp, has_run: bool) -> Result<(), IoError> {
    let Some(block) = block_of(op) else {
        return Ok(());
    };
    if has_run {
        set_stage(block, Stage::Written);
        return Ok(());
    }

    set_stage(block, Stage::Held);
    if await_stage(block, |stage| stage != Stage::Held) == Stage::MayWrite {
        return Ok(());
    }
    Err(IoError {
        kind: IoErrorKind::Other,
        text: "injected write error".into(),
    })
}

fn submit(store: &mut Open, sequence: u64, body: &[u8]) -> Ticket {
    let mut batch = Batch::default();
    enqueue(&mut batch, 1, sequence, body);
    store.shards[0].submit(batch)
}

/// Stores one message, and then has both flushers wait with a block. Returns the ticket of the message.
fn hold_two_blocks(store: &mut Open) -> Ticket {
    *STAGES.lock().unwrap() = [Stage::Unseen; 2];
    let mut batch = Batch::default();
    create(&mut batch, 1);
    enqueue(&mut batch, 1, 0, b"confirmed");
    let confirmed = store.shards[0].submit(batch);
    store.wait_durable(0, confirmed);

    for block in [EARLIER, LATER] {
        submit(store, 1 + block as u64, BODIES[block]);
        await_stage(block, |stage| stage == Stage::Held);
    }
    confirmed
}

/// Waits for the store's failure, and checks that it confirms nothing beyond `allowed` on the way.
fn await_failure(store: &mut Open, allowed: Ticket) {
    let failure = store.wait_for(0, |event| match event {
        Event::Durable { up_to } if up_to > allowed => panic!("{up_to:?} was confirmed"),
        Event::Failed(failure) => Some(failure),
        _ => None,
    });
    assert!(failure.what.contains("injected write error"), "{failure:?}");
}

fn write(block: usize) {
    set_stage(block, Stage::MayWrite);
    await_stage(block, |stage| stage == Stage::Written);
}

/// Returns the sequence numbers that a restart finds.
fn fail_one_block(failing: usize, fails_first: bool, is_direct: bool) -> Vec<u64> {
    let dir = tempfile::tempdir().unwrap();
    let mut store = open(dir.path());
    if is_direct {
        store.store.bypass_page_cache(|_| {});
    }

    let other = 1 - failing;
    let mut allowed = hold_two_blocks(&mut store);
    if !fails_first {
        write(other);
        if other == EARLIER {
            allowed = allowed.next();
        }
    }

    set_stage(failing, Stage::MustFail);
    await_failure(&mut store, allowed);
    if fails_first {
        write(other);
    }
    drop(store);

    let mut store = open(dir.path());
    let entries = [0, 1].map(|shard| store.recovered(shard).1).concat();
    entries.iter().map(|entry| entry.key.sequence).collect()
}

/// One test has all cases, because the probe belongs to the process.
#[test]
fn a_write_error_beside_another_flush_confirms_nothing_from_its_block_on() {
    packhorse_disk::watch(probe);

    for is_direct in [false, true] {
        for fails_first in [false, true] {
            let case = format!("direct: {is_direct}, fails first: {fails_first}");

            // The later block is on the disk, behind a gap.
            let found = fail_one_block(EARLIER, fails_first, is_direct);
            assert_eq!(found, [0], "{case}");

            let found = fail_one_block(LATER, fails_first, is_direct);
            assert_eq!(found, [0, 1], "{case}");
        }
    }
}
