//! The log, not the mirror, is the first to find the disk full.

use super::{entry_with, write};
use crate::disk::Disk;
use crate::disk::simulated::SimulatedDisk;
use crate::log::Record;
use crate::storage;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Returns an entry that is larger than a file of the smallest log.
fn large_entry(index: u64, bytes: usize) -> Vec<Record> {
    let change = write("segment", 0, &vec![1; bytes]);
    vec![Record::Entry(entry_with(index, change))]
}

#[tokio::test]
async fn a_growing_log_uses_the_reserve_and_reports_its_exhaustion() {
    let simulated = Arc::new(SimulatedDisk::default());
    let disk: Arc<dyn Disk> = simulated.clone();
    let (log, mirror) = storage::open_parts(&disk, 0, |error| panic!("{error}")).unwrap();
    simulated.leave_free(256 << 10);
    mirror.reserve.start(256 << 10);
    mirror.reserve.refill(0);

    let written = timeout(TIMEOUT, log.write(large_entry(0, 128 << 10))).await;
    written.expect("the reserve has room").unwrap();
    assert_eq!(mirror.reserve.deficit_bytes(), 256 << 10);

    let make_room = async {
        while !mirror.reserve.take_exhaustion() {
            sleep(Duration::from_millis(10)).await;
        }
        simulated.leave_free(2 << 20);
    };
    let both = async { tokio::join!(log.write(large_entry(1, 1 << 20)), make_room) };
    let (written, ()) = timeout(TIMEOUT, both).await.expect("the log asks for room");
    written.unwrap();
    log.stop();
}
