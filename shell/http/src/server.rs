//! The HTTP thread: accepts connections, enforces their limits, and shuts down gracefully.

use crate::accept::{Acceptor, RelayedClients};
use crate::api::App;
use crate::monitored::{Layer, Monitored};
use crate::replicas::forward::{self, Arrival};
use crate::service::{Service, router};
use crate::slots::{Slot, Slots};
use crate::{Gateway, Node, console, traces};
use hyper::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service as _, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use packhorse_tls::SharedServerTls;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;

/// The remote address of a request's connection, or of the client for which it is relayed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Peer(pub(crate) SocketAddr);

/// Marks a request that arrived over HTTPS.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Encrypted;

/// Limits on the connections and the time that clients can use.
#[derive(Clone, Copy, Debug)]
pub struct HttpLimits {
    /// Maximum open connections. A further one evicts a connection that has not logged in, or else
    /// gets 503.
    pub connections: usize,
    /// Timeout for reading a request's head, and for an idle connection.
    pub head: Duration,
    /// Timeout for a whole request, from reading its body to producing the response.
    pub request: Duration,
    /// How long a write may wait for a peer that does not read.
    pub stall: Duration,
    /// How long running requests may continue when the server stops.
    pub stop: Duration,
}

impl Default for HttpLimits {
    fn default() -> HttpLimits {
        HttpLimits {
            connections: 256,
            head: Duration::from_secs(10),
            request: Duration::from_secs(30),
            stall: Duration::from_secs(10),
            stop: Duration::from_secs(1),
        }
    }
}

/// Maximum size of a request's head, which is also the size of hyper's read buffer.
const HEAD_BYTES: usize = 32 << 10;

/// A running server.
pub struct Server {
    thread: std::thread::JoinHandle<()>,
    stop: watch::Sender<bool>,
    relayed: RelayedClients,
}

impl Server {
    /// Starts the thread that serves HTTP on `listener`, and HTTPS on the optional second listener.
    /// The limits cover both together.
    pub fn start(
        listener: std::net::TcpListener,
        https: Option<(std::net::TcpListener, SharedServerTls)>,
        gateway: Arc<Gateway>,
        node: Arc<Node>,
        limits: HttpLimits,
    ) -> io::Result<Server> {
        // The panic hook of the runtime knows the names of both kinds of thread.
        let runtime = tokio::runtime::Builder::new_current_thread()
            .thread_name("http-worker")
            .enable_io()
            .enable_time()
            .build()?;
        let adopt = |listener: std::net::TcpListener| {
            let _entered = runtime.enter();
            listener.set_nonblocking(true)?;
            TcpListener::from_std(listener)
        };
        let https = match https {
            Some((listener, tls)) => Some((adopt(listener)?, tls)),
            None => None,
        };

        let (sender, relayed) = tokio::sync::mpsc::unbounded_channel();
        let acceptor = Acceptor {
            plain: adopt(listener)?,
            https,
            relayed,
        };
        let (stop, stopped) = watch::channel(false);
        let app = Arc::new(App { gateway, node });
        let serve = move || {
            runtime.block_on(accept(acceptor, app, limits, stopped));
            // A pending request to the trace collector must not hold up the exit.
            runtime.shutdown_timeout(limits.stop);
        };
        let thread = std::thread::Builder::new()
            .name("http".into())
            .spawn(serve)?;
        Ok(Server {
            thread,
            stop,
            relayed: RelayedClients(sender),
        })
    }

    /// Returns what takes the connections that other members of a replica set relay.
    pub fn relayed_clients(&self) -> RelayedClients {
        self.relayed.clone()
    }

    /// Stops accepting requests, and waits for the thread to end. Running requests may continue for
    /// [`HttpLimits::stop`].
    pub fn stop(self) {
        // Without a receiver the thread has ended already.
        let _ = self.stop.send(true);
        let _ = self.thread.join();
    }
}

/// Starts the background tasks, and serves connections until the server stops.
async fn accept(
    mut acceptor: Acceptor,
    app: Arc<App>,
    limits: HttpLimits,
    mut stopped: watch::Receiver<bool>,
) {
    tokio::spawn(traces::export(Arc::clone(&app)));
    let node = Arc::clone(&app.node);
    let service = Service::new(Arc::clone(&app), limits.request);
    let api = router::build(service.clone());
    tokio::spawn(crate::nodes::serve(Arc::clone(&app), api.clone()));

    let rabbitmq = crate::rabbitmq::router(Arc::clone(&app), service.clone(), limits.request);
    let console = console::start(app, service, limits.request);
    let router = console.fallback_service(rabbitmq.fallback_service(api));
    let router = forward::around(router, Arc::clone(&node), limits);
    let router = console::explain_missing_leader(router, Arc::clone(&node));

    let mut slots = Slots::new(limits.connections);
    loop {
        let accepted = tokio::select! {
            accepted = acceptor.accept(&mut slots, &node) => accepted,
            _ = stopped.changed() => break,
        };
        let Some((new, slot)) = accepted else {
            continue;
        };

        // Without users nobody logs in, so a missing login is no reason for eviction.
        if !new.arrival.client.is_encrypted && node.access().is_open() {
            slot.keep();
        }

        let slot = Arc::new(slot);
        let connection = Connection {
            arrival: new.arrival,
            slot: Arc::clone(&slot),
            router: router.clone(),
            limits,
            stopped: stopped.clone(),
        };
        tokio::spawn(async move {
            tokio::select! {
                biased;
                () = slot.evicted() => {}
                () = connection.run(new.stream, new.tls) => {}
            }
        });
    }

    drop(acceptor);
    let _ = tokio::time::timeout(limits.stop, slots.drain()).await;
}

/// A connection with or without TLS. One type for both lets hyper be compiled once.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

struct Connection {
    arrival: Arrival,
    slot: Arc<Slot>,
    router: axum::Router,
    limits: HttpLimits,
    stopped: watch::Receiver<bool>,
}

impl Connection {
    async fn run(self, stream: Box<dyn Stream>, tls: Option<TlsAcceptor>) {
        let peer = self.arrival.client.peer;
        let layer = if tls.is_some() {
            Layer::Tls
        } else {
            Layer::Http
        };
        let stream = Monitored::new(stream, layer, peer, Some(self.limits.stall));
        let Some(tls) = tls else {
            return self.serve(Box::new(stream)).await;
        };

        match tokio::time::timeout(self.limits.head, tls.accept(stream)).await {
            Ok(Ok(stream)) => {
                let stream = Monitored::new(stream, Layer::HttpInTls, peer, None);
                self.serve(Box::new(stream)).await
            }
            Ok(Err(error)) if error.kind() == io::ErrorKind::InvalidData => {
                report_handshake(peer, &error)
            }
            _ => {}
        }
    }

    async fn serve(self, stream: Box<dyn Stream>) {
        let Connection {
            arrival,
            slot,
            router,
            limits,
            mut stopped,
        } = self;

        let service = TowerToHyperService::new(router);
        let service = service_fn(move |mut request: Request<Incoming>| {
            request.extensions_mut().insert(arrival);
            request.extensions_mut().insert(Peer(arrival.client.peer));
            request.extensions_mut().insert(Arc::clone(&slot));
            if arrival.client.is_encrypted {
                request.extensions_mut().insert(Encrypted);
            }
            service.call(request)
        });
        let mut connection = std::pin::pin!(
            http1::Builder::new()
                .timer(TokioTimer::new())
                .header_read_timeout(limits.head)
                .max_buf_size(HEAD_BYTES)
                .serve_connection(TokioIo::new(stream), service)
        );

        // An error means that the peer left, sent invalid HTTP or was too slow, which needs no
        // action.
        tokio::select! {
            _ = connection.as_mut() => return,
            _ = stopped.wait_for(|stop| *stop) => connection.as_mut().graceful_shutdown(),
        }
        let _ = connection.await;
    }
}

/// Logs at most one failed handshake per second.
fn report_handshake(peer: SocketAddr, error: &io::Error) {
    static LAST_SECOND: AtomicI64 = AtomicI64::new(0);
    let second = crate::node::wall_ms() / 1000;
    if LAST_SECOND.swap(second, Ordering::Relaxed) != second {
        tracing::warn!(
            "the HTTPS handshake with {peer} failed: {}",
            packhorse_tls::explain(error)
        );
    }
}
