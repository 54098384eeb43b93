//! Tests of the log and the mirror together, without Raft and without a network.

mod copies;
mod full_disk;
mod power_cuts;
mod store_contract;

use crate::change::{Change, Length, Numbered, Path, Pieces, Write};
use crate::disk::simulated::SimulatedDisk;
use crate::disk::{Disk, Name};
use crate::log::{Layout, Log};
use crate::machine::StateMachine;
use crate::mirror::Mirror;
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::{EntryPayload, StorageError};
use packhorse_consensus::codec::Codec;
use packhorse_consensus::types::{Entry, EntryId, LeaderId, Proposal, Types};
use std::collections::BTreeMap;
use std::sync::Arc;

/// A seeded generator: SplitMix64.
pub(crate) struct Random(pub(crate) u64);

impl Random {
    pub(crate) fn below(&mut self, limit: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % limit
    }
}

/// The content of files, by path.
type Contents = BTreeMap<String, Vec<u8>>;

/// Small files, so that a test fills and reuses them.
const SMALL_LOG: Layout = Layout {
    files: 4,
    file_bytes: 16 << 10,
};

pub(crate) fn leader(term: u64) -> LeaderId {
    LeaderId {
        term,
        node_id: 1.into(),
    }
}

pub(crate) fn entry(term: u64, index: u64, proposal: &Numbered) -> Entry {
    Entry {
        log_id: EntryId::new(leader(term), index),
        payload: EntryPayload::Normal(Proposal(proposal.to_bytes())),
    }
}

/// Returns an entry of term 1, whose proposal has the number of its index.
fn entry_with(index: u64, change: Change) -> Entry {
    let proposal = Numbered {
        number: index,
        changes: vec![change],
    };
    entry(1, index, &proposal)
}

fn create(path: &str, length: u64) -> Change {
    let path = Path(path.into());
    Change::Create(Length { path, length })
}

fn write(path: &str, offset: u64, bytes: &[u8]) -> Change {
    Change::Write(Write {
        path: Path(path.into()),
        offset,
        pieces: Pieces(vec![bytes.to_vec().into()]),
        zeros: 0,
    })
}

fn empty_mirror() -> Mirror {
    Mirror::open(Arc::new(SimulatedDisk::default())).unwrap()
}

fn contents(mirror: &Mirror) -> Contents {
    let mut contents = Contents::new();
    for (path, file) in mirror.with(|manifest| manifest.files.clone()) {
        let read = mirror.read(file.number, 0, 1 << 20).unwrap();
        let bytes = read.bytes.to_vec();

        assert!(read.is_intact, "the checksums of {path:?}");
        assert_eq!(bytes.len() as u64, file.length, "the length of {path:?}");
        contents.insert(path.0, bytes);
    }
    contents
}

/// Stops the log's thread at the end of a rule.
struct StopsLog(Log);

impl Drop for StopsLog {
    fn drop(&mut self) {
        self.0.stop();
    }
}

struct Builder;

impl StoreBuilder<Types, Log, StateMachine, StopsLog> for Builder {
    async fn build(&self) -> Result<(StopsLog, Log, StateMachine), StorageError<Types>> {
        let disk: Arc<dyn Disk> = Arc::new(SimulatedDisk::default());
        let mirror = Mirror::open(Arc::clone(&disk)).unwrap();
        let reserve = Arc::clone(&mirror.reserve);
        let (log, _) =
            Log::open(disk, reserve, SMALL_LOG, None, |error| panic!("{error}")).unwrap();

        let machine = StateMachine::start(Arc::new(mirror), log.clone()).unwrap();
        Ok((StopsLog(log.clone()), log, machine))
    }
}

#[tokio::test]
async fn log_and_mirror_pass_the_suite_of_openraft() {
    Suite::test_all(Builder).await.unwrap();
}

#[test]
fn nothing_after_a_refused_proposal_takes_effect_until_it_is_sent_again() {
    let proposal = |number, change| Numbered {
        number,
        changes: vec![change],
    };
    let first = proposal(0, create("f", 2));
    let refused = proposal(1, write("f", 0, b"a"));
    let last = proposal(2, write("f", 1, b"b"));
    let mirror = empty_mirror();

    mirror.apply(&entry(1, 0, &first)).unwrap();
    mirror.apply(&entry(1, 1, &last)).unwrap();
    assert_eq!(contents(&mirror)["f"], b"\0\0");

    mirror.apply(&entry(1, 2, &refused)).unwrap();
    mirror.apply(&entry(1, 3, &last)).unwrap();
    mirror.apply(&entry(1, 4, &first)).unwrap();
    assert_eq!(contents(&mirror)["f"], b"ab");
}

#[test]
fn random_input_is_parsed_without_a_panic() {
    let mut random = Random(1);
    for _ in 0..5_000 {
        let length = random.below(60);
        let input = Vec::from_iter((0..length).map(|_| random.below(7) as u8));
        crate::fuzz(&input);
    }
}
