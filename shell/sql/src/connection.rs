//! A connection that replaces itself after an error, and notices a request or reply that was lost.
//!
//! A statement has no time limit, because a commit may wait for a replica indefinitely. Instead, a
//! second connection asks the server whether it is still working on a statement that takes long.

mod settings;

use crate::{Database, Error, ErrorKind};
use packhorse_model::SortedMap;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU16, Ordering::Relaxed};
use std::task::Poll;
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;
use tokio::time::{sleep, timeout};
use tokio_postgres::error::{DbError, Severity};
use tokio_postgres::tls::MakeTlsConnect;
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{AsyncMessage, Client, Row, SimpleQueryMessage, Statement};
use tokio_postgres_rustls::MakeRustlsConnect;

/// A parameter with its type. Typed parameters need no named statement, which a connection pooler
/// could lose.
pub type Param<'a> = (&'a (dyn ToSql + Sync), Type);

type Socket = tokio_postgres::Connection<
    tokio_postgres::Socket,
    <MakeRustlsConnect as MakeTlsConnect<tokio_postgres::Socket>>::Stream,
>;

const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// How many probes in a row must find the server idle before a request counts as lost. One is not
/// enough, because the server also looks idle during a large transfer.
const IDLE_PROBES: u32 = 3;
const MAX_IDLE_PROBES: u32 = 24;
/// Before a session that has been unused for this long is used, its socket is checked.
const CHECK_AFTER: Duration = Duration::from_millis(20);

/// Part of the name of every session of this process.
static PROCESS_TAG: LazyLock<u32> = LazyLock::new(|| uuid::Uuid::new_v4().as_fields().0);

/// Describes a new session.
///
/// A pooler logs in by itself and sets the name afterwards, which leaves `reset_val` unchanged.
/// A read-only default of the whole server is respected, because that is how a former primary is
/// fenced. One of the database or the role is the same on all servers.
const DESCRIBE_SESSION: &str = "
    WITH settings AS MATERIALIZED (SELECT name, setting, reset_val, source FROM pg_settings)
    SELECT (SELECT reset_val FROM settings WHERE name = 'application_name') AS login_name,
        setting AS read_only_default,
        pg_is_in_recovery() OR setting = 'on' AND source NOT IN ('global', 'database', 'user', 'database user')
            AS is_read_only
    FROM settings WHERE name = 'default_transaction_read_only'";

/// Ends the sessions of paused or vanished Packhorse processes that block others, since no server
/// timeout covers them. Then reports whether the session labeled `$1` is working.
const PROBE: &str = "
    WITH ours AS MATERIALIZED (
        SELECT * FROM pg_stat_activity
        WHERE datname = current_database() AND usename = session_user AND application_name LIKE 'packhorse %')
    SELECT EXISTS (SELECT FROM ours WHERE starts_with(application_name, $1) AND wait_event_type IS DISTINCT FROM 'Client'),
        (SELECT count(pg_terminate_backend(pid)) FROM ours
         WHERE wait_event_type = 'Client' AND clock_timestamp() - state_change NOT BETWEEN '0' AND '1 s'
            AND pid IN (SELECT unnest(pg_blocking_pids(pid)) FROM ours WHERE wait_event_type = 'Lock'))";

/// A lazy connection. An error or a dropped future closes it, which rolls back an open transaction.
pub struct Connection {
    database: Database,
    purpose: &'static str,
    session: Option<Session>,
    /// Whether a transaction may be open, so that a failed statement cannot be repeated by itself.
    in_transaction: bool,
    /// Probes in a row that must find the server idle before a request counts as lost. Each loss
    /// doubles it.
    idle_probes: u32,
    max_idle_probes: u32,
}

impl Connection {
    /// `purpose` is one word, which operators see in `pg_stat_activity`.
    pub fn new(database: &Database, purpose: &'static str) -> Connection {
        Connection {
            database: database.clone(),
            purpose,
            session: None,
            in_transaction: false,
            idle_probes: IDLE_PROBES,
            max_idle_probes: MAX_IDLE_PROBES,
        }
    }

    /// Returns a connection for small statements, which gives up on a lost reply sooner.
    pub(crate) fn for_heartbeats(database: &Database, purpose: &'static str) -> Connection {
        Connection {
            idle_probes: 1,
            max_idle_probes: 1,
            ..Connection::new(database, purpose)
        }
    }

    /// Gives up on the next lost reply as soon as a connection for heartbeats does, but still
    /// waits longer after each loss, which a large transfer needs.
    pub(crate) fn probe_early(&mut self) {
        self.idle_probes = 1;
    }

    /// Returns the database.
    pub fn database(&self) -> &Database {
        &self.database
    }

    /// Returns the number by which others can find the sessions of this process, unless a pooler
    /// stands in between.
    pub(crate) fn process_tag(&self) -> Option<u32> {
        match &self.session {
            Some(session) if session.is_direct => Some(*PROCESS_TAG),
            _ => None,
        }
    }

    /// Returns whether a session is open, and no pooler stands in between.
    pub(crate) fn is_direct(&self) -> bool {
        self.process_tag().is_some()
    }

    /// Runs one statement. A commit whose wait for a replica was canceled fails with
    /// [`ErrorKind::Unavailable`].
    pub async fn query(&mut self, sql: &str, params: &[Param<'_>]) -> Result<Vec<Row>, Error> {
        let (rows, _) = self.query_ahead(sql, params, None).await?;
        Ok(rows)
    }

    /// Has the server parse and plan a statement once for the current session, unless a pooler
    /// could lose it.
    pub(crate) async fn prepare(&mut self, sql: &str, params: &[Param<'_>]) -> Result<(), Error> {
        let (mut session, in_transaction) = self.take_session().await?;
        if session.is_direct && !session.statements.contains_key(sql) {
            let types = Vec::from_iter(params.iter().map(|(_, kind)| kind.clone()));
            let request = session.client.prepare_typed(sql, &types);
            let statement = self
                .watch(&session.label, &mut session.socket, request)
                .await?;
            session.statements.insert(sql.into(), statement);
        }

        self.keep_session(session, in_transaction);
        Ok(())
    }

    /// Runs `sql`, and sends the statement `next` in the same round trip. The server runs `next`
    /// after it has committed `sql`.
    ///
    /// Returns the rows of `sql` and those of `next`. The latter are empty if `next` has failed or
    /// was skipped, as it is inside a transaction.
    pub(crate) async fn query_ahead(
        &mut self,
        sql: &str,
        params: &[Param<'_>],
        next: Option<(&str, &[Param<'_>])>,
    ) -> Result<(Vec<Row>, Vec<Row>), Error> {
        let is_autocommit = !self.in_transaction;
        let next = if is_autocommit { next } else { None };

        match self.query_once(sql, params, next).await {
            // The statement had no effect, and a new session has no time limits.
            Err(error) if error.hit_time_limit && is_autocommit => {
                self.query_once(sql, params, None).await
            }
            result => result,
        }
    }

    /// Makes one attempt at `sql`, with `next` pipelined behind it. Returns the rows of `sql`, and
    /// those of `next` if that has succeeded.
    async fn query_once(
        &mut self,
        sql: &str,
        params: &[Param<'_>],
        next: Option<(&str, &[Param<'_>])>,
    ) -> Result<(Vec<Row>, Vec<Row>), Error> {
        let (mut session, in_transaction) = self.take_session().await?;
        let client = &session.client;
        let statements = &session.statements;
        let begin = if in_transaction {
            None
        } else {
            session.pooled_begin.as_deref()
        };

        // A failure of `next` is no error: the caller gets no rows and asks again.
        let second = async {
            let Some((sql, params)) = next else {
                return Ok(Vec::new());
            };
            let rows = run_after(begin, client, statements, sql, params).await;
            Ok(rows.unwrap_or_default())
        };
        // A statement is sent when its future is first polled.
        let first = run_after(begin, client, statements, sql, params);
        let both = async { tokio::try_join!(biased; first, second) };
        let rows = self
            .watch(&session.label, &mut session.socket, both)
            .await?;

        self.keep_session(session, in_transaction);
        Ok(rows)
    }

    /// Runs a statement that must return a row.
    pub async fn query_one(&mut self, sql: &str, params: &[Param<'_>]) -> Result<Row, Error> {
        let row = self.query(sql, params).await?.pop();
        row.ok_or_else(|| {
            ErrorKind::Data.error("a row of the schema packhorse is missing; restore the database")
        })
    }

    /// Runs statements without parameters.
    pub async fn batch(&mut self, sql: &str) -> Result<(), Error> {
        let (mut session, _) = self.take_session().await?;
        let request = session.client.batch_execute(sql);
        self.watch(&session.label, &mut session.socket, request)
            .await?;

        // The statements may have begun a transaction.
        self.keep_session(session, true);
        Ok(())
    }

    /// Begins a transaction without time limits. Any error ends it.
    pub(crate) async fn begin(&mut self) -> Result<(), Error> {
        let (mut session, _) = self.take_session().await?;
        let sql = session.pooled_begin.as_deref().unwrap_or("BEGIN");
        let request = session.client.batch_execute(sql);
        self.watch(&session.label, &mut session.socket, request)
            .await?;

        self.keep_session(session, true);
        Ok(())
    }

    pub(crate) async fn commit(&mut self) -> Result<(), Error> {
        self.batch("COMMIT").await?;
        self.in_transaction = false;
        Ok(())
    }

    /// Takes the session for one request, and returns it with whether it may be in a transaction.
    ///
    /// A session that the server has closed is replaced by a new one. Inside a transaction it is
    /// not, so that the request fails instead of running outside that transaction.
    async fn take_session(&mut self) -> Result<(Session, bool), Error> {
        let in_transaction = std::mem::take(&mut self.in_transaction);
        if let Some(mut session) = self.session.take()
            && (in_transaction
                || session.last_used.elapsed() < CHECK_AFTER
                || session.is_open().await)
        {
            return Ok((session, in_transaction));
        }

        static SESSIONS: AtomicU16 = AtomicU16::new(0);
        let label = format!(
            "packhorse {} {:08x}{:04x}",
            self.purpose,
            *PROCESS_TAG,
            SESSIONS.fetch_add(1, Relaxed)
        );
        let session = Box::pin(self.database.connect(&label)).await?;
        Ok((session, false))
    }

    /// Puts a session back after a successful request. After an error it is dropped instead, which
    /// closes it.
    fn keep_session(&mut self, mut session: Session, in_transaction: bool) {
        session.last_used = Instant::now();
        self.session = Some(session);
        self.in_transaction = in_transaction;
    }

    /// Drives a request until it is answered, or until probes show that the server is not working
    /// on it.
    async fn watch<T>(
        &mut self,
        label: &str,
        socket: &mut Socket,
        request: impl Future<Output = Result<T, tokio_postgres::Error>>,
    ) -> Result<T, Error> {
        tokio::select! {
            biased;
            answer = drive(&self.database, socket, request) => answer,
            () = until_lost(&self.database, label, self.idle_probes) => {
                // The network may only be slow.
                self.idle_probes = (self.idle_probes * 2).min(self.max_idle_probes);
                Err(ErrorKind::Unavailable.error(format!("{} does not answer", self.database)))
            }
        }
    }
}

/// Runs a statement. With `begin`, it gets a transaction of its own, in the same round trip.
async fn run_after(
    begin: Option<&str>,
    client: &Client,
    statements: &SortedMap<String, Statement>,
    sql: &str,
    params: &[Param<'_>],
) -> Result<Vec<Row>, tokio_postgres::Error> {
    let Some(begin) = begin else {
        return run(client, statements, sql, params).await;
    };

    // After an error, the commit rolls back. The boxes keep the futures of all callers small.
    let (begun, rows, committed) = tokio::join!(
        biased;
        Box::pin(client.batch_execute(begin)),
        Box::pin(run(client, statements, sql, params)),
        Box::pin(client.batch_execute("COMMIT"))
    );

    // If the transaction has failed to begin, that is the cause of the statement's error.
    let rows = rows.map_err(|error| begun.err().unwrap_or(error))?;
    committed?;
    Ok(rows)
}

/// Runs a statement, in its prepared form if the session has one.
async fn run(
    client: &Client,
    statements: &SortedMap<String, Statement>,
    sql: &str,
    params: &[Param<'_>],
) -> Result<Vec<Row>, tokio_postgres::Error> {
    match statements.get(sql) {
        Some(statement) => {
            let values = Vec::from_iter(params.iter().map(|(value, _)| *value));
            client.query(statement, &values).await
        }
        None => client.query_typed(sql, params).await,
    }
}

/// Completes when `limit` probes in a row have not found the session working.
async fn until_lost(database: &Database, label: &str, limit: u32) {
    let mut misses = 0;
    while misses < limit {
        sleep(PROBE_INTERVAL).await;

        let is_working = Box::pin(probe(database, label)).await == Some(true);
        if is_working {
            misses = 0;
        } else {
            misses += 1;
        }
    }
}

/// Asks over a new connection whether the session `label` is working. Returns `None` without an
/// answer.
async fn probe(database: &Database, label: &str) -> Option<bool> {
    let Session {
        client,
        mut socket,
        pooled_begin,
        statements,
        ..
    } = database.connect("packhorse probe").await.ok()?;
    let params: [Param<'_>; 1] = [(&label, Type::TEXT)];
    let query = run_after(
        pooled_begin.as_deref(),
        &client,
        &statements,
        PROBE,
        &params,
    );
    let request = drive(database, &mut socket, query);

    let rows = timeout(PROBE_INTERVAL, request).await.ok()?.ok()?;
    Some(rows.first()?.get(0))
}

/// One login to the server.
pub(crate) struct Session {
    client: Client,
    socket: Box<Socket>,
    label: String,
    last_used: Instant,
    /// The server's process was started for this login, so no pooler shares or keeps it.
    is_direct: bool,
    /// Behind a pooler, the statements that begin each transaction.
    pooled_begin: Option<String>,
    statements: SortedMap<String, Statement>,
}

impl Session {
    pub(crate) fn new(client: Client, socket: Socket, label: &str) -> Session {
        Session {
            client,
            socket: Box::new(socket),
            label: label.into(),
            last_used: Instant::now(),
            is_direct: false,
            pooled_begin: None,
            statements: SortedMap::new(),
        }
    }

    /// Sets parameters of the new session, and returns whether its server is read-only.
    pub(crate) async fn start(
        &mut self,
        database: &Database,
        parameters: &[(&str, String)],
    ) -> Result<bool, Error> {
        let sql = format!(
            "{}{DESCRIBE_SESSION}; COMMIT",
            settings::for_transaction(false)
        );
        let replies = drive(database, &mut self.socket, self.client.simple_query(&sql)).await?;
        let column = |name: &str| {
            replies.iter().find_map(|reply| match reply {
                SimpleQueryMessage::Row(row) => row.try_get(name).ok()?,
                _ => None,
            })
        };
        if column("is_read_only") == Some("t") {
            return Ok(true);
        }

        let overrides_read_only = column("read_only_default") == Some("on");
        self.is_direct = column("login_name").is_some_and(|name| name.starts_with(&self.label));
        if self.is_direct {
            let sql = settings::for_session(overrides_read_only);
            drive(database, &mut self.socket, self.client.batch_execute(&sql)).await?;
        } else {
            self.pooled_begin = Some(settings::for_transaction(overrides_read_only));
        }

        for (name, value) in parameters {
            let params: [Param<'_>; _] = [(name, Type::TEXT), (value, Type::TEXT)];
            let request = self
                .client
                .query_typed("SELECT set_config($1, $2, false)", &params);
            drive(database, &mut self.socket, request).await?;
        }
        Ok(false)
    }

    /// Returns false if the server has ended the session, as a pooler does with an idle one.
    async fn is_open(&mut self) -> bool {
        // This lets the runtime poll its sockets.
        tokio::task::yield_now().await;
        poll_fn(|cx| Poll::Ready(self.socket.poll_message(cx).is_pending())).await
    }
}

/// Polls the socket together with the request, so that every warning is seen before the request
/// completes.
async fn drive<T>(
    database: &Database,
    socket: &mut Socket,
    request: impl Future<Output = Result<T, tokio_postgres::Error>>,
) -> Result<T, Error> {
    let mut request = pin!(request);
    let mut canceled = None;

    poll_fn(|cx| {
        if let Poll::Ready(result) = request.as_mut().poll(cx) {
            let answer = result?;
            return Poll::Ready(match canceled.take() {
                Some(error) => Err(error),
                None => Ok(answer),
            });
        }

        loop {
            match std::task::ready!(socket.poll_message(cx)).transpose()? {
                Some(AsyncMessage::Notice(notice)) if is_canceled_replica_wait(&notice) => {
                    canceled = Some(ErrorKind::Unavailable.error(notice.message()));
                }
                Some(AsyncMessage::Notice(notice))
                    if notice.parsed_severity() == Some(Severity::Warning) =>
                {
                    database.record_warning(notice.message());
                }
                Some(_) => {}
                None => return Poll::Ready(Err(ErrorKind::Unavailable.error("connection closed"))),
            }
        }
    })
    .await
}

/// Returns whether `notice` says that a commit has stopped waiting for its replica. Such a commit
/// still reports success. The warning has no SQLSTATE of its own, and its text depends on
/// `lc_messages`.
fn is_canceled_replica_wait(notice: &DbError) -> bool {
    notice.routine() == Some("SyncRepWaitForLSN")
        || notice
            .message()
            .contains("wait for synchronous replication")
}

/// Returns a runtime for one thread. A [`Connection`] must stay with the runtime that first used
/// it.
pub(crate) fn runtime() -> Result<Runtime, Error> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    Ok(runtime)
}

/// Runs `work` on the calling thread.
pub fn block_on<T>(work: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    runtime()?.block_on(work)
}
