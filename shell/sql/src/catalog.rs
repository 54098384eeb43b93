//! The log of a cluster's catalog, as a table that all nodes of the database append to.
//!
//! The database orders the entries, so there is no leader and one node is enough. A node reads the
//! new entries with each append. After appending a command it wakes its peers through their own
//! connections, because `LISTEN` does not pass a pooler. Peers that it cannot reach poll.

mod follower;
mod founding;
mod legacy;
mod table;

use crate::connection::runtime;
use crate::lease::RETRY_INTERVAL;
use crate::{Error, ErrorKind, Lease};
use bytes::Bytes;
use follower::Follower;
use legacy::OlderNodes;
use packhorse_catalog::log::{LogEvent, LogRequest, LogStatus};
use packhorse_model::BrokerId;
use std::time::Duration;
use table::{Existing, PAGE_ENTRIES, Table};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::{Instant, sleep, timeout_at};

/// A little longer than the interval of renewals, so that a node which renews does not poll too.
const POLL_INTERVAL: Duration = Duration::from_millis(600);

/// A handle to the thread that follows the log. The thread ends with the handle or with the lease.
pub struct CatalogLog {
    requests: UnboundedSender<LogRequest>,
}

impl CatalogLog {
    /// A good number of entries to keep before the snapshot. A node that is further behind has to
    /// read the whole catalog.
    pub const KEPT_ENTRIES: u32 = 512;

    /// Starts the thread. An error that it cannot retry ends the lease.
    ///
    /// Until the log is founded, `on_records` gets the catalogs that other nodes have stored with
    /// release 0.2.0. It gets the present ones before this returns.
    pub fn start(
        lease: &Lease,
        kept_entries: u32,
        on_event: impl Fn(LogEvent) + Send + 'static,
        on_records: impl Fn(BrokerId, &[Vec<u8>]) + Send + 'static,
    ) -> Result<CatalogLog, Error> {
        let mut worker = Worker {
            lease: lease.clone(),
            table: Table::new(lease),
            older_nodes: OlderNodes::new(lease, Box::new(on_records)),
            on_event: Box::new(on_event),
            kept_entries,
            phase: Phase::Unopened,
            follower: None,
            founding: None,
            proposal: None,
            appended: None,
            peers: Vec::new(),
            is_available: None,
        };

        // The thread repeats this step, and reports any error.
        let runtime = runtime()?;
        let _ = runtime.block_on(worker.step());

        let (requests, receiver) = unbounded_channel();
        std::thread::Builder::new()
            .name("catalog".into())
            .spawn(move || runtime.block_on(worker.run(receiver)))?;
        Ok(CatalogLog { requests })
    }

    /// Passes a request to the thread, without waiting.
    pub fn request(&self, request: LogRequest) {
        // A log that has ended answers nothing.
        let _ = self.requests.send(request);
    }
}

/// What the node has asked for and been told.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Unopened,
    /// The node has yet to hear whether there is a log.
    Opening,
    Open,
    Closed,
}

/// When the next step is due.
enum Next {
    AtOnce,
    OnRequest,
}

/// What the thread owns.
struct Worker {
    lease: Lease,
    table: Table,
    older_nodes: OlderNodes,
    on_event: Box<dyn Fn(LogEvent) + Send>,
    kept_entries: u32,
    phase: Phase,
    /// Set once the node has been given a snapshot.
    follower: Option<Follower>,
    /// The snapshot to found the log from, if there is none.
    founding: Option<Bytes>,
    /// The node's latest proposal, until it is appended. It makes the earlier ones obsolete.
    proposal: Option<Bytes>,
    /// The proposal that the last step has appended.
    appended: Option<Bytes>,
    peers: Vec<BrokerId>,
    /// What the node was last told about the database.
    is_available: Option<bool>,
}

impl Worker {
    async fn run(&mut self, mut requests: UnboundedReceiver<LogRequest>) {
        loop {
            while let Ok(request) = requests.try_recv() {
                self.on_request(request);
            }
            if self.phase == Phase::Closed || requests.is_closed() || self.lease.end().is_some() {
                return;
            }

            let next = match self.step().await {
                Ok(next) => next,
                Err(error) if error.is_transient() => {
                    let is_full = error.kind == ErrorKind::Full;
                    self.lease.set_log_lacks_space(is_full);
                    self.report_status(Some(&error));
                    sleep(RETRY_INTERVAL).await;
                    continue;
                }
                Err(error) => return self.lease.fail(error),
            };

            self.lease.set_log_lacks_space(false);
            self.table.connection.probe_early();
            self.report_status(None);
            if let Next::OnRequest = next {
                self.await_request(&mut requests).await;
            }
        }
    }

    /// Waits until there is a reason for the next step, or the log is due to be polled.
    async fn await_request(&mut self, requests: &mut UnboundedReceiver<LogRequest>) {
        let deadline = Instant::now() + POLL_INTERVAL;
        while let Ok(Some(request)) = timeout_at(deadline, requests.recv()).await {
            if !self.is_repeat(&request) {
                return self.on_request(request);
            }
        }
    }

    /// Returns whether the node has repeated its proposal during a slow commit. A step for that would
    /// double the load, and delay the next proposal.
    fn is_repeat(&self, request: &LogRequest) -> bool {
        matches!(request, LogRequest::Propose(proposal) if self.appended.as_ref() == Some(proposal))
    }

    fn on_request(&mut self, request: LogRequest) {
        match request {
            LogRequest::Open { .. } => {
                self.phase = Phase::Opening;
                self.report_status(None);
            }
            LogRequest::Found(snapshot) if self.follower.is_none() => {
                self.founding = Some(snapshot)
            }
            // A database has only one log.
            LogRequest::Found(_) | LogRequest::Follow(_) => {
                if let Some(follower) = &self.follower {
                    (self.on_event)(LogEvent::Snapshot(follower.encode().into()));
                }
            }
            LogRequest::Propose(_) if self.is_repeat(&request) => {}
            LogRequest::Propose(proposal) => self.proposal = Some(proposal),
            // A database has no voters, so its nodes renew their leases by proposals.
            LogRequest::Read(_) => {}
            LogRequest::Peers(peers) => self.peers = peers,
            // A peer has appended a command, which the next step reads.
            LogRequest::Received { .. } => {}
            LogRequest::HandOver => (self.on_event)(LogEvent::HandedOver),
            LogRequest::Close => self.phase = Phase::Closed,
        }
    }

    /// Tells the node when the log starts or stops working.
    fn report_status(&mut self, error: Option<&Error>) {
        let is_available = error.is_none();
        if self.phase == Phase::Unopened || self.is_available == Some(is_available) {
            return;
        }

        self.is_available = Some(is_available);
        if let Some(error) = error {
            tracing::warn!("cannot follow the catalog's log: {error}; retrying");
        }
        (self.on_event)(LogEvent::Status(LogStatus {
            has_majority: is_available,
            tolerated_outage_ms: self.lease.valid_ms(),
            ..LogStatus::default()
        }));
    }

    /// Appends the waiting proposal, and reports the new entries.
    async fn step(&mut self) -> Result<Next, Error> {
        let Some(follower) = &mut self.follower else {
            return self.find_log().await;
        };
        let page = self
            .table
            .advance(follower.cursor(), self.proposal.as_deref())
            .await?;
        let Some(page) = page else {
            repair_gap(&mut self.table, follower).await?;
            self.follower = None;
            return Ok(Next::AtOnce);
        };

        let is_full = page.proposals.len() == PAGE_ENTRIES;
        self.appended = self.proposal.take();
        let progress = follower.apply(page, self.appended.as_deref());
        if progress.has_own_change {
            for &to in &self.peers {
                let bytes = Bytes::new();
                (self.on_event)(LogEvent::Send { to, bytes });
            }
        }
        if !progress.entries.is_empty() {
            (self.on_event)(LogEvent::Entries(progress.entries));
        }

        if is_full {
            return Ok(Next::AtOnce);
        }
        follower
            .compact_if_due(&mut self.table, self.kept_entries)
            .await?;
        Ok(Next::OnRequest)
    }

    /// Reports the log's snapshot, if there is a log and the node has opened it.
    async fn find_log(&mut self) -> Result<Next, Error> {
        if self.table.snapshot_number().await?.is_none() {
            return self.prepare_log().await;
        }
        if self.phase == Phase::Unopened {
            return Ok(Next::OnRequest);
        }

        let snapshot = self.table.snapshot().await?;
        self.table.make_durable(snapshot.cursor).await?;
        self.follower = Some(Follower::new(&snapshot)?);
        self.founding = None;
        self.phase = Phase::Open;
        (self.on_event)(LogEvent::Snapshot(snapshot.state.into()));
        Ok(Next::AtOnce)
    }

    /// Once no holder of an older release is left, reports that the log is missing, or founds it.
    async fn prepare_log(&mut self) -> Result<Next, Error> {
        let has_all_records = self.older_nodes.poll(&mut self.table.connection).await?;
        if !has_all_records {
            return Ok(Next::OnRequest);
        }

        if let Some(offered) = &self.founding {
            let connection = &mut self.table.connection;
            let state = founding::first_state(connection, self.lease.node(), offered).await?;
            self.table.found(&state, Existing::Keep).await?;
            return Ok(Next::AtOnce);
        }

        if self.phase == Phase::Opening {
            self.phase = Phase::Open;
            (self.on_event)(LogEvent::Missing);
        }
        Ok(Next::OnRequest)
    }
}

/// Makes sure that the log's snapshot has all that `follower` has read, whose last entry is gone.
///
/// Unless that entry was compacted, a failover has lost it. A sole node knows the whole history and
/// writes it back. Other nodes may have continued from the shorter log, so with several nodes the
/// holder steps down. If confirmed blocks are lost too, the lease reports the rewind.
async fn repair_gap(table: &mut Table, follower: &Follower) -> Result<(), Error> {
    if table.is_compacted(follower.cursor()).await? {
        return Ok(());
    }

    let loss = "the database has lost the latest entries of the catalog's log";
    if !table.found(&follower.encode(), Existing::Replace).await? {
        return Err(ErrorKind::Fenced.error(loss));
    }
    tracing::warn!("{loss}: restored them from this node");
    Ok(())
}
