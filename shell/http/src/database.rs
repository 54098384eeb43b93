//! What the API needs to know when the store is a database that several processes share.

use crate::Node;
use crate::problem::Problem;
use packhorse_broker::Alarm;
use packhorse_model::Xid;
use std::pin::Pin;
use std::time::Duration;

/// How long optional work may take during an outage. Much of it needs no database, and reads may
/// still succeed.
const OUTAGE_TIMEOUT: Duration = Duration::from_millis(500);

/// Each asked node's name with its answer, if it gave one; or why the database cannot be used.
pub type NodeAnswers = Result<Vec<(String, Option<String>)>, String>;

/// The process that holds a node's lease.
pub trait LeaseHolder: Send + Sync {
    /// Returns whether the lease is current, so that clients are served.
    fn may_serve(&self) -> bool;

    /// Returns the alarms of the lease and the store.
    fn alarms(&self) -> Vec<Alarm>;

    /// Completes when the database says that this node is draining, or that it is not.
    fn await_drain_record(
        &self,
        _draining: bool,
    ) -> Pin<Box<dyn Future<Output = Result<(), String>> + Send + '_>> {
        Box::pin(std::future::ready(Ok(())))
    }

    /// Has other nodes run [`answer_forwarded`](crate::answer_forwarded): the one that owns the
    /// branch, or without an xid all that have prepared branches.
    fn forward(
        &self,
        xid: Option<Xid>,
        request: String,
    ) -> Pin<Box<dyn Future<Output = NodeAnswers> + Send + '_>>;
}

/// Returns the alarm that says that the database is unavailable, if it is active.
pub(crate) fn outage(node: &Node) -> Option<Alarm> {
    node.database_alarms()
        .into_iter()
        .find(|alarm| alarm.code == "database-unavailable")
}

/// Fails while the process cannot commit, or as a standby cannot read the lease.
pub(crate) fn require_available(node: &Node) -> Result<(), Problem> {
    // The alarm's own text names the database server, which a probe without a login must not learn.
    let detail = "the database is unavailable; see `packhorse status`";
    match outage(node) {
        Some(alarm) => Err(Problem::unavailable(alarm.code, detail)),
        None => Ok(()),
    }
}

/// Waits until a change of the drain is in the database, if there is one, because the process may
/// be stopped next.
pub(crate) async fn await_drain_record(node: &Node, draining: bool) -> Result<(), Problem> {
    let Some(holder) = node.holder.get() else {
        return Ok(());
    };

    holder.await_drain_record(draining).await.map_err(|why| {
        let detail = format!(
            "the change is not yet in the database: {why}; repeat the request before \
                     stopping the node"
        );
        Problem::unavailable("database-unavailable", detail)
    })
}

/// Runs `work`, but gives up if it is slow while the database is unavailable. The work must change
/// nothing.
pub(crate) async fn unless_unavailable<T>(
    node: &Node,
    work: impl Future<Output = Result<T, Problem>>,
) -> Result<T, Problem> {
    let mut work = Box::pin(work);
    loop {
        match tokio::time::timeout(OUTAGE_TIMEOUT, &mut work).await {
            Ok(result) => return result,
            Err(_) if outage(node).is_none() => {}
            Err(_) => {
                let detail =
                    "this needs the database, which is unavailable; see `packhorse status`";
                return Err(Problem::unavailable("database-unavailable", detail));
            }
        }
    }
}
