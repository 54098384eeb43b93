//! Reads what the brokers have retained, and records it for the checker.

use super::{Replay, call, with_retention};
use crate::books::queue_name;
use crate::message::find_bodies;
use crate::topics::{identify_published, subscription_name};
use crate::world::World;
use packhorse_broker::{
    Command, Reply, RetainedCommand, RetainedRange, RetainedReply, RetainedReport, RetainedSlice,
    RetentionReport,
};
use packhorse_history::{Event, MessageId};

/// Covers the start of the body, which identifies a message.
const CONTENT_BYTES: u64 = 4096;

/// The retained messages of one existing or deleted queue.
struct List {
    host: usize,
    queue: RetentionReport,
    messages: Vec<RetainedReport>,
}

/// Begins an audit, in which the survey finds the waiting messages.
pub(in crate::world) fn begin_audit(world: &mut World) {
    if world
        .retention
        .as_ref()
        .is_some_and(|retention| !retention.may_trim)
    {
        world.history().put(&Event::Audit { start: true });
    }
}

/// Records all outcomes, and the copies that the replays have made.
pub(in crate::world) fn complete_audit(world: &mut World) {
    with_retention(world, |world, retention| {
        // A purge empties the targets for the end of the run, and retains their messages.
        for replay in &retention.replays {
            for host in 0..world.hosts.len() {
                let purge = Command::QueuePurge {
                    name: replay.target.clone(),
                    by: None,
                };
                call(world, host, purge)?;
            }
        }

        let lists = read_lists(world, retention.changes.is_some())?;
        if !retention.may_trim {
            record_outcomes(world, &lists);
        }
        for replay in &retention.replays {
            record_copies(world, replay, &lists);
        }

        Ok(())
    });
}

/// Audits the empty queues. Then erases all messages, so that the brokers must release everything.
pub(in crate::world) fn finish(world: &mut World) {
    begin_audit(world);
    with_retention(world, |world, retention| {
        let lists = read_lists(world, retention.changes.is_some())?;
        if !retention.may_trim {
            record_outcomes(world, &lists);
        }
        if !retention.may_trim && retention.changes.is_none() {
            check_subscriptions(world, &lists);
        }

        for list in lists {
            let sequences = list
                .messages
                .iter()
                .map(|retained| retained.message.sequence)
                .collect();
            ask(
                world,
                list.host,
                RetainedCommand::Erase(list.queue.id, sequences),
            )?;
        }

        Ok(())
    });

    world.retention = None;
}

fn record_outcomes(world: &mut World, lists: &[List]) {
    for list in lists {
        if !world.hosts[list.host]
            .queue_names()
            .contains(&list.queue.name)
        {
            continue;
        }

        let queue = queue_name(list.host, &list.queue.name);
        for retained in &list.messages {
            let Some(message) = identify(retained) else {
                continue;
            };

            world.history().put(&Event::Outcome {
                message,
                queue: &queue,
                kind: retained.outcome,
                reason: retained.reason,
                delivery_count: retained.message.deliveries,
            });
        }
    }

    world.history().put(&Event::Audit { start: false });
}

/// Compares the outcomes of each durable subscription with what its consumers have received.
fn check_subscriptions(world: &mut World, lists: &[List]) {
    let topics = &world.books.topics;
    for (index, listener) in topics.listeners.iter().enumerate() {
        if !listener.is_durable {
            continue;
        }

        // Each protocol builds the queue's name around that of the subscription.
        let name = subscription_name(index);
        let is_own = |list: &&List| {
            let mut words = list.queue.name.split(|c: char| !c.is_alphanumeric());
            words.any(|word| word == name)
        };

        let mut outcomes = Vec::new();
        for retained in lists.iter().filter(is_own).flat_map(|list| &list.messages) {
            if let Some(message) = retained
                .message
                .content
                .as_deref()
                .and_then(identify_published)
            {
                outcomes.push((message.sequence, retained.outcome));
            }
        }

        if let Some(what) = topics.oracle.outcome_violation(index, &outcomes) {
            world.breaches.push(crate::Breach::new("I16", what));
        }
    }
}

fn record_copies(world: &mut World, replay: &Replay, lists: &[List]) {
    for list in lists.iter().filter(|list| list.queue.name == replay.target) {
        for message in list.messages.iter().filter_map(identify) {
            world.history().put(&Event::Replayed {
                message,
                queue: &replay.target,
            });
        }
    }

    if replay.messages.is_some() {
        world.history().put(&replay.event());
    }
}

/// Returns `None` if the message is damaged, or belongs to a workload with other bodies.
fn identify(retained: &RetainedReport) -> Option<MessageId> {
    let mut found = None;
    find_bodies(retained.message.content.as_deref()?, |_, _, message| {
        found = Some(message)
    });
    found
}

/// If messages `may_expire`, a list can shrink while it is read.
fn read_lists(world: &mut World, may_expire: bool) -> Result<Vec<List>, String> {
    let mut lists = Vec::new();
    for host in 0..world.hosts.len() {
        for shard in 0..world.hosts[host].setup.shards {
            let reply = world.ask(host, shard, RetainedCommand::Queues(None).into());
            let Some(Reply::Retained(RetainedReply::Queues(queues))) = reply else {
                return Err(format!("not a list of queues: {reply:?}"));
            };

            for queue in queues {
                lists.push(read_list(world, host, queue, may_expire)?);
            }
        }
    }

    Ok(lists)
}

fn read_list(
    world: &mut World,
    host: usize,
    queue: RetentionReport,
    may_expire: bool,
) -> Result<List, String> {
    let mut range = RetainedRange {
        content_bytes: CONTENT_BYTES,
        ..RetainedRange::default()
    };

    let mut messages = Vec::new();
    loop {
        let slice = ask(world, host, RetainedCommand::Scan(queue.id, range.clone()))?;
        messages.extend(slice.messages);
        let Some(next) = slice.next else { break };
        range.from = next;
    }

    let listed = messages.len() as u64;
    if listed > queue.messages || (listed < queue.messages && !may_expire) {
        let what = format!(
            "{} lists {} messages, but reports {queue:?}",
            world.hosts[host].name,
            messages.len()
        );
        world.breaches.push(crate::Breach::new("retention", what));
    }

    Ok(List {
        host,
        queue,
        messages,
    })
}

fn ask(world: &mut World, host: usize, command: RetainedCommand) -> Result<RetainedSlice, String> {
    match call(world, host, command.into())? {
        Reply::Retained(RetainedReply::Slice(slice)) => Ok(*slice),
        other => Err(format!("not a slice of retained messages: {other:?}")),
    }
}
