//! The handle of a connection.

use crate::driver::Driver;
use crate::failover::Failover;
use crate::shared::{ConnectionKey, Owned, Shared};
use crate::{
    AckMode, BrokerInfo, ConnectOptions, Error, ErrorKind, Result, Session, XaSession, listener,
};
use packhorse_client_core::session::Machine;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{RwLock, watch};

/// Connects to a broker. See [`ConnectOptions::new`] for the URL and [`ConnectOptions::connect`]
/// for the errors.
pub async fn connect(url: impl AsRef<str>) -> Result<Connection> {
    ConnectOptions::new(url)?.connect().await
}

/// A connection to a broker, which reconnects when it is lost.
#[derive(Clone, Debug)]
pub struct Connection(pub(crate) Arc<ConnectionInner>);

#[derive(Debug)]
pub(crate) struct ConnectionInner {
    owned: Owned<ConnectionKey>,
    status: watch::Receiver<ConnectionStatus>,
    /// Each running listener holds a read guard.
    pub(crate) listeners: RwLock<()>,
    pub(crate) request_timeout: Duration,
}

/// A snapshot of a connection's state.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct ConnectionStatus {
    /// Whether the connection is open, with all its sessions and links restored.
    pub is_connected: bool,
    /// `HOST:PORT` of the current broker, or of the last one.
    pub address: String,
    /// How often the connection has been reestablished.
    pub reconnects: u64,
    /// Why the connection last ended.
    pub last_error: Option<Error>,
}

impl Connection {
    pub(crate) async fn open(options: ConnectOptions) -> Result<Connection> {
        let shared = Shared::new(Machine::new(options.config.clone()));
        let (sender, status) = watch::channel(ConnectionStatus::default());
        let connection = Connection(Arc::new(ConnectionInner {
            owned: Owned {
                shared: shared.clone(),
                key: ConnectionKey,
            },
            status,
            listeners: RwLock::new(()),
            request_timeout: options.config.request_timeout,
        }));

        tokio::spawn(Failover::new(Driver::new(shared), options, sender).run());

        // The status has an address from the first successful connect on.
        let has_connected = |status: &ConnectionStatus| !status.address.is_empty();
        connection.wait_for(has_connected).await?;
        Ok(connection)
    }

    pub(crate) fn shared(&self) -> &Shared {
        &self.0.owned.shared
    }

    /// Opens a session in [`AckMode::Auto`].
    pub async fn session(&self) -> Result<Session> {
        self.session_with(AckMode::Auto).await
    }

    /// Opens a session.
    ///
    /// # Errors
    /// [`Unsupported`](ErrorKind::Unsupported) for a transacted session on a broker without
    /// transactions.
    pub async fn session_with(&self, mode: AckMode) -> Result<Session> {
        let owned = self
            .shared()
            .open(|machine, ticket| machine.open_session(mode, ticket))
            .await?;
        Ok(Session::new(self, owned, Some(mode)))
    }

    /// Opens a session that works in branches of distributed transactions.
    ///
    /// # Errors
    /// [`Unsupported`](ErrorKind::Unsupported) on brokers other than Packhorse.
    pub async fn xa_session(&self) -> Result<XaSession> {
        let owned = self.shared().open(Machine::open_xa_session).await?;
        Ok(XaSession(Session::new(self, owned, None)))
    }

    /// Returns what the current broker, or the last one, has said about itself.
    pub fn broker(&self) -> BrokerInfo {
        self.shared().with(|state| state.machine.broker().clone())
    }

    /// Returns the current state.
    pub fn status(&self) -> ConnectionStatus {
        self.0.status.borrow().clone()
    }

    /// Waits until the state satisfies `condition`, and returns that state.
    ///
    /// # Errors
    /// The reason why the connection has ended for good, if that happens first.
    pub async fn wait_for(
        &self,
        mut condition: impl FnMut(&ConnectionStatus) -> bool,
    ) -> Result<ConnectionStatus> {
        let mut changes = self.0.status.clone();
        loop {
            let status = changes.borrow_and_update().clone();
            if condition(&status) {
                return Ok(status);
            }
            if changes.changed().await.is_err() {
                return Err(self.closed().await);
            }
        }
    }

    /// Waits until the connection has ended for good, and returns the reason. The future does not
    /// keep it open.
    pub fn closed(&self) -> impl Future<Output = Error> + use<> {
        let mut changes = self.0.status.clone();
        let shared = self.shared().clone();
        async move {
            // The channel closes when the connection's task ends.
            while changes.changed().await.is_ok() {}
            shared
                .with(|state| state.machine.error().cloned())
                .expect("the task ends the machine before it ends")
        }
    }

    /// Pauses `receive` and listeners until [`Connection::start`]. Sending continues.
    ///
    /// Waits for running listeners to return, unless it is called from one of them.
    pub async fn stop(&self) -> Result<()> {
        self.shared().with(|state| state.is_stopped = true);
        listener::exclude_connection(self).await.map(drop)
    }

    /// Resumes delivery after [`Connection::stop`]. A new connection is already started.
    pub fn start(&self) {
        self.shared().with(|state| state.is_stopped = false);
        self.shared().wake_all();
    }

    /// Waits for running listeners, closes each session as [`Session::close`] does, and
    /// disconnects.
    ///
    /// # Errors
    /// [`IllegalState`](ErrorKind::IllegalState) from one of the connection's own listeners.
    /// [`InDoubt`](ErrorKind::InDoubt) if the connection is lost before the broker has confirmed
    /// the latest acknowledgements.
    pub async fn close(&self) -> Result<()> {
        listener::forbid_inside("connection", |session| {
            Arc::ptr_eq(&session.connection.0, &self.0)
        })?;
        let _exclusive = listener::exclude_connection(self).await?;
        self.0.owned.close().await
    }

    /// Drops the socket without closing, as a crash would. Pending calls fail.
    pub fn abort(&self) {
        self.shared().with(|state| {
            state
                .machine
                .fail(&Error::new(ErrorKind::Closed, "the connection was aborted"))
        });
    }
}
