//! What the store's thread reports to the shards.

use crate::{Error, ErrorKind};
use packhorse_model::ShardId;
use packhorse_store::{Event, Failure, StoreStatus};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};

pub(super) type Wake = Arc<dyn Fn(ShardId) + Send + Sync>;

const POISONED: &str = "a panic ends the process";

/// With more unflushed bytes than this, a commit wakes all shards.
const BACKLOG_BYTES: u64 = 1 << 20;

/// Finished requests and their answers.
#[derive(Default)]
pub(super) struct Completion {
    pub(super) requests: usize,
    /// The sum of what was passed to [`Shared::begin_request`].
    pub(super) bytes: u64,
    pub(super) events: Vec<(ShardId, Event)>,
}

#[derive(Default)]
struct State {
    /// By shard.
    events: Vec<Vec<Event>>,
    /// Requests that have begun and are not complete.
    requests: usize,
    unflushed_bytes: u64,
    status: StoreStatus,
    failure: Option<Error>,
}

impl State {
    fn check(&self) -> Result<(), Error> {
        match &self.failure {
            Some(error) => Err(error.clone()),
            None => Ok(()),
        }
    }
}

pub(super) struct Shared {
    shards: u16,
    state: Mutex<State>,
    idle: Condvar,
    wake: Wake,
}

impl Shared {
    pub(super) fn new(shards: u16, wake: Wake) -> Shared {
        let state = Mutex::new(State {
            events: vec![Vec::new(); shards.into()],
            ..State::default()
        });
        Shared {
            shards,
            state,
            idle: Condvar::new(),
            wake,
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect(POISONED)
    }

    pub(super) fn begin_request(&self, bytes: u64) {
        let mut state = self.lock();
        state.requests += 1;
        state.unflushed_bytes += bytes;
    }

    /// Ends requests, passes their events to the shards, and wakes those.
    pub(super) fn complete(&self, completion: Completion) {
        let Completion {
            requests,
            bytes,
            events,
        } = completion;
        let mut state = self.lock();

        // A shard that has submitted nothing may still be withholding credit because of the
        // backlog.
        let wakes_all = bytes > 0 && state.unflushed_bytes > BACKLOG_BYTES;
        state.requests -= requests;
        state.unflushed_bytes -= bytes;

        for (shard, event) in events {
            let events = &mut state.events[usize::from(shard.0)];
            // A durable ticket implies the earlier ones.
            if let Event::Durable { .. } = event {
                events.pop_if(|last| matches!(last, Event::Durable { .. }));
            }
            events.push(event);
        }

        let due: Vec<u16> = (0..self.shards)
            .filter(|&shard| wakes_all || !state.events[usize::from(shard)].is_empty())
            .collect();
        let is_idle = state.requests == 0;
        drop(state);

        for shard in due {
            (self.wake)(ShardId(shard));
        }
        if is_idle {
            self.idle.notify_all();
        }
    }

    pub(super) fn broadcast(&self, event: &Event) {
        let events = (0..self.shards)
            .map(|shard| (ShardId(shard), event.clone()))
            .collect();
        self.complete(Completion {
            events,
            ..Completion::default()
        });
    }

    /// Records the error that has stopped the store, and wakes all shards. Only a failed statement
    /// becomes an event. Other errors reach the process through the lease.
    pub(super) fn fail(&self, error: Error) {
        if error.kind == ErrorKind::Failed {
            self.broadcast(&Event::Failed(Failure {
                what: error.text.clone(),
            }));
        }

        self.lock().failure = Some(error);
        self.idle.notify_all();
        for shard in 0..self.shards {
            (self.wake)(ShardId(shard));
        }
    }

    pub(super) fn check(&self) -> Result<(), Error> {
        self.lock().check()
    }

    /// Waits until all requests are complete or the store has failed.
    pub(super) fn settle(&self) -> Result<(), Error> {
        let state = self.idle.wait_while(self.lock(), |state| {
            state.requests > 0 && state.failure.is_none()
        });
        state.expect(POISONED).check()
    }

    pub(super) fn poll(&self, shard: ShardId, out: &mut Vec<Event>) {
        out.append(&mut self.lock().events[usize::from(shard.0)]);
    }

    pub(super) fn unflushed_bytes(&self) -> u64 {
        self.lock().unflushed_bytes
    }

    pub(super) fn status(&self) -> StoreStatus {
        self.lock().status
    }

    pub(super) fn set_status(&self, status: StoreStatus) {
        self.lock().status = status;
    }
}
