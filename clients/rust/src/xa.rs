//! Sessions that take part in distributed transactions.

use crate::{Result, Session, Xid};
use packhorse_client_core::session::{Reply, XaVerb};
use std::ops::Deref;
use std::time::Duration;

/// A branch's answer to prepare.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Vote {
    /// The branch is durable, and waits for commit or rollback.
    Prepared,
    /// The branch had no work and is complete. It must not be committed.
    ReadOnly,
}

/// A [`Session`] that sends and receives between the start and the end of an XA branch.
///
/// ```
/// # use packhorse_client::{Vote, Xid};
/// # packhorse_client_tests::example(async |url| {
/// # let connection = packhorse_client::connect(url).await?;
/// let session = connection.xa_session().await?;
/// let xid = Xid::new(1, "order-17", "broker")?;
/// session.start(&xid).await?;
/// session.producer("shipping").await?.send("ship order 17").await?;
/// session.end(&xid).await?;
/// assert_eq!(session.prepare(&xid).await?, Vote::Prepared);
/// assert_eq!(session.recover().await?, [xid.clone()]);
/// session.commit(&xid).await
/// # });
/// ```
///
/// # Errors
///
/// A failed verb has an [`xa_code`](crate::Error::xa_code). The `XA_RB*` codes are of kind
/// [`TransactionRolledBack`](crate::ErrorKind::TransactionRolledBack), and the broker's other codes
/// of kind [`Xa`](crate::ErrorKind::Xa). A lost connection rolls back a branch that is not
/// prepared. A prepare or decision whose reply is lost is repeated at the same broker, and is
/// otherwise [`InDoubt`](crate::ErrorKind::InDoubt).
#[derive(Clone, Debug)]
pub struct XaSession(pub(crate) Session);

impl XaSession {
    async fn apply(&self, verb: XaVerb, xid: &Xid) -> Result<Reply> {
        event!(debug, ?verb, ?xid, "XA");
        self.inner
            .shared()
            .call(|machine, ticket| machine.xa(self.inner.owned.key, verb, xid.clone(), ticket))
            .await
    }

    /// Starts a branch with the broker's default timeout.
    pub async fn start(&self, xid: &Xid) -> Result<()> {
        self.start_with_timeout(xid, Duration::ZERO).await
    }

    /// Starts a branch that the broker rolls back unless it is prepared within `timeout`.
    pub async fn start_with_timeout(&self, xid: &Xid, timeout: Duration) -> Result<()> {
        self.apply(XaVerb::Start(timeout), xid).await.map(drop)
    }

    /// Starts to work in a branch that any session of this broker has started.
    pub async fn join(&self, xid: &Xid) -> Result<()> {
        self.apply(XaVerb::Join, xid).await.map(drop)
    }

    /// Continues a suspended branch.
    pub async fn resume(&self, xid: &Xid) -> Result<()> {
        self.apply(XaVerb::Resume, xid).await.map(drop)
    }

    /// Ends the work in a branch, which can then be prepared.
    pub async fn end(&self, xid: &Xid) -> Result<()> {
        self.apply(XaVerb::End, xid).await.map(drop)
    }

    /// Leaves a branch until it is resumed.
    pub async fn suspend(&self, xid: &Xid) -> Result<()> {
        self.apply(XaVerb::Suspend, xid).await.map(drop)
    }

    /// Ends the work in a branch, which can then only be rolled back.
    pub async fn fail(&self, xid: &Xid) -> Result<()> {
        self.apply(XaVerb::Fail, xid).await.map(drop)
    }

    /// Makes an ended branch durable, so that it can be decided after any crash.
    pub async fn prepare(&self, xid: &Xid) -> Result<Vote> {
        match self.apply(XaVerb::Prepare, xid).await? {
            Reply::ReadOnly => Ok(Vote::ReadOnly),
            _ => Ok(Vote::Prepared),
        }
    }

    /// Commits a prepared branch.
    pub async fn commit(&self, xid: &Xid) -> Result<()> {
        self.apply(XaVerb::Commit, xid).await.map(drop)
    }

    /// Commits an ended branch without preparing it.
    pub async fn commit_one_phase(&self, xid: &Xid) -> Result<()> {
        self.apply(XaVerb::CommitOnePhase, xid).await.map(drop)
    }

    /// Rolls back an ended or prepared branch.
    ///
    /// Unless the session works in another branch, its consumers get the branch's messages ahead of
    /// later ones.
    pub async fn rollback(&self, xid: &Xid) -> Result<()> {
        self.apply(XaVerb::Rollback, xid).await.map(drop)
    }

    /// Discards the record of a branch that an operator has decided.
    pub async fn forget(&self, xid: &Xid) -> Result<()> {
        self.apply(XaVerb::Forget, xid).await.map(drop)
    }

    /// Lists all branches that are prepared or were decided by an operator.
    pub async fn recover(&self) -> Result<Vec<Xid>> {
        let session = &self.inner.owned;
        let call = session
            .shared
            .call(|machine, ticket| machine.xa_recover(session.key, ticket));
        match call.await? {
            Reply::Branches(xids) => Ok(xids),
            other => unreachable!("recover is answered with branches, got {other:?}"),
        }
    }
}

impl Deref for XaSession {
    type Target = Session;

    fn deref(&self) -> &Session {
        &self.0
    }
}
