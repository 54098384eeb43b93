//! Paged stores. All other rules apply to them too, because recovery loads and checks every page.

use super::{A, B, Build, Make, StoreUnderTest, events, head, recover};
use crate::{Event, LoadEntries, Op, RecoveredEntry, RecoveredPage, Summary};
use alloc::boxed::Box;
use alloc::vec::Vec;
use packhorse_model::{EntryKey, Head, HeadFlags, Overlay, QueueId, ShardId};

pub(super) fn load_entries<S: StoreUnderTest>(
    store: &mut S,
    shard: u16,
    load: LoadEntries,
) -> Vec<RecoveredEntry> {
    store.handle(ShardId(shard)).load_entries(load);
    store.settle();
    let answer = events(store, shard)
        .into_iter()
        .find_map(|event| match event {
            Event::EntriesLoaded(loaded) if loaded.load == load => Some(loaded.entries),
            _ => None,
        });
    answer.expect("a load is answered")
}

/// Loads the entries of a page, and checks its summaries against them.
pub(super) fn entries_of<S: StoreUnderTest>(
    store: &mut S,
    shard: u16,
    page: &RecoveredPage,
) -> Vec<RecoveredEntry> {
    let mut all = Vec::new();
    for &summary @ Summary {
        level, first, last, ..
    } in &page.levels
    {
        let mut entries = load_entries(
            store,
            shard,
            LoadEntries {
                queue: page.queue,
                level,
                first,
                last,
                count: 1 << 20,
            },
        );
        entries.retain(|entry| {
            page.sequences
                .iter()
                .any(|range| range.contains(&entry.key.sequence))
        });

        let mut actual = Summary::new(level);
        for entry in entries.iter() {
            actual.add(entry.key.sequence, &entry.head, entry.content.length());
        }
        let Summary {
            count,
            bytes,
            delayed,
            ..
        } = actual;
        actual.merge(&summary);
        assert_eq!(
            Summary {
                count,
                bytes,
                delayed: delayed.max(summary.delayed),
                ..actual
            },
            summary
        );
        all.append(&mut entries);
    }

    assert_eq!(
        page.sequences.iter().cloned().flatten().count(),
        all.len(),
        "a page names exactly its entries"
    );
    all
}

/// A load returns the first entries of one level and range as they are now, and a start summarizes
/// what is left.
pub fn entries_are_loaded_by_range_and_level<S: StoreUnderTest>(make: Make<'_, S>) {
    let mut store = make(1);
    recover(&mut store, 1);
    if !store.handle(ShardId(0)).is_paged() {
        return;
    }

    let mut batch = Build::default()
        .queue(A, "a")
        .queue(B, "b")
        .enqueue(B, 12, b"other");
    for sequence in 0..100 {
        let flags = if sequence == 14 {
            HeadFlags::default()
        } else {
            HeadFlags::PERSISTENT.with(HeadFlags::DELAYED)
        };
        let head = Head {
            arrived_ms: 500 - sequence,
            flags,
            ..head(4 + sequence as u8 % 2)
        };
        batch = batch.enqueue_at(A, sequence, head, b"body", !head.persistent());
    }
    batch.submit(&mut store, 0);
    store.settle();

    let overlay = Some(Box::new(Overlay {
        annotations: "note".into(),
        dead_letter: None,
    }));
    let redeliver = |sequence| Op::Redeliver {
        entry: EntryKey { queue: A, sequence },
        deliveries: 2,
        attempts: 1,
        overlay: overlay.clone(),
    };
    Build::default()
        .acknowledge(A, 12)
        .op(redeliver(14))
        .op(redeliver(16))
        .submit(&mut store, 0);
    store.settle();

    let load = LoadEntries {
        queue: A,
        level: 4,
        first: 13,
        last: 18,
        count: 9,
    };
    let entries = load_entries(&mut store, 0, load);
    let found = Vec::from_iter(entries.iter().map(|entry| {
        (
            entry.key.sequence,
            entry.deliveries,
            entry.attempts,
            &entry.overlay,
        )
    }));
    assert_eq!(
        found,
        [
            (14, 2, 1, &overlay),
            (16, 2, 1, &overlay),
            (18, 0, 0, &None)
        ]
    );
    assert_eq!(
        load_entries(&mut store, 0, LoadEntries { count: 2, ..load }),
        entries[..2]
    );
    assert_eq!(
        load_entries(
            &mut store,
            0,
            LoadEntries {
                queue: QueueId(99),
                ..load
            }
        ),
        []
    );

    let found = recover(&mut store.restart(1), 1);
    assert_eq!(
        found.sequences(A),
        Vec::from_iter((0..100).filter(|sequence| ![12, 14].contains(sequence)))
    );
    assert_eq!(*found.entry(A, 16), entries[1]);
}
