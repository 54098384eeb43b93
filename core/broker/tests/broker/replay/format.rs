//! The stored records of jobs and deleted queues stay readable.

use packhorse_broker::fuzz_replay;
use packhorse_engine::mail::{DeletedQueue, JobRecord};
use packhorse_engine::queues::TransitRecord;
use packhorse_lane::wire::Wire;
use packhorse_model::QueueId;

/// A failed restore of `q` with one list and one cursor, in journal format 10.
const JOB: &[u8] = include_bytes!("../../../../../testing/fuzz/corpus/replay/job");
/// The deleted queue `q` with one route and one reader, in the same format.
const DELETED: &[u8] = include_bytes!("../../../../../testing/fuzz/corpus/replay/deleted-queue");
/// One answered run of five messages.
const IN_TRANSIT: &[u8] = include_bytes!("../../../../../testing/fuzz/corpus/replay/in-transit");

#[test]
fn stored_records_keep_their_format() {
    let job = JobRecord::decode(JOB).unwrap();
    assert_eq!((job.total, job.messages, job.cursors[0].next), (9, 4, 5));
    assert_eq!(job.encode(), JOB);

    let deleted = DeletedQueue::decode(DELETED).unwrap();
    assert_eq!(
        (deleted.undo.undo_ms, deleted.heir),
        (3_600_000, Some(QueueId(2)))
    );
    assert_eq!(deleted.encode(), DELETED);
    assert_eq!(
        TransitRecord::decode(IN_TRANSIT).unwrap().encode(),
        IN_TRANSIT
    );

    for record in [JOB, DELETED] {
        for cut in 0..record.len() {
            fuzz_replay(&record[..cut]);
            fuzz_replay(&record[cut..]);
        }
    }
}
