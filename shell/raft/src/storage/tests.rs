//! The storage against openraft's suite, interrupted writes, damage, copies and a stored fixture.

use super::files::{HEADER_BYTES, NAMES};
use super::*;
use crate::machine::StateMachine;
use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};
use packhorse_consensus::types::ReplicaId;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use tempfile::{TempDir, tempdir};

fn open(dir: &Path) -> Storage {
    let host = Host {
        on_event: Box::new(drop),
        on_failure: Box::new(|error| panic!("{error}")),
        time_scale: 1,
        has_ended: false.into(),
    };
    Storage::open(dir, &Arc::new(host)).unwrap()
}

/// Checks at the end of each case of the suite that the files hold what the memory does.
struct Reopen {
    storage: Storage,
    dir: TempDir,
}

impl Drop for Reopen {
    fn drop(&mut self) {
        self.storage.write();
        let mut inner = lock(&self.storage.0);
        inner.writer = None;

        let reopened = open(self.dir.path());
        assert_eq!(lock(&reopened.0).content.compact(), inner.content.compact());
    }
}

struct Builder;

impl StoreBuilder<Types, Storage, StateMachine, Reopen> for Builder {
    async fn build(&self) -> Result<(Reopen, Storage, StateMachine), StorageError<Types>> {
        let dir = tempdir().unwrap();
        let storage = open(dir.path());
        let machine = StateMachine::new(storage.clone(), Arc::default()).unwrap();
        Ok((
            Reopen {
                storage: storage.clone(),
                dir,
            },
            storage,
            machine,
        ))
    }
}

#[tokio::test]
async fn the_storage_passes_the_suite_of_openraft() {
    Suite::test_all(Builder).await.unwrap();
}

#[tokio::test]
async fn large_proposals_make_short_batches_and_an_early_snapshot() {
    let mut storage = Storage::default();
    let proposal = Proposal(vec![0; BATCH_BYTES / 2].into());
    let id = |index| {
        EntryId::new(
            LeaderId {
                term: 1,
                node_id: 1.into(),
            },
            index,
        )
    };
    for index in 0..16 {
        assert_eq!(storage.is_snapshot_due(), index > 0);
        let entry = Entry {
            log_id: id(index),
            payload: EntryPayload::Normal(proposal.clone()),
        };
        storage.append([entry], IOFlushed::noop()).await.unwrap();
    }
    assert!(storage.is_snapshot_due());
    assert_eq!(
        storage.limited_get_log_entries(0, 16).await.unwrap().len(),
        2
    );

    assert!(storage.is_pending(&proposal));
    storage.save_committed(Some(id(15))).await.unwrap();
    assert!(!storage.is_pending(&proposal));
}

/// Writes the frames `one`, `two` and `three` to the first file.
fn three_frames() -> (TempDir, Files) {
    let dir = tempdir().unwrap();
    let (mut files, found) = Files::open(dir.path()).unwrap();
    assert_eq!(found, Found::Nothing);

    files.replace(&"one,".into()).unwrap();
    files.append(&"two,".into()).unwrap();
    files.append(&"three,".into()).unwrap();
    (dir, files)
}

fn read(dir: &TempDir) -> Found {
    Files::open(dir.path()).unwrap().1
}

fn overwrite(dir: &TempDir, name: &str, offset: usize, bytes: &[u8]) {
    let file = File::options()
        .write(true)
        .open(dir.path().join(name))
        .unwrap();
    file.write_all_at(bytes, offset as u64).unwrap();
}

fn damage(dir: &TempDir, name: &str, text: &str) {
    let content = fs::read(dir.path().join(name)).unwrap();
    let offset = content
        .windows(text.len())
        .position(|window| window == text.as_bytes());
    overwrite(dir, name, offset.unwrap(), b"?");
}

#[test]
fn a_torn_last_frame_is_overwritten() {
    let (dir, _) = three_frames();
    damage(&dir, NAMES[0], "three,");

    let (mut files, found) = Files::open(dir.path()).unwrap();
    assert_eq!(found, Found::Original("one,two,".into()));
    files.append(&"4".into()).unwrap();
    assert_eq!(read(&dir), Found::Original("one,two,4".into()));
}

#[test]
fn a_bad_frame_before_a_valid_one_is_damage() {
    for frame in ["one,", "two,"] {
        let (dir, _) = three_frames();
        damage(&dir, NAMES[0], frame);

        let (mut files, found) = Files::open(dir.path()).unwrap();
        assert_eq!(found, Found::Damaged);
        files.replace(&"new,".into()).unwrap();
        assert_eq!(read(&dir), Found::Original("new,".into()));
    }
}

#[test]
fn an_interrupted_compaction_leaves_the_old_records_or_the_new_ones() {
    for (is_torn, expected) in [(true, "one,two,three,"), (false, "new,")] {
        let (dir, mut files) = three_frames();
        let old = fs::read(dir.path().join(NAMES[0])).unwrap();
        files.replace(&"new,".into()).unwrap();

        overwrite(&dir, NAMES[0], 0, &old[..HEADER_BYTES]);
        if is_torn {
            damage(&dir, NAMES[1], "new,");
        }
        assert_eq!(read(&dir), Found::Original(expected.into()));
    }
}

#[test]
fn damage_after_a_compaction_does_not_bring_back_the_old_records() {
    let (dir, mut files) = three_frames();
    files.replace(&"new,".into()).unwrap();
    damage(&dir, NAMES[1], "new,");
    assert_eq!(read(&dir), Found::Damaged);
}

#[test]
fn a_reused_file_needs_no_new_space_and_shows_no_old_frames() {
    let (dir, mut files) = three_frames();
    let sizes = || NAMES.map(|name| dir.path().join(name).metadata().unwrap().len());
    let before = sizes();

    files.replace(&"2nd,".into()).unwrap();
    files.append(&vec![7; 500_000].into()).unwrap();
    files.replace(&"3rd,".into()).unwrap();
    assert_eq!(sizes(), before);
    assert_eq!(read(&dir), Found::Original("3rd,".into()));
}

#[test]
fn any_flipped_bit_in_the_current_header_is_damage() {
    let (dir, mut files) = three_frames();
    for name in NAMES {
        let intact = fs::read(dir.path().join(name)).unwrap();
        for bit in 0..HEADER_BYTES * 8 {
            let offset = bit / 8;
            overwrite(&dir, name, offset, &[intact[offset] ^ (1 << (bit % 8))]);
            assert_eq!(read(&dir), Found::Damaged, "bit {bit} of {name}");
            overwrite(&dir, name, offset, &intact[offset..=offset]);
        }
        files.replace(&"new,".into()).unwrap();
    }
}

#[test]
fn a_log_with_a_damaged_format_can_be_replaced() {
    let (dir, _) = three_frames();
    overwrite(&dir, NAMES[0], 9, &[4]);

    let (mut files, found) = Files::open(dir.path()).unwrap();
    assert_eq!(found, Found::Damaged);
    files.replace(&"new,".into()).unwrap();
    assert_eq!(read(&dir), Found::Original("new,".into()));
}

#[test]
fn a_flipped_bit_in_the_unused_header_loses_nothing() {
    let (dir, _) = three_frames();
    for offset in 0..HEADER_BYTES {
        overwrite(&dir, NAMES[1], offset, &[1]);
        assert_eq!(read(&dir), Found::Original("one,two,three,".into()));
    }
}

#[test]
fn a_later_format_is_refused() {
    let (dir, _) = three_frames();
    overwrite(&dir, NAMES[0], 8, &[3]);

    // The checksum of a frame follows its salt, and covers the header.
    let content = fs::read(dir.path().join(NAMES[0])).unwrap();
    let checksum = crc32c::crc32c_append(crc32c::crc32c(&content[..HEADER_BYTES]), b"one,");
    overwrite(&dir, NAMES[0], HEADER_BYTES + 8, &checksum.to_le_bytes());

    let error = Files::open(dir.path()).err().unwrap();
    assert_eq!(error.kind(), io::ErrorKind::InvalidData);
    assert!(error.to_string().starts_with("log.A holds format 3"));
}

/// Returns the compacted records of a file.
fn replay_fixture(file: &[u8]) -> Vec<u8> {
    let dir = tempdir().unwrap();
    fs::write(dir.path().join(NAMES[0]), file).unwrap();
    let Found::Copy(records) = read(&dir) else {
        panic!("the fixture is a valid copy");
    };
    Content::replay(records).unwrap().compact()
}

#[test]
fn the_fixtures_hold_every_kind_of_record() {
    let replica = ReplicaId {
        nonce: 9,
        ..ReplicaId::from(1)
    };
    let id = |index| {
        EntryId::new(
            LeaderId {
                term: 2,
                node_id: replica,
            },
            index,
        )
    };
    let entry = |index, payload| {
        Record::Entry(Entry {
            log_id: id(index),
            payload,
        })
    };
    let membership = Membership::from(BTreeMap::from([(replica, "a".to_owned())]));

    let expected = Storage::default();
    expected.found(Identity { log_id: 7, replica }, "a", "state".into());
    let expected = &mut lock(&expected.0).content;
    expected.apply(Record::Vote(Vote::new_committed(2, replica)));
    expected.apply(entry(1, EntryPayload::Blank));
    expected.apply(entry(2, EntryPayload::Normal(Proposal("proposal".into()))));
    expected.apply(entry(3, EntryPayload::Membership(membership)));
    expected.apply(Record::Committed(Some(id(2))));
    assert_eq!(
        replay_fixture(include_bytes!("../../tests/fixtures/format-1")),
        expected.compact()
    );

    expected.apply(Record::Sighting(Sighting {
        replica: 2.into(),
        run: 3,
        watermark: Watermark {
            epoch: 4,
            offset: 5,
        },
    }));
    assert_eq!(
        replay_fixture(include_bytes!("../../tests/fixtures/format-2")),
        expected.compact()
    );
}

#[tokio::test]
async fn only_a_current_leader_can_contradict_a_committed_entry() {
    let leader = |term| LeaderId {
        term,
        node_id: 1.into(),
    };
    let entry = |term, index| EntryId::new(leader(term), index);
    let mut storage = Storage::default();
    storage
        .save_vote(&Vote::new_committed(3, 1.into()))
        .await
        .unwrap();
    storage.save_committed(Some(entry(1, 10))).await.unwrap();

    assert!(storage.is_contradicted(leader(3), entry(3, 10)));
    assert!(!storage.is_contradicted(leader(3), entry(3, 11)));
    assert!(!storage.is_contradicted(leader(3), entry(1, 10)));
    assert!(!storage.is_contradicted(leader(2), entry(2, 10)));
}
