//! Message commands for one queue and one user, and scans that span many of them.

use crate::access::Caller;
use crate::api::{App, refusal};
use crate::bounds::Bounds;
use crate::permanence::Permanence;
use crate::problem::Problem;
use crate::request::ApiRequest;
use packhorse_access::{Error, Principal, Role};
use packhorse_broker::{
    Command, MessageCommand, MessageReply, MessageReport, NewMessage, Removal, Reply, Scan, Slice,
};
use packhorse_model::{QueueId, Sequence};
use std::sync::Arc;
use tokio::sync::OwnedSemaphorePermit;

/// Sends message commands for one queue as one user. The broker checks the user's rights for each
/// command, so a revocation also stops a long operation.
#[derive(Clone)]
pub(crate) struct QueueHandle {
    pub(crate) app: Arc<App>,
    pub(crate) user: Principal,
    pub(crate) name: String,
    /// Applies to deletions.
    pub(crate) permanence: Permanence,
    /// Applies to scans, and so to the removals that follow them.
    pub(crate) bounds: Bounds,
}

/// The result of a command that changes messages.
pub(crate) struct Changed {
    /// The number of messages that were changed.
    pub(crate) messages: u64,
    /// Why the command did not change the rest.
    pub(crate) stopped: Option<Problem>,
}

impl QueueHandle {
    /// Checks the user id of a message that is imported or edited. Only an administrator may keep
    /// that of another user.
    pub(super) fn check_kept_user_id(
        &self,
        message: &NewMessage,
        explain: impl FnOnce(Error) -> String,
    ) -> Result<(), Problem> {
        let access = self.app.node.access();
        match access.check_user_id(&self.user, message.user_id()) {
            Err(error) if access.role(&self.user) != Some(Role::Admin) => {
                Err(error.kind.error(explain(error)).into())
            }
            _ => Ok(()),
        }
    }

    pub(crate) fn new(app: Arc<App>, caller: &Caller, name: String) -> QueueHandle {
        QueueHandle::for_user(app, caller.principal(), name)
    }

    pub(crate) fn for_user(app: Arc<App>, user: &Principal, name: String) -> QueueHandle {
        QueueHandle {
            app,
            user: user.clone(),
            name,
            permanence: Permanence::default(),
            bounds: Bounds::default(),
        }
    }

    pub(super) fn for_request(app: Arc<App>, request: &ApiRequest, name: String) -> QueueHandle {
        QueueHandle {
            bounds: request.bounds.clone(),
            ..QueueHandle::new(app, &request.caller, name)
        }
    }

    pub(super) async fn ask(&self, command: MessageCommand) -> Result<MessageReply, Problem> {
        let is_deletion = matches!(
            command,
            MessageCommand::Remove {
                removal: Removal::Delete,
                ..
            }
        );
        let mut command = Command::Messages {
            queue: self.name.clone(),
            command,
        };
        if is_deletion {
            command = self.permanence.apply(&self.app, command, &self.bounds);
        }

        let command = Command::As {
            user: self.user.clone(),
            command: Box::new(command),
        };
        match self.app.ask(command).await? {
            Reply::Messages(reply) => Ok(reply),
            other => Err(refusal(other)),
        }
    }

    pub(crate) async fn change(&self, command: MessageCommand) -> Result<Changed, Problem> {
        match self.ask(command).await? {
            MessageReply::Done { messages, stopped } => Ok(Changed {
                messages,
                stopped: stopped.map(Problem::from),
            }),
            _ => Err(Problem::unexpected_reply()),
        }
    }

    pub(super) async fn remove(
        &self,
        queue: QueueId,
        sequences: Vec<Sequence>,
        removal: Removal,
    ) -> Result<Changed, Problem> {
        self.change(MessageCommand::Remove {
            queue,
            sequences,
            removal,
        })
        .await
    }

    /// Waits until a scan that reads whole large messages may run. Other scans need no permit.
    pub(super) async fn admit(&self, scan: &Scan) -> Option<OwnedSemaphorePermit> {
        if scan.content_bytes <= super::PREFIX_BYTES {
            return None;
        }

        let permits = Arc::clone(&self.app.node.deep_scans);
        permits.acquire_owned().await.ok()
    }

    /// Reads a slice and advances `scan` past it. Later slices omit what has arrived since the
    /// first.
    pub(super) async fn advance(&self, scan: &mut Scan) -> Result<Slice, Problem> {
        if let Some(keeps_from) = self.bounds.limits.keeps_from {
            scan.below = scan.below.min(keeps_from);
        }

        let MessageReply::Slice(slice) = self.ask(MessageCommand::Scan(scan.clone())).await? else {
            return Err(Problem::unexpected_reply());
        };
        scan.below = scan.below.min(slice.end);
        scan.from = slice.next.unwrap_or(scan.below);
        Ok(*slice)
    }

    /// Returns the first message that `wanted` accepts, and the id of the queue.
    pub(super) async fn find(
        &self,
        mut scan: Scan,
        wanted: impl Fn(&MessageReport) -> bool,
    ) -> Result<Option<(QueueId, MessageReport)>, Problem> {
        loop {
            let slice = self.advance(&mut scan).await?;
            let found = slice.messages.into_iter().find(&wanted);
            if found.is_some() || slice.next.is_none() {
                return Ok(found.map(|message| (slice.queue.id, message)));
            }
        }
    }
}
