//! A journal on a tenure passes the contract of all stores. A thread stands in for Raft: it commits
//! each proposal at once, and a crash drops those that it has not taken.

use super::*;
use crate::tenure::Tenure;
use crate::timing::Timing;
use packhorse_disk::{DiskStore, Lock, OpenOptions, Safeguards, ShardStore};
use packhorse_model::ShardId;
use packhorse_store::contract::{FEW, StoreUnderTest};
use packhorse_store::{Remember, Store, UncleanExit};
use std::time::Instant;
use tempfile::TempDir;
use tokio::sync::oneshot;

struct Committer {
    tenure: Arc<Tenure>,
    stop: Option<oneshot::Sender<()>>,
    thread: Option<std::thread::JoinHandle<()>>,
}

impl Committer {
    fn start(mirror: Arc<Mirror>, term: u64) -> Committer {
        let timing = Timing { scale: 1 };
        let tenure = Arc::new(Tenure::new(
            leader(term),
            Arc::clone(&mirror),
            crate::restore::Restorer::idle(),
            timing,
        ));
        let (stop, stopped) = oneshot::channel();

        let source = Arc::clone(&tenure);
        let thread = std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().build();
            runtime.unwrap().block_on(async {
                tokio::select! {
                    () = commit(&source, &mirror) => {}
                    _ = stopped => {}
                }
            });
        });

        Committer {
            tenure,
            stop: Some(stop),
            thread: Some(thread),
        }
    }
}

async fn commit(tenure: &Tenure, mirror: &Mirror) {
    loop {
        let proposal = tenure.next_queued().await;
        let index = mirror.applied().map_or(0, |index| index + 1);
        mirror
            .apply(&entry(tenure.term(), index, &proposal))
            .unwrap();
    }
}

impl Drop for Committer {
    fn drop(&mut self) {
        self.stop = None;
        self.thread.take().unwrap().join().unwrap();
        self.tenure.end();
    }
}

struct Replicated {
    store: DiskStore,
    shards: Vec<ShardStore>,
    committer: Committer,
    mirror: Arc<Mirror>,
    dir: TempDir,
}

fn open(dir: TempDir, mirror: Arc<Mirror>, term: u64, shards: u16) -> Replicated {
    let committer = Committer::start(Arc::clone(&mirror), term);
    let options = OpenOptions {
        segment_bytes: 64 * 1024,
        remember: FEW,
        replicated: Some(committer.tenure.clone()),
        ..OpenOptions::new(dir.path(), shards, 11)
    };

    let (store, shards, _) = DiskStore::open_locked(
        Instant::now(),
        Arc::new(Lock::take(dir.path()).unwrap()),
        &options,
        Safeguards::default(),
        Arc::new(|_| {}),
        UncleanExit::Crash,
        None,
    )
    .unwrap();

    Replicated {
        store,
        shards,
        committer,
        mirror,
        dir,
    }
}

impl StoreUnderTest for Replicated {
    fn handle(&mut self, shard: ShardId) -> &mut dyn Store {
        &mut self.shards[usize::from(shard.0)]
    }

    fn settle(&mut self) {
        self.store.settle().unwrap();
    }

    fn restart(self, shards: u16) -> Replicated {
        let term = self.committer.tenure.term();
        self.store.shutdown().unwrap();
        drop(self.shards);
        drop(self.committer);
        open(self.dir, self.mirror, term + 1, shards)
    }

    fn crash(self, shards: u16, _seed: u64) -> Replicated {
        let term = self.committer.tenure.term();
        drop(self.committer);
        drop(self.store);
        drop(self.shards);
        open(self.dir, self.mirror, term + 1, shards)
    }

    fn remember(&self) -> Remember {
        FEW
    }
}

packhorse_store::contract_tests!(|shards| open(
    tempfile::tempdir().unwrap(),
    Arc::new(empty_mirror()),
    1,
    shards
));
