//! The store contract: a suite of rules that every store must pass. Enabled by the `contract`
//! feature, for tests.
//!
//! A store implements [`StoreUnderTest`] to say how it is settled, restarted and crashed, and
//! `contract_tests!` generates one test per rule. The rules must not depend on how a store works.

use self::found::{Found, not_in_memory, recover};
use crate::{Batch, Event, Load, Loaded, LoadedBody, Op, RESERVE, Remember, Store, Stored, Ticket};
use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;
use packhorse_model::{
    ContentFormat, DeadLetter, EntryKey, Head, HeadFlags, Overlay, QueueId, QueueName,
    QueueSettings, Reason, Sequence, ShardId,
};

/// Limits low enough that the rules exercise eviction. See [`StoreUnderTest::remember`].
pub const FEW: Remember = Remember {
    branches_ms: 600_000,
    branches_max: 40,
    sessions_ms: 500_000,
    sessions_max: 30,
    gaps_max: 5,
    producers_ms: 400_000,
    producers_max: 20,
    ids_ms: 300_000,
    ids_max: 25,
};

/// The interface through which the rules control a store.
pub trait StoreUnderTest: Sized {
    /// The handle of a shard.
    fn handle(&mut self, shard: ShardId) -> &mut dyn Store;

    /// Blocks until all submitted batches are durable and all loads are answered, so that each
    /// handle's next [`Store::poll`] reports them.
    fn settle(&mut self);

    /// Shuts down gracefully, which makes all submitted batches durable, and restarts with `shards`
    /// shards.
    fn restart(self, shards: u16) -> Self;

    /// Crashes and restarts with `shards` shards. Batches that were not durable may be lost, as far
    /// as the contract allows. `seed` determines which.
    fn crash(self, shards: u16, seed: u64) -> Self;

    /// Advances broker time by `ms` and runs the store's background work. Returns false if the
    /// store's clock cannot be moved, in which case the rules skip their time-dependent checks.
    fn pass(&mut self, ms: u64) -> bool {
        let _ = ms;
        false
    }

    /// Returns the store's limits on remembered state. Low counts make the rules faster.
    fn remember(&self) -> Remember {
        Remember::default()
    }
}

/// Creates an empty store in its first run, with the given number of shards.
pub type Make<'a, S> = &'a mut dyn FnMut(u16) -> S;

/// Generates one test per rule. Call `contract_tests!(|shards| MyStore::new(shards));` in a test
/// module.
///
/// For a store whose rules must share a server, `contract_tests!(list of MyStore)` is an array of
/// each rule's name and function.
#[macro_export]
macro_rules! contract_tests {
    (list of $store:ty) => {
        $crate::contract_tests! { @rules [list $store] }
    };
    ($make:expr) => {
        $crate::contract_tests! { @rules [$make] }
    };
    (@rules [$($target:tt)+]) => {
        $crate::contract_tests! { @ $($target)+;
            a_first_start_is_empty, tickets_count_by_one_and_durable_is_a_prefix, what_is_settled_survives_a_crash,
            a_batch_is_all_or_nothing_and_in_order, entries_come_back_as_they_were, acknowledged_is_gone,
            redeliver_keeps_numbers_and_overlay, relocate_moves_by_reference_across_shards,
            a_relocated_entry_is_in_one_place_at_any_crash, loads_are_ascending_complete_and_of_one_level,
            numbers_jump_at_each_start, queue_ids_are_not_used_again, settings_change, volatile_is_skipped,
            transient_queues_use_no_ordinary_ids, shared_content_lasts_as_long_as_any_entry,
            a_mark_makes_suspects_of_its_range_once, an_exact_mark_names_what_is_blamed,
            an_exact_mark_of_some_age_blames_nobody, one_that_has_passed_keeps_its_count,
            cleared_marks_flag_nothing, starts_add_one_delivery_in_all,
            a_stop_in_order_clears_all_suspects, a_deleted_queue_takes_its_entries, large_files_are_whole_once_synced,
            an_aborted_large_file_leaves_nothing, recovery_comes_in_pages_queues_first, shards_may_change_between_starts,
            a_second_crash_right_after_the_first_changes_nothing, any_history_folds_to_the_same_facts,
            a_commit_happens_in_all_queues, a_commit_brings_back_what_was_returned, operations_ahead_belong_to_their_commit,
            operations_ahead_of_nothing_are_dropped_at_a_start, a_prepared_branch_survives,
            a_prepared_branch_follows_its_queues_to_other_shards, a_decision_commits_what_was_prepared,
            what_was_removed_comes_back_under_its_number, marks_do_not_touch_what_is_held,
            what_is_held_keeps_its_overlay, branches_are_apart, a_part_is_rolled_back_by_force,
            a_branch_without_parts_stays_in_doubt, a_heuristic_outcome_stays_until_it_is_forgotten,
            volatile_work_is_counted_and_lost, a_large_part_is_whole_and_in_order,
            a_crash_between_any_two_records_leaves_one_state, large_files_of_a_branch_stay_until_its_end,
            a_deleted_queue_takes_its_part_of_a_branch, a_part_in_a_deleted_queue_is_nothing,
            what_went_ahead_is_dropped_in_one_queue, a_crash_around_a_drop_leaves_one_state,
            files_of_what_never_will_be_go_at_once,
            outcomes_are_remembered, the_oldest_outcomes_are_forgotten_first, outcomes_are_forgotten_in_time,
            commits_of_sessions_are_remembered, a_session_has_so_many_gaps, the_sessions_used_last_are_remembered,
            sessions_are_forgotten_in_time,
            numbers_of_producers_are_known, a_number_comes_with_its_message, a_producer_has_so_many_gaps,
            the_producers_used_last_are_known, producers_are_forgotten_in_time, numbers_count_with_their_commit,
            numbers_of_branches_count_with_their_decision, ids_come_with_their_messages, the_last_ids_are_known,
            ids_in_transactions_count_with_them,
            floors_outlive_messages_and_queues, an_arrival_and_its_floor_are_atomic, an_origin_lasts_as_long_as_its_entry,
            handovers_last_until_they_are_released, a_message_comes_home_to_its_sequence_number,
            keyed_values_are_set_and_deleted, entries_are_loaded_by_range_and_level,
            a_retained_copy_keeps_its_head_and_outlives_its_queue, every_removal_is_atomic_with_its_copy,
            a_retained_copy_keeps_its_file,
            a_retained_copy_moves_to_another_retention_queue
        }
    };
    (@ list $store:ty; $($rule:ident),+) => {
        [$((stringify!($rule), $crate::contract::$rule as fn($crate::contract::Make<'_, $store>))),+]
    };
    (@ $make:expr; $($rule:ident),+) => {
        $(
            #[test]
            fn $rule() {
                $crate::contract::$rule(&mut $make);
            }
        )+
    };
}

const A: QueueId = QueueId(10);
const B: QueueId = QueueId(11);

fn head(priority: u8) -> Head {
    Head {
        arrived_ms: 1_000,
        ttl_ms: 7,
        message_format: 3,
        priority,
        flags: HeadFlags::PERSISTENT,
        format: ContentFormat::Amqp10,
    }
}

fn name(text: &str) -> QueueName {
    QueueName::new(text).expect("the test's names are valid")
}

/// A batch under construction.
#[derive(Default)]
struct Build(Batch);

impl Build {
    fn queue(mut self, id: QueueId, text: &str) -> Build {
        let op = Op::QueueCreate {
            id,
            name: name(text),
            settings: QueueSettings::default(),
            reserved: RESERVE,
        };
        self.0.push(op);
        self
    }

    fn enqueue(self, queue: QueueId, sequence: Sequence, body: &[u8]) -> Build {
        self.enqueue_at(queue, sequence, head(4), body, false)
    }

    fn enqueue_at(
        mut self,
        queue: QueueId,
        sequence: Sequence,
        head: Head,
        body: &[u8],
        volatile: bool,
    ) -> Build {
        // Long bodies become separate pieces.
        let body = if body.len() < 512 {
            self.0.copy_body(body)
        } else {
            self.0.share_body(Bytes::copy_from_slice(body))
        };
        self.0.push(Op::Enqueue {
            queue,
            sequence,
            head,
            content: Stored::Body(body),
            volatile,
        });
        self
    }

    fn op(mut self, op: Op) -> Build {
        self.0.push(op);
        self
    }

    fn acknowledge(mut self, queue: QueueId, sequence: Sequence) -> Build {
        self.0.acknowledge(queue, sequence);
        self
    }

    fn submit<S: StoreUnderTest>(self, store: &mut S, shard: u16) -> Ticket {
        store.handle(ShardId(shard)).submit(self.0)
    }
}

fn events<S: StoreUnderTest>(store: &mut S, shard: u16) -> Vec<Event> {
    let mut out = Vec::new();
    store.handle(ShardId(shard)).poll(&mut out);
    out
}

fn load<S: StoreUnderTest>(store: &mut S, shards: u16, load: Load) -> Box<Loaded> {
    let shard = load.queue.owner(shards);
    store.handle(shard).load(load);
    store.settle();
    let answer = events(store, shard.0)
        .into_iter()
        .find_map(|event| match event {
            Event::Loaded(loaded) if loaded.load == load => Some(loaded),
            _ => None,
        });
    answer.expect("a load is answered")
}

/// Loads all bodies of one priority level, three at a time.
fn bodies<S: StoreUnderTest>(
    store: &mut S,
    shards: u16,
    queue: QueueId,
    level: u8,
) -> Vec<(Sequence, Vec<u8>)> {
    let mut out: Vec<(Sequence, Vec<u8>)> = Vec::new();
    loop {
        let from = out.last().map_or(0, |(sequence, _)| sequence + 1);
        let loaded = load(
            store,
            shards,
            Load {
                queue,
                level,
                from,
                count: 3,
                bytes: 1 << 20,
            },
        );
        if loaded.bodies.is_empty() {
            return out;
        }

        for LoadedBody { sequence, range } in loaded.bodies {
            assert!(
                out.last().is_none_or(|(last, _)| *last < sequence),
                "bodies come in ascending order"
            );
            let (offset, length) = range.expect("the body is readable");
            out.push((
                sequence,
                loaded.buffer[offset as usize..(offset + length) as usize].to_vec(),
            ));
        }
    }
}

/// Creates a store in which queues A and B are durable.
fn with_queues<S: StoreUnderTest>(make: Make<'_, S>, shards: u16) -> S {
    let mut store = make(shards);
    recover(&mut store, shards);
    Build::default()
        .queue(A, "a")
        .queue(B, "b")
        .submit(&mut store, 0);
    store.settle();
    events(&mut store, 0);
    store
}

fn overlay(text: &str) -> Box<Overlay> {
    Box::new(Overlay {
        annotations: Bytes::copy_from_slice(text.as_bytes()),
        dead_letter: None,
    })
}

fn dead_letter(sequence: Sequence) -> Box<Overlay> {
    Box::new(Overlay {
        annotations: Bytes::from_static(b"kept"),
        dead_letter: Some(Box::new(DeadLetter {
            reason: Reason::Rejected,
            detail: String::from("why: \u{20ac}"),
            address: name("a"),
            sequence,
            deliveries: 5,
            leaving: false,
        })),
    })
}

fn relocate(from: EntryKey, to: EntryKey) -> Op {
    Op::Relocate {
        from,
        to,
        head: head(9),
        deliveries: 2,
        attempts: 1,
        overlay: dead_letter(from.sequence),
    }
}

mod batches;
mod entries;
mod found;
mod histories;
pub(crate) mod ids;
mod lanes;
mod large_files;
mod paging;
pub(crate) mod producers;
mod queues;
mod recovery;
mod remembered;
mod retention;
mod sharing;
mod suspects;
mod transactions;
pub use batches::*;
pub use entries::*;
pub use histories::any_history_folds_to_the_same_facts;
pub use ids::{
    ids_come_with_their_messages, ids_in_transactions_count_with_them, the_last_ids_are_known,
};
pub use lanes::*;
pub use large_files::*;
pub use paging::entries_are_loaded_by_range_and_level;
pub use producers::{
    a_number_comes_with_its_message, a_producer_has_so_many_gaps, numbers_count_with_their_commit,
    numbers_of_branches_count_with_their_decision, numbers_of_producers_are_known,
    producers_are_forgotten_in_time, the_producers_used_last_are_known,
};
pub use queues::*;
pub use recovery::*;
pub use remembered::{
    a_session_has_so_many_gaps, commits_of_sessions_are_remembered, outcomes_are_forgotten_in_time,
    outcomes_are_remembered, sessions_are_forgotten_in_time,
    the_oldest_outcomes_are_forgotten_first, the_sessions_used_last_are_remembered,
};
pub use retention::*;
pub use sharing::*;
pub use suspects::{
    a_mark_makes_suspects_of_its_range_once, a_stop_in_order_clears_all_suspects,
    an_exact_mark_names_what_is_blamed, an_exact_mark_of_some_age_blames_nobody,
    cleared_marks_flag_nothing, one_that_has_passed_keeps_its_count,
    starts_add_one_delivery_in_all,
};
pub use transactions::deleted::{
    a_deleted_queue_takes_its_part_of_a_branch, a_part_in_a_deleted_queue_is_nothing,
};
pub use transactions::dropped::{
    a_crash_around_a_drop_leaves_one_state, files_of_what_never_will_be_go_at_once,
    what_went_ahead_is_dropped_in_one_queue,
};
pub use transactions::heuristics::{
    a_branch_without_parts_stays_in_doubt, a_heuristic_outcome_stays_until_it_is_forgotten,
    a_part_is_rolled_back_by_force,
};
pub use transactions::large_files::large_files_of_a_branch_stay_until_its_end;
pub use transactions::prepared::{
    a_decision_commits_what_was_prepared, a_prepared_branch_follows_its_queues_to_other_shards,
    a_prepared_branch_survives, branches_are_apart, marks_do_not_touch_what_is_held,
    what_is_held_keeps_its_overlay, what_was_removed_comes_back_under_its_number,
};
pub use transactions::recovery::{
    a_crash_between_any_two_records_leaves_one_state, a_large_part_is_whole_and_in_order,
    volatile_work_is_counted_and_lost,
};
pub use transactions::{
    a_commit_brings_back_what_was_returned, a_commit_happens_in_all_queues,
    operations_ahead_belong_to_their_commit, operations_ahead_of_nothing_are_dropped_at_a_start,
};
