//! Tells the other nodes of this node's temporary destinations. A node gets the full list whenever
//! the path to it changes, and after that each creation and deletion.

use super::index::Index;
use super::wire::{Details, Request, Update};
use packhorse_engine::context::Context;
use packhorse_engine::mail::{Caller, Path, Service};
use packhorse_lane::wire::Wire;
use packhorse_model::{BrokerId, QueueName, SortedMap, SortedSet};
use std::collections::VecDeque;

/// The token of the timer and of all updates.
pub(super) const FEED: u64 = 0;
/// How long a creation or deletion waits for a node's acknowledgement. A node that takes longer is
/// *late*, and is not waited for again until it answers.
const ACKNOWLEDGE_MS: u64 = 2_000;
const UPDATE_TIMEOUT_MS: u64 = 10_000;
const RETRY_MS: u64 = 100;
const UPDATE_BYTES: usize = 256 << 10;

/// What each other node has yet to be told. Only the registry's shard uses this.
#[derive(Debug, Default)]
pub(super) struct Feeds {
    /// Counts the changes.
    version: u64,
    feeds: SortedMap<BrokerId, Feed>,
    /// The nodes that have not answered an update.
    asked: SortedSet<BrokerId>,
    waiters: VecDeque<Waiter>,
}

#[derive(Debug)]
struct Feed {
    path: Path,
    unsent: SortedSet<QueueName>,
    has_begun: bool,
    /// The version that the node will have once it acknowledges the updates sent so far.
    sent: u64,
    /// The latest version that the node has acknowledged.
    acknowledged: u64,
    is_late: bool,
}

/// A response that is held back until the other nodes know of all earlier changes.
#[derive(Debug)]
struct Waiter {
    caller: Caller,
    response: bool,
    /// The version to wait for. The next [`Feeds::run`] sets it, so that it includes changes whose
    /// mail was still queued when the request arrived.
    version: Option<u64>,
    deadline_ms: u64,
}

impl Feeds {
    pub(super) fn len(&self) -> usize {
        self.waiters.len()
    }

    pub(super) fn on_changed(&mut self, cx: &mut Context, name: &QueueName) {
        self.version += 1;
        for feed in self.feeds.values_mut() {
            feed.unsent.insert(name.clone());
        }
        schedule(cx, 0);
    }

    /// Responds when the reachable nodes have all changes so far.
    pub(super) fn respond_when_sent(&mut self, cx: &mut Context, caller: Caller, response: bool) {
        // Wait for the calling node even if it was late: it is evidently alive, and must get the
        // changes before the response.
        if let Some(feed) = self.feeds.get_mut(&caller.node) {
            feed.is_late = false;
        }

        let deadline_ms = cx.now.mono_ms() + ACKNOWLEDGE_MS;
        self.waiters.push_back(Waiter {
            caller,
            response,
            version: None,
            deadline_ms,
        });
        schedule(cx, 0);
    }

    /// Handles the result of an update. A failure drops the node's feed, so that the next run sends
    /// the full list.
    pub(super) fn on_response(&mut self, cx: &mut Context, node: BrokerId, is_ok: bool) {
        self.asked.remove(&node);
        match self.feeds.get_mut(&node) {
            Some(feed) if is_ok => {
                feed.acknowledged = feed.sent;
                feed.is_late = false;
            }
            // The path is the same, so an immediate retry would probably fail too.
            Some(feed)
                if feed.has_begun
                    && cx.members.others.get(&node).and_then(|member| member.path)
                        == Some(feed.path) =>
            {
                self.feeds.remove(&node);
                return schedule(cx, RETRY_MS);
            }
            _ => drop(self.feeds.remove(&node)),
        }
        schedule(cx, 0);
    }

    /// Sends what is due, and answers the waiters.
    pub(super) fn run(&mut self, cx: &mut Context, index: &Index) {
        self.send_updates(cx, index);
        self.answer_waiters(cx);
    }

    /// Sends the next update to each reachable node that has changes to get and no update
    /// unanswered. A node with a new path starts over with the full list.
    fn send_updates(&mut self, cx: &mut Context, index: &Index) {
        let members = cx.members.clone();
        let path_to = |node: &BrokerId| members.others.get(node)?.path;
        self.feeds
            .retain(|node, feed| path_to(node) == Some(feed.path));

        for &node in members.others.keys() {
            let Some(path) = path_to(&node) else {
                continue;
            };

            let feed = self.feeds.entry(node).or_insert_with(|| {
                let unsent = index.names_at(cx.storage.broker_id());
                Feed {
                    path,
                    unsent,
                    has_begun: false,
                    sent: 0,
                    acknowledged: 0,
                    is_late: false,
                }
            });
            let is_due = !feed.has_begun || !feed.unsent.is_empty();
            if is_due && self.asked.insert(node) {
                let update = Request::Update(feed.next_update(index, self.version));
                cx.call(
                    node,
                    Service::Temporary,
                    FEED,
                    UPDATE_TIMEOUT_MS,
                    update.encode(),
                );
            }
        }
    }

    /// Answers the waiters in order. Each waits until all nodes have acknowledged its version, or
    /// until its deadline marks the remaining nodes as late.
    fn answer_waiters(&mut self, cx: &mut Context) {
        let new = self
            .waiters
            .iter_mut()
            .rev()
            .take_while(|waiter| waiter.version.is_none());
        for waiter in new {
            waiter.version = Some(self.version);
        }

        while let Some(&Waiter {
            caller,
            response,
            version,
            deadline_ms,
        }) = self.waiters.front()
        {
            for feed in self
                .feeds
                .values_mut()
                .filter(|feed| !feed.is_late && Some(feed.acknowledged) < version)
            {
                if cx.now.mono_ms() < deadline_ms {
                    return cx.set_timer(Service::Temporary, FEED, Some(deadline_ms));
                }
                feed.is_late = true;
            }
            cx.respond(caller, response.encode());
            self.waiters.pop_front();
        }
    }
}

/// Schedules [`Feeds::run`]. Going through a timer puts all changes of one turn into one update.
pub(super) fn schedule(cx: &mut Context, after_ms: u64) {
    cx.set_timer(Service::Temporary, FEED, Some(cx.now.mono_ms() + after_ms));
}

impl Feed {
    /// Takes as many unsent names as fit into one update. A name that is no longer in the index is
    /// sent as a deletion.
    fn next_update(&mut self, index: &Index, version: u64) -> Update {
        let mut changes = Vec::new();
        let mut bytes = 0;
        while bytes < UPDATE_BYTES
            && let Some(name) = self.unsent.pop_first()
        {
            let details = index.get(&name).map(|info| Details {
                alias: info.alias.to_string(),
                creator: info.creator.as_deref().map(Into::into),
                created_ms: info.created_ms,
            });
            bytes += name.as_str().len() + details.encode().len();
            changes.push((name, details));
        }

        let is_last = self.unsent.is_empty();
        if is_last {
            self.sent = version;
        }
        let is_first = !self.has_begun;
        self.has_begun = true;
        Update {
            is_first,
            is_last,
            changes,
        }
    }
}
