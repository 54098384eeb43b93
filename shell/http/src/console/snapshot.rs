//! The statistics of all queues, which the overview and the list of queues share.
//!
//! Collecting them visits every queue. They are reused for a time that grows with the number of
//! queues, so open pages take a constant share of the broker's time.

use super::meters::{Meters, Rates};
use super::nodes::NodeNotes;
use super::visit::Visit;
use crate::problem::Problem;
use crate::routes;
use crate::service::Reply;
use crate::status::node_report;
use crate::stuck::OFFLINE;
use packhorse_api::deployment::Deployment;
use packhorse_api::status::Status;
use packhorse_broker::{Counters, QueueFilter, QueueStatistics, ShardReport};
use packhorse_model::{QueueId, holds_private_letters, is_system_queue};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// The number of queues from which pages share a snapshot.
const SHARED_FROM: usize = 500;
const REUSE_PER_QUEUE: Duration = Duration::from_micros(1500);
const MAX_REUSE: Duration = Duration::from_secs(30);
const MAX_SNAPSHOTS: usize = 4;

pub(super) struct QueueRow {
    pub(super) id: QueueId,
    pub(super) name: String,
    /// The sums over all nodes.
    pub(super) statistics: QueueStatistics,
    /// The depth on each node of a cluster.
    pub(super) shares: Option<String>,
    /// The rates over all nodes.
    pub(super) rates: Rates,
    pub(super) symptom: Option<&'static str>,
    /// The cause of the symptom and its remedy, if the queue was examined.
    pub(super) explanation: Option<String>,
    /// See [`crate::stuck::Verdict::severity`].
    pub(super) severity: u64,
}

impl QueueRow {
    /// Returns whether the broker keeps the queue for its own work.
    pub(super) fn is_brokers_own(&self) -> bool {
        is_system_queue(&self.name) || holds_private_letters(&self.name)
    }

    /// Returns the CSS class for the queue's symptom.
    pub(super) fn tone(&self) -> &'static str {
        match self.symptom {
            None | Some(OFFLINE) => "",
            Some("damaged" | "producers blocked") => "bad",
            Some(_) => "warn",
        }
    }
}

pub(super) struct Snapshot {
    at: Instant,
    /// The user's name, and whether it is an administrator. Each user has a snapshot, because other
    /// nodes check the user, and a viewer sees no temporary names.
    user: (String, bool),
    notes: NodeNotes,
    /// In name order.
    pub(super) queues: Vec<QueueRow>,
    /// The sums over the queues of this node.
    pub(super) totals: Counters,
    /// What the existing and deleted queues of this node retain.
    pub(super) retained_bytes: u64,
    pub(super) dead_letters: u64,
    pub(super) status: ShardReport,
    pub(super) deployment: Deployment,
    /// The status of the cluster, if this node is in one.
    pub(super) cluster: Option<Reply<Status>>,
}

impl Snapshot {
    fn is_current(&self) -> bool {
        self.queues.len() >= SHARED_FROM
            && self.at.elapsed() < MAX_REUSE.min(REUSE_PER_QUEUE * self.queues.len() as u32)
    }

    /// Returns its age in seconds, if that is more than a reader would assume.
    pub(super) fn notable_age(&self) -> Option<u64> {
        let seconds = self.at.elapsed().as_secs();
        if seconds > 2 { Some(seconds) } else { None }
    }
}

#[derive(Default)]
pub(super) struct Snapshots {
    recent: Mutex<Vec<Arc<Snapshot>>>,
    /// By the names of the node and the queue.
    pub(super) meters: Meters<(String, String)>,
}

impl Snapshots {
    /// Drops the outdated snapshots, and returns the rest.
    fn current(&self) -> std::sync::MutexGuard<'_, Vec<Arc<Snapshot>>> {
        let mut recent = self
            .recent
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner);
        recent.retain(|snapshot| snapshot.is_current());
        recent
    }

    /// Frees what no page uses any more.
    pub(super) fn expire(&self) {
        drop(self.current());
        self.meters.expire();
    }

    /// Makes the next page show the result of an action.
    pub(super) fn clear(&self) {
        self.current().clear();
    }

    pub(super) async fn get(&self, visit: &Visit) -> Result<Arc<Snapshot>, Problem> {
        let user = (visit.principal.name().to_owned(), visit.is_admin);
        if let Some(snapshot) = self.current().iter().find(|snapshot| snapshot.user == user) {
            *visit.notes() = snapshot.notes.clone();
            return Ok(Arc::clone(snapshot));
        }

        let (queues, survey) = visit.survey(QueueFilter::Containing(String::new())).await?;
        let totals = survey.all.counters;
        let dead_letters = survey.dead_letters;
        let status = node_report(&visit.console.app).await?;
        let deployment = crate::deployment::describe(&visit.console.app).await?;
        let cluster = if visit.is_cluster() {
            Some(visit.call(routes::status()).await?)
        } else {
            None
        };

        let at = Instant::now();
        let notes = visit.notes().clone();
        let snapshot = Arc::new(Snapshot {
            at,
            user,
            notes,
            queues,
            totals,
            retained_bytes: survey.all.retained_bytes,
            dead_letters,
            status,
            deployment,
            cluster,
        });

        let mut recent = self.current();
        recent.insert(0, Arc::clone(&snapshot));
        recent.truncate(MAX_SNAPSHOTS);
        Ok(snapshot)
    }
}
