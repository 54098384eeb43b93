//! Carries advisories between nodes. A node that has watchers polls the others, which keep a feed
//! for it meanwhile.

use packhorse_engine::context::Context;
use packhorse_engine::mail::{Advisory, AdvisoryKind, Caller, MAX_CALL_BYTES, Service};
use packhorse_lane::wire::Wire;
use packhorse_model::{BrokerId, SortedMap};
use std::collections::VecDeque;
use std::sync::Arc;

/// How long a poll waits for its answer, and a feed for its next poll.
const TIMEOUT_MS: u64 = 5_000;
/// The limit on a feed's unread events. A larger feed is dropped, and its node gets a full list at
/// its next poll.
const MAX_FEED_BYTES: usize = 16 << 20;

packhorse_lane::wire_struct! {
    pub(super) struct Batch {
        /// This batch begins a full list, which replaces all that the node has reported before.
        pub(super) restarts: bool,
        pub(super) events: Vec<Advisory>,
    }
}

#[derive(Default)]
struct Feed {
    kinds: u8,
    polled_ms: u64,
    events: VecDeque<Arc<Advisory>>,
    bytes: usize,
}

#[derive(Default)]
pub(super) struct Feeds(SortedMap<BrokerId, Feed>);

impl Feeds {
    /// Drops the feeds that are no longer polled, and returns the kinds that the others want.
    pub(super) fn kinds(&mut self, now_ms: u64) -> u8 {
        self.0
            .retain(|_, feed| now_ms < feed.polled_ms + TIMEOUT_MS);
        self.0.values().fold(0, |kinds, feed| kinds | feed.kinds)
    }

    pub(super) fn push(&mut self, event: &Arc<Advisory>) {
        for feed in self.0.values_mut() {
            // Events of connections and links always go out, to keep the other node's roster
            // complete.
            let is_wanted =
                event.kind <= AdvisoryKind::Consumer || feed.kinds & event.kind.bit() != 0;
            if is_wanted {
                feed.bytes += event.encode().len();
                feed.events.push_back(event.clone());
            }
        }
        self.0.retain(|_, feed| feed.bytes <= MAX_FEED_BYTES);
    }

    /// Answers another node's poll. A new feed begins with `present`. Returns whether the caller
    /// wants other kinds than before.
    pub(super) fn answer<'a>(
        &mut self,
        cx: &mut Context,
        caller: Caller,
        mut poll: &[u8],
        present: impl Iterator<Item = &'a Arc<Advisory>>,
    ) -> bool {
        let (kinds, continues): (u8, bool) = Wire::get(&mut poll).unwrap_or_default();
        let previous = self.0.remove(&caller.node);
        let known = if continues { previous } else { None };
        let mut batch = Batch {
            restarts: known.is_none(),
            events: Vec::new(),
        };
        let mut bytes = 0;
        let mut feed = known.unwrap_or_else(|| Feed {
            events: present.cloned().collect(),
            ..Feed::default()
        });

        while bytes < MAX_CALL_BYTES / 2
            && let Some(event) = feed.events.pop_front()
        {
            let length = event.encode().len();
            bytes += length;
            // Skip an event so large that it could push the response over the size limit.
            if length < MAX_CALL_BYTES / 3 {
                batch.events.push(Arc::unwrap_or_clone(event));
            }
        }
        cx.respond(caller, batch.encode());

        let has_changed = feed.kinds != kinds;
        feed.kinds = kinds;
        feed.polled_ms = cx.now.mono_ms();
        feed.bytes = feed.bytes.saturating_sub(bytes);
        self.0.insert(caller.node, feed);
        has_changed
    }
}

#[derive(Default)]
struct Poll {
    /// The call that has no response yet.
    token: Option<u64>,
    /// No response has been missed.
    continues: bool,
}

#[derive(Default)]
pub(super) struct Polls {
    nodes: SortedMap<BrokerId, Poll>,
    last_token: u64,
}

impl Polls {
    /// Polls for these kinds. Returns the nodes that are no longer polled.
    pub(super) fn update(&mut self, cx: &mut Context, kinds: u8) -> Vec<BrokerId> {
        let members = cx.members.clone();
        if kinds != 0 {
            for node in members.others.keys() {
                let poll = self.nodes.entry(*node).or_default();
                if poll.token.is_none() {
                    self.last_token += 1;
                    poll.token = Some(self.last_token);
                    cx.call(
                        *node,
                        Service::Advisories,
                        self.last_token,
                        TIMEOUT_MS,
                        (kinds, poll.continues).encode(),
                    );
                }
            }
        }

        self.nodes
            .extract_if(.., |node, _| {
                kinds == 0 || !members.others.contains_key(node)
            })
            .map(|(node, _)| node)
            .collect()
    }

    /// Returns the batch of a current poll. A node that does not answer counts as having no
    /// clients.
    pub(super) fn on_response(
        &mut self,
        node: BrokerId,
        token: u64,
        payload: Option<&[u8]>,
    ) -> Option<Batch> {
        let poll = self
            .nodes
            .get_mut(&node)
            .filter(|poll| poll.token == Some(token))?;
        let batch = payload.and_then(|mut payload| Batch::get(&mut payload).ok());
        *poll = Poll {
            token: None,
            continues: batch.is_some(),
        };
        Some(batch.unwrap_or(Batch {
            restarts: true,
            events: Vec::new(),
        }))
    }
}
