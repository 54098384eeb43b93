//! Runs the store contract against the journal on the simulated disk.

use packhorse_journal::sim::{CrashMode, Sim, SimDisk, SimStore};
use packhorse_journal::{Options, Paging, Safeguards};
use packhorse_model::{Now, ShardId};
use packhorse_store::contract::{FEW, StoreUnderTest};
use packhorse_store::{Remember, Store, UncleanExit};

#[derive(Clone, Copy, PartialEq)]
enum Mode {
    Plain,
    Paged,
    /// Paged, with the smallest segments, and compacted whenever one is sparse.
    Compacted,
}

struct Journal {
    sim: Sim,
    handles: Vec<SimStore>,
    mode: Mode,
}

fn open(disk: SimDisk, shards: u16, mode: Mode) -> Journal {
    let paged = mode != Mode::Plain;
    let segment_bytes = if mode == Mode::Compacted {
        16 * 1024
    } else {
        64 * 1024
    };
    let options = Options {
        segment_bytes,
        remember: FEW,
        slice_operations: 2,
        ..Options::new(shards, 7)
    };
    let now = Now {
        mono_us: 0,
        wall_ms: 1_000_000,
    };

    let safeguards = Safeguards {
        paged,
        paging: paged.then(|| Paging::new(3, 0)),
        compaction_allowance: (mode == Mode::Compacted).then_some(0),
        ..Safeguards::default()
    };

    let (sim, _) = Sim::open_with(disk, &options, safeguards, now, UncleanExit::Crash)
        .unwrap_or_else(|(error, _)| panic!("{error}"));
    let handles = (0..shards)
        .map(|shard| sim.handle(ShardId(shard)))
        .collect();
    Journal { sim, handles, mode }
}

impl StoreUnderTest for Journal {
    fn handle(&mut self, shard: ShardId) -> &mut dyn Store {
        &mut self.handles[usize::from(shard.0)]
    }

    fn settle(&mut self) {
        self.sim.settle();
        if self.mode == Mode::Compacted {
            self.sim.advance(self.sim.now().mono_us + 20_000);
            self.sim.settle();
        }
    }

    fn restart(self, shards: u16) -> Journal {
        open(self.sim.stop(), shards, self.mode)
    }

    fn crash(self, shards: u16, seed: u64) -> Journal {
        // Let some of the pending disk operations run before the crash.
        for _ in 0..seed % 5 {
            // This mode has let the background work finish, and the next event may be a timer
            // seconds away.
            if self.mode == Mode::Compacted && self.sim.quiet() {
                break;
            }
            self.sim.step(&mut |_, _, _| {});
        }
        let mode = [
            CrashMode::Lose,
            CrashMode::Torn(512),
            CrashMode::Torn(4096),
            CrashMode::Kill,
        ][seed as usize % 4];
        open(self.sim.disk().crash(mode, seed), shards, self.mode)
    }

    fn pass(&mut self, ms: u64) -> bool {
        self.sim.advance(self.sim.now().mono_us + ms * 1000);
        true
    }

    fn remember(&self) -> Remember {
        FEW
    }
}

packhorse_store::contract_tests!(|shards| open(
    SimDisk::new(u64::from(shards)),
    shards,
    Mode::Plain
));

mod paged {
    use super::*;

    packhorse_store::contract_tests!(|shards| open(
        SimDisk::new(u64::from(shards)),
        shards,
        Mode::Paged
    ));
}

mod compacted {
    use super::*;

    packhorse_store::contract_tests!(|shards| open(
        SimDisk::new(u64::from(shards)),
        shards,
        Mode::Compacted
    ));
}
