//! Lanes in the model. It shares their tables with the journal; the contract suite compares those
//! with the memory store.

use super::Model;
use packhorse_model::{EntryKey, LaneId, Origin};
use packhorse_store::{LaneOp, OriginRun, Recovered};
use std::collections::BTreeMap;

/// Lists each local sequence of a run with the origin of its message.
fn expand(run: &OriginRun) -> impl Iterator<Item = (u64, Origin)> {
    run.keys().map(|sequence| {
        (
            sequence,
            Origin {
                route: run.tag.clone(),
                sequence: run.value_of(sequence),
            },
        )
    })
}

impl Model {
    pub(super) fn apply_lane(&mut self, id: LaneId, op: LaneOp) {
        for (sequence, origin) in self.lanes.apply(id, op).iter().flat_map(expand) {
            let entry = self.entries.get_mut(&EntryKey {
                queue: id.queue,
                sequence,
            });
            entry
                .expect("the workload gives origins to entries that exist")
                .origin = Some(origin);
        }
    }

    /// Compares the recovered lanes, origins and keyed values with the model, and describes any
    /// difference. Every shard recovers all values, so they are expected once per shard.
    pub(super) fn lanes_differ(&self, recovered: &[Vec<Recovered>]) -> Option<String> {
        let mut lanes = Vec::new();
        let mut origins = BTreeMap::new();
        let mut values = Vec::new();
        for item in recovered.iter().flatten() {
            match item {
                Recovered::Lane(lane) => lanes.push((**lane).clone()),
                Recovered::Origins { queue, run } => {
                    for (sequence, origin) in expand(run) {
                        let key = EntryKey {
                            queue: *queue,
                            sequence,
                        };
                        origins.insert(key, origin);
                    }
                }
                Recovered::Meta(meta) => values.push(&**meta),
                _ => {}
            }
        }

        lanes.sort_by_key(|lane| lane.id);
        let found = (lanes, origins, values);
        let expected: (Vec<_>, BTreeMap<_, _>, Vec<_>) = (
            self.lanes.iter_after(None).collect(),
            self.entries
                .iter()
                .filter_map(|(key, entry)| Some((*key, entry.origin.clone()?)))
                .collect(),
            recovered
                .iter()
                .flat_map(|_| self.values.iter_after(None))
                .collect(),
        );
        if found == expected {
            return None;
        }
        Some(format!(
            "lanes, origins and values are {found:?} and not {expected:?}"
        ))
    }
}
