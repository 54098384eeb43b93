//! The state that a connection's handles share with its task, and the futures that wait on it.
//!
//! Handles call the state machine directly under one lock, which is never held across an await, a
//! system call or application code. The task is woken once for all that accumulates until it runs.

use crate::Result;
use packhorse_client_core::session::{LinkKey, Machine, Notice, Reply, SessionKey};
use slab::Slab;
use std::collections::BTreeMap;
use std::fmt;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, Waker, ready};

/// The ticket of a command whose result is not awaited.
pub(crate) const DETACHED: u64 = u64::MAX;

/// The state of a ticket.
enum Slot {
    Waiting(Option<Waker>),
    Done(Result<Reply>),
    /// Its [`Confirm`] was dropped before the result came.
    Abandoned,
}

pub(crate) struct State {
    pub(crate) machine: Machine,
    /// The connection's task, unless it has been woken.
    pub(crate) driver: Option<Waker>,
    /// Whether [`crate::Connection::stop`] is in effect.
    pub(crate) is_stopped: bool,
    tickets: Slab<Slot>,
    /// The tasks that wait for a link, each under a unique number.
    waiters: BTreeMap<(LinkKey, u64), Waker>,
    last_waiter: u64,
}

impl State {
    pub(crate) fn next_ticket(&self) -> u64 {
        self.tickets.vacant_key() as u64
    }

    /// Stores the results that the machine reports. Returns the tasks to wake once the lock is
    /// released.
    fn dispatch_notices(&mut self) -> Vec<Waker> {
        let mut wakers = Vec::new();
        while let Some(notice) = self.machine.next_notice() {
            match notice {
                Notice::Done(ticket, result) if ticket != DETACHED => {
                    let slot = &mut self.tickets[ticket as usize];
                    match std::mem::replace(slot, Slot::Done(result)) {
                        Slot::Waiting(waker) => wakers.extend(waker),
                        // The `Confirm` was dropped, so nobody will take the result.
                        _ => {
                            self.tickets.remove(ticket as usize);
                        }
                    }
                }
                Notice::Done(..) => {}
                Notice::Ready(link) => {
                    let of_link = (link, 0)..=(link, u64::MAX);
                    let waiters = self.waiters.extract_if(of_link, |_, _| true);
                    wakers.extend(waiters.map(|(_, waker)| waker));
                }
            }
        }
        wakers
    }
}

#[derive(Clone)]
pub(crate) struct Shared(Arc<Mutex<State>>);

impl Shared {
    pub(crate) fn new(machine: Machine) -> Shared {
        Shared(Arc::new(Mutex::new(State {
            machine,
            driver: None,
            is_stopped: false,
            tickets: Slab::new(),
            waiters: BTreeMap::new(),
            last_waiter: 0,
        })))
    }

    /// Runs `action` under the lock, and afterwards wakes the tasks that it concerns.
    pub(crate) fn with<T>(&self, action: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let result = action(&mut state);

        let wakers = state.dispatch_notices();
        let driver = if state.machine.needs_advance() {
            state.driver.take()
        } else {
            None
        };
        drop(state);

        wakers.into_iter().chain(driver).for_each(Waker::wake);
        result
    }

    pub(crate) fn wake_all(&self) {
        let waiters = self.with(|state| std::mem::take(&mut state.waiters));
        for waker in waiters.into_values() {
            waker.wake();
        }
    }

    /// Returns the future for [`State::next_ticket`], which a command has just used.
    pub(crate) fn issue_ticket(&self, state: &mut State) -> Confirm {
        Confirm {
            shared: self.clone(),
            ticket: Some(state.tickets.insert(Slot::Waiting(None))),
        }
    }

    /// Runs a command with a new ticket. Returns the command's value and the future of the ticket's
    /// result.
    pub(crate) fn start<T>(
        &self,
        command: impl FnOnce(&mut Machine, u64) -> Result<T>,
    ) -> Result<(T, Confirm)> {
        self.with(|state| {
            let ticket = state.next_ticket();
            let value = command(&mut state.machine, ticket)?;
            Ok((value, self.issue_ticket(state)))
        })
    }

    /// Runs a command to its end.
    pub(crate) async fn call(
        &self,
        command: impl FnOnce(&mut Machine, u64) -> Result<()>,
    ) -> Result<Reply> {
        let ((), mut confirm) = self.start(command)?;
        std::future::poll_fn(|cx| confirm.poll_reply(cx)).await
    }

    /// Opens a session or link, and closes it again if that fails or is cancelled.
    pub(crate) async fn open<K: Close>(
        &self,
        command: impl FnOnce(&mut Machine, u64) -> Result<K>,
    ) -> Result<Owned<K>> {
        let (key, opened) = self.start(command)?;
        let owned = Owned {
            shared: self.clone(),
            key,
        };
        opened.await?;
        Ok(owned)
    }
}

impl fmt::Debug for Shared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("..")
    }
}

/// Resolves when the broker has confirmed a send or an acknowledgement. Dropping it cancels
/// nothing.
#[derive(Debug)]
pub struct Confirm {
    shared: Shared,
    ticket: Option<usize>,
}

impl Confirm {
    pub(crate) fn ticket(&self) -> u64 {
        self.ticket.map_or(DETACHED, |ticket| ticket as u64)
    }

    /// Returns whether awaiting this would return at once.
    pub fn is_done(&self) -> bool {
        self.ticket.is_none_or(|ticket| {
            self.shared
                .with(|state| matches!(state.tickets[ticket], Slot::Done(_)))
        })
    }

    fn poll_reply(&mut self, cx: &Context<'_>) -> Poll<Result<Reply>> {
        let ticket = self
            .ticket
            .expect("a Confirm must not be polled after it has resolved");
        let slot = ready!(self.shared.with(|state| match &mut state.tickets[ticket] {
            Slot::Waiting(waker) => {
                *waker = Some(cx.waker().clone());
                Poll::Pending
            }
            _ => Poll::Ready(state.tickets.remove(ticket)),
        }));

        self.ticket = None;
        let Slot::Done(result) = slot else {
            unreachable!("only a dropped Confirm abandons its slot")
        };
        Poll::Ready(result)
    }
}

impl Future for Confirm {
    type Output = Result<()>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
        self.poll_reply(cx).map_ok(drop)
    }
}

impl Drop for Confirm {
    fn drop(&mut self) {
        let Some(ticket) = self.ticket else { return };
        self.shared.with(|state| match &mut state.tickets[ticket] {
            Slot::Done(_) => state.tickets.remove(ticket),
            waiting => std::mem::replace(waiting, Slot::Abandoned),
        });
    }
}

/// A task's place among those that wait for a link. Dropping it gives the place up.
#[derive(Debug, Default)]
pub(crate) struct Waiter(Option<Registration>);

#[derive(Debug)]
struct Registration {
    shared: Shared,
    /// The key in [`State::waiters`].
    key: (LinkKey, u64),
}

impl Waiter {
    /// Tries `action`. If that is pending, the task is woken when the link is ready.
    pub(crate) fn poll<T>(
        &mut self,
        shared: &Shared,
        link: LinkKey,
        cx: &Context<'_>,
        action: impl FnOnce(&mut State) -> Poll<T>,
    ) -> Poll<T> {
        shared.with(|state| {
            if let Some(Registration { key, .. }) = self.0.take() {
                state.waiters.remove(&key);
            }

            let poll = action(state);
            if poll.is_pending() {
                state.last_waiter += 1;
                let key = (link, state.last_waiter);
                state.waiters.insert(key, cx.waker().clone());
                self.0 = Some(Registration {
                    shared: shared.clone(),
                    key,
                });
            }
            poll
        })
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        if let Some(Registration { shared, key }) = &self.0 {
            shared.with(|state| state.waiters.remove(key));
        }
    }
}

/// The key of something that can be closed.
pub(crate) trait Close: Copy {
    fn close(self, machine: &mut Machine, ticket: u64);
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct ConnectionKey;

impl Close for ConnectionKey {
    fn close(self, machine: &mut Machine, ticket: u64) {
        machine.close(ticket);
    }
}

impl Close for SessionKey {
    fn close(self, machine: &mut Machine, ticket: u64) {
        machine.close_session(self, ticket);
    }
}

impl Close for LinkKey {
    fn close(self, machine: &mut Machine, ticket: u64) {
        machine.close_link(self, ticket);
    }
}

/// Closes a connection, session or link when dropped.
#[derive(Debug)]
pub(crate) struct Owned<K: Close> {
    pub(crate) shared: Shared,
    pub(crate) key: K,
}

impl<K: Close> Owned<K> {
    pub(crate) fn close(&self) -> Confirm {
        self.shared.with(|state| {
            let confirm = self.shared.issue_ticket(state);
            self.key.close(&mut state.machine, confirm.ticket());
            confirm
        })
    }
}

impl Owned<LinkKey> {
    /// Repeats `action` whenever the link is ready, until it is not pending.
    pub(crate) async fn until<T>(&self, mut action: impl FnMut(&mut State) -> Poll<T>) -> T {
        let mut waiter = Waiter::default();
        std::future::poll_fn(|cx| waiter.poll(&self.shared, self.key, cx, &mut action)).await
    }
}

impl<K: Close> Drop for Owned<K> {
    fn drop(&mut self) {
        self.shared
            .with(|state| self.key.close(&mut state.machine, DETACHED));
    }
}
