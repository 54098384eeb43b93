//! Carries requests about transactions to the nodes that own them, through the table `request`.
//!
//! Such requests are rare. Going through the database means that they reach every holder, including
//! an adopter, which has no listener.

use crate::codec::{self, Binary};
use crate::connection::runtime;
use crate::lease::now_ms;
use crate::{Connection, Error, ErrorKind, Lease, Param};
use packhorse_model::{BrokerId, Xid};
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::{Mutex, Semaphore};
use tokio::time::{Instant, sleep, timeout};
use tokio_postgres::Row;
use tokio_postgres::types::Type;
use uuid::Uuid;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
const DATABASE_TIMEOUT: Duration = Duration::from_secs(20);
/// Polls begin fast after a request, because recovery decides many branches in a row, and then slow
/// down.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(2);
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Requests that may be in progress at once.
const MAX_REQUESTS: usize = 1024;

/// Which of the other nodes get a request.
#[derive(Clone, Debug)]
pub enum Recipient {
    /// The node that has prepared the branch, or else one that has completed it.
    OwnerOf(Xid),
    /// The node with this id.
    Broker(BrokerId),
    /// All that have prepared or heuristically completed branches.
    AllWithBranches,
}

/// A node that gets a request.
struct Addressee {
    name: String,
    /// `None` if the node has no current lease, so that nobody can answer.
    holder: Option<Uuid>,
}

/// A handle to the relay's thread, which runs as long as the process. Its futures work on any
/// runtime.
#[derive(Clone)]
pub struct Relay {
    lease: Lease,
    runtime: Handle,
    connection: Arc<Mutex<Connection>>,
    permits: Arc<Semaphore>,
}

impl Relay {
    /// Starts the thread, which passes each request for this node to `handler`.
    pub fn start<F>(
        lease: &Lease,
        handler: impl Fn(String) -> F + Send + 'static,
    ) -> Result<Relay, Error>
    where
        F: Future<Output = String> + Send + 'static,
    {
        let runtime = runtime()?;
        let relay = Relay {
            lease: lease.clone(),
            runtime: runtime.handle().clone(),
            connection: Arc::new(Mutex::new(Connection::new(lease.database(), "relay"))),
            permits: Arc::new(Semaphore::new(MAX_REQUESTS)),
        };

        let server = relay.clone();
        std::thread::Builder::new()
            .name("relay".into())
            .spawn(move || runtime.block_on(server.serve(handler)))?;
        Ok(relay)
    }

    /// Runs a task on the relay's thread.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.runtime.spawn(task);
    }

    /// Returns each recipient's name and answer. Without an answer, the request may or may not have
    /// been run.
    pub async fn ask(
        &self,
        recipient: Recipient,
        request: String,
    ) -> Result<Vec<(String, Option<String>)>, Error> {
        let relay = self.clone();
        self.run_bounded(async move {
            let nodes = relay.find_nodes(&recipient).await?;
            relay.exchange(nodes, &request).await
        })
        .await
    }

    /// Returns the lowest xids after `after` that other nodes list for recovery, if their client
    /// name has the prefix.
    pub async fn branches(
        &self,
        after: Option<&Xid>,
        client_prefix: &str,
        limit: i64,
    ) -> Result<Vec<Xid>, Error> {
        // Xids sort like their bytes, except that the leading format id is signed.
        let sql = "
            SELECT DISTINCT get_byte(xid, 0) < 128, xid FROM packhorse.prepared JOIN packhorse.node ON id = prepared.node
            WHERE id <> $1 AND state = 'active' AND substring(client FOR length($3)) = $3
                AND ($2 IS NULL OR (get_byte(xid, 0) < 128, xid) > (get_byte($2, 0) < 128, $2))
            ORDER BY 1, 2 LIMIT $4";
        let relay = self.clone();
        let after = after.map(codec::xid_bytes);
        let prefix = client_prefix.as_bytes().to_vec();

        self.run_bounded(async move {
            let params: [Param<'_>; 4] = [
                (&relay.lease.node(), Type::INT4),
                (&after, Type::BYTEA),
                (&prefix, Type::BYTEA),
                (&limit, Type::INT8),
            ];
            let rows = relay.query(sql, &params).await?;
            Ok(rows
                .iter()
                .filter_map(|row| Xid::decode(row.get("xid")))
                .collect())
        })
        .await
    }

    /// Waits until other nodes can read that this one is draining, or that it is not. Only
    /// [`Membership::set_draining`](crate::Membership::set_draining) writes that, so no late write
    /// can undo it.
    pub async fn await_draining(&self, draining: bool) -> Result<(), Error> {
        let relay = self.clone();
        let since = Instant::now();

        self.run_bounded(async move {
            let sql = "SELECT 1 FROM packhorse.node WHERE holder = $1 AND draining = $2";
            let params: [Param<'_>; 2] =
                [(&relay.lease.holder(), Type::UUID), (&draining, Type::BOOL)];
            while relay.query(sql, &params).await?.is_empty() {
                pause_before_poll(since).await;
            }
            Ok(())
        })
        .await
    }

    /// Runs `work` on the relay's thread, within [`MAX_REQUESTS`] and [`DATABASE_TIMEOUT`].
    async fn run_bounded<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T, Error>> + Send + 'static,
    ) -> Result<T, Error> {
        let busy = |_| {
            ErrorKind::Unavailable.error(format!(
                "{MAX_REQUESTS} requests to other nodes are in progress"
            ))
        };
        let _permit = self.permits.try_acquire().map_err(busy)?;

        let task = self
            .runtime
            .spawn(async { timeout(DATABASE_TIMEOUT, work).await });
        match task.await {
            Ok(Ok(result)) => result,
            _ => {
                Err(ErrorKind::Unavailable
                    .error(format!("{} does not answer", self.lease.database())))
            }
        }
    }

    async fn query(&self, sql: &str, params: &[Param<'_>]) -> Result<Vec<Row>, Error> {
        self.connection.lock().await.query(sql, params).await
    }

    async fn find_nodes(&self, recipient: &Recipient) -> Result<Vec<Addressee>, Error> {
        let (condition, key) = match recipient {
            Recipient::OwnerOf(xid) => (
                "id IN (SELECT node FROM packhorse.prepared WHERE xid = $2
                        UNION SELECT node FROM packhorse.completed WHERE xid = $2)
                 ORDER BY id IN (SELECT node FROM packhorse.prepared WHERE xid = $2) DESC LIMIT 1",
                codec::xid_bytes(xid),
            ),
            Recipient::Broker(broker) => ("uuid_send(broker) = $2", broker.0.to_vec()),
            Recipient::AllWithBranches => {
                ("id IN (SELECT node FROM packhorse.prepared)", Vec::new())
            }
        };
        let sql = format!(
            "SELECT name, CASE WHEN expires > clock_timestamp() THEN holder END FROM packhorse.node
             WHERE id <> $1 AND state = 'active' AND {condition}"
        );

        let params: [Param<'_>; _] = [(&self.lease.node(), Type::INT4), (&key, Type::BYTEA)];
        let rows = self.query(&sql, &params).await?;
        let addressee = |row: &Row| Addressee {
            name: row.get(0),
            holder: row.get(1),
        };
        Ok(rows.iter().map(addressee).collect())
    }

    /// Sends the request to the nodes that have a holder. Returns each node's name and answer.
    async fn exchange(
        &self,
        nodes: Vec<Addressee>,
        request: &str,
    ) -> Result<Vec<(String, Option<String>)>, Error> {
        let holders: Vec<Uuid> = nodes.iter().filter_map(|node| node.holder).collect();
        let id = Uuid::new_v4();

        let mut rows = Vec::new();
        if !holders.is_empty() {
            let send =
                "INSERT INTO packhorse.request (id, holder, request) SELECT $1, unnest($2), $3";
            let params: [Param<'_>; _] = [
                (&id, Type::UUID),
                (&holders, Type::UUID_ARRAY),
                (&request, Type::TEXT),
            ];
            self.query(send, &params).await?;

            rows = self.collect_answers(id).await?;
        }

        let answer_of = |holder: Option<Uuid>| {
            let row = rows.iter().find(|row| holder == Some(row.get(0)))?;
            row.get(1)
        };
        Ok(nodes
            .into_iter()
            .map(|node| (node.name, answer_of(node.holder)))
            .collect())
    }

    /// Waits for the answers to a request, at most for [`ANSWER_TIMEOUT`]. Then deletes its rows
    /// and returns them.
    async fn collect_answers(&self, id: Uuid) -> Result<Vec<Row>, Error> {
        let sent = Instant::now();
        let pending = "SELECT 1 FROM packhorse.request WHERE id = $1 AND answer IS NULL";
        while sent.elapsed() < ANSWER_TIMEOUT
            && !self.query(pending, &[(&id, Type::UUID)]).await?.is_empty()
        {
            pause_before_poll(sent).await;
        }

        let collect = "DELETE FROM packhorse.request WHERE id = $1 RETURNING holder, answer";
        self.query(collect, &[(&id, Type::UUID)]).await
    }

    /// Polls for this node's requests, and answers each in a task of its own.
    ///
    /// Errors are ignored here: the sender gets no answer, and the lease reports an absent
    /// database.
    async fn serve<F: Future<Output = String> + Send + 'static>(
        self,
        handler: impl Fn(String) -> F,
    ) {
        // `holds` does not depend on a row, so it is checked also when there is no request.
        let take = "UPDATE packhorse.request SET taken = true
                    WHERE holder = $1 AND NOT taken AND packhorse.holds($2, $1, 0)
                    RETURNING id, request";
        let reply = "UPDATE packhorse.request SET answer = $3 WHERE id = $1 AND holder = $2";
        let holder = self.lease.holder();
        let node = self.lease.node();
        let mut last_request = Instant::now();

        loop {
            let sent_ms = now_ms();
            let params: [Param<'_>; _] = [(&holder, Type::UUID), (&node, Type::INT4)];
            let requests = self.query(take, &params).await;
            if requests.is_ok() {
                self.lease.note_contact(sent_ms);
            }

            for row in requests.unwrap_or_default() {
                let relay = self.clone();
                let id: Uuid = row.get("id");
                let answer = handler(row.get("request"));

                self.spawn(async move {
                    let answer = answer.await;
                    let params: [Param<'_>; _] = [
                        (&id, Type::UUID),
                        (&holder, Type::UUID),
                        (&answer, Type::TEXT),
                    ];
                    let _ = relay.query(reply, &params).await;
                });
                last_request = Instant::now();
            }

            pause_before_poll(last_request).await;
        }
    }
}

/// Sleeps for a quarter of the time that has passed `since`, within the limits for a poll interval.
async fn pause_before_poll(since: Instant) {
    sleep((since.elapsed() / 4).clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL)).await;
}
