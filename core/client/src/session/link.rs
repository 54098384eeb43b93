//! The life of a link across connections, common to producers, consumers and coordinators.

use super::context::{Context, RequestId};
use super::{Error, LinkKey, Notice, Reply};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::task::Poll;
use packhorse_amqp10::engine::{LinkId, Misuse};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LinkState {
    Detached,
    Attaching(LinkId),
    Attached(LinkId),
    Detaching,
}

pub(super) struct Link {
    pub(super) key: LinkKey,
    /// The AMQP link name. It is the same on every connection, so that a reattach takes the link
    /// from a connection that is half open.
    pub(super) name: String,
    pub(super) state: LinkState,
    /// Why the link has ended for good.
    pub(super) error: Option<Error>,
    opening: Option<RequestId>,
    /// `Some` once the application has closed the link.
    closing: Option<Vec<RequestId>>,
    has_waiter: bool,
}

impl Link {
    pub(super) fn new(
        cx: &Context,
        key: LinkKey,
        name: Option<String>,
        opening: Option<RequestId>,
    ) -> Link {
        let name = name.unwrap_or_else(|| format!("{:032x}", cx.unique_id(key)));
        Link {
            key,
            name,
            state: LinkState::Detached,
            error: None,
            opening,
            closing: None,
            has_waiter: false,
        }
    }

    pub(super) fn attached(&self) -> Option<LinkId> {
        if let LinkState::Attached(id) = self.state {
            Some(id)
        } else {
            None
        }
    }

    pub(super) fn needs_attach(&self) -> bool {
        self.state == LinkState::Detached && self.error.is_none()
    }

    /// Returns whether the link was open on an earlier connection and is not attached on this one.
    pub(super) fn awaits_restore(&self) -> bool {
        self.attached().is_none() && self.opening.is_none() && self.is_usable()
    }

    pub(super) fn is_usable(&self) -> bool {
        self.error.is_none() && !self.is_closing()
    }

    pub(super) fn is_closing(&self) -> bool {
        self.closing.is_some()
    }

    /// Fails if the application can no longer use the link.
    pub(super) fn check(&self, role: &str) -> Result<(), Error> {
        if self.is_closing() {
            return Err(Error::closed(role));
        }
        match &self.error {
            Some(error) => Err(error.clone()),
            None => Ok(()),
        }
    }

    pub(super) fn on_attach_sent(&mut self, result: Result<LinkId, Misuse>) -> Result<(), Error> {
        self.state = LinkState::Attaching(result.map_err(Error::misuse)?);
        Ok(())
    }

    pub(super) fn on_attached(&mut self, cx: &mut Context, id: LinkId) {
        self.state = LinkState::Attached(id);
        cx.finish_all(self.opening.take(), &Ok(Reply::Done));
        self.wake(cx);
    }

    /// Marks the link as detached. Returns whether the client had not asked for that.
    pub(super) fn on_detached(&mut self) -> bool {
        let previous = core::mem::replace(&mut self.state, LinkState::Detached);
        matches!(previous, LinkState::Attaching(_) | LinkState::Attached(_))
    }

    /// Sends a `detach`. `closed` also ends the terminus, which deletes a durable subscription.
    pub(super) fn detach(&mut self, cx: &mut Context, closed: bool) {
        if let LinkState::Attaching(id) | LinkState::Attached(id) = self.state {
            let _ = cx.engine().detach(id, closed, None);
            self.state = LinkState::Detaching;
        }
    }

    pub(super) fn fail(&mut self, cx: &mut Context, error: &Error) {
        self.error.get_or_insert_with(|| error.clone());
        cx.finish_all(self.opening.take(), &Err(error.clone()));
        self.wake(cx);
    }

    pub(super) fn close(&mut self, cx: &mut Context, request: RequestId) {
        self.closing.get_or_insert_default().push(request);
        cx.finish_all(self.opening.take(), &Err(Error::closed("link")));
        self.wake(cx);
    }

    pub(super) fn finish_close(&mut self, cx: &mut Context) {
        if let Some(requests) = &mut self.closing {
            cx.finish_all(core::mem::take(requests), &Ok(Reply::Done));
        }
    }

    /// Answers the pending calls of `close` with an error. The link closes all the same.
    pub(super) fn fail_close(&mut self, cx: &mut Context, error: &Error) {
        if let Some(requests) = &mut self.closing {
            cx.finish_all(core::mem::take(requests), &Err(error.clone()));
        }
    }

    /// Makes the next [`Link::wake`] notify the caller.
    pub(super) fn wait<T>(&mut self) -> Poll<T> {
        self.has_waiter = true;
        Poll::Pending
    }

    pub(super) fn wake(&mut self, cx: &mut Context) {
        if core::mem::take(&mut self.has_waiter) {
            cx.notices.push_back(Notice::Ready(self.key));
        }
    }
}
