//! Accepts HTTP and HTTPS connections within one limit.

use crate::replicas::forward::Arrival;
use crate::slots::{Slot, Slots};
use crate::{Node, RelayedClient};
use packhorse_tls::SharedServerTls;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;

/// A new connection, before any handshake.
pub(crate) struct Accepted {
    pub(crate) stream: TcpStream,
    pub(crate) arrival: Arrival,
    pub(crate) tls: Option<TlsAcceptor>,
    pub(crate) slot: Slot,
}

pub(crate) struct Acceptor {
    pub(crate) plain: TcpListener,
    pub(crate) https: Option<(TcpListener, SharedServerTls)>,
}

impl Acceptor {
    /// Waits for the next connection. Returns `None` if it fails or is refused.
    pub(crate) async fn accept(&self, slots: &mut Slots, node: &Node) -> Option<Accepted> {
        let https = async {
            let (listener, tls) = self.https.as_ref()?;
            Some((
                listener.accept().await,
                Some(TlsAcceptor::from(tls.current().config)),
            ))
        };
        let (accepted, tls) = tokio::select! {
            accepted = self.plain.accept() => (accepted, None),
            Some(accepted) = https => accepted,
        };

        let Ok((stream, source)) = accepted else {
            // Out of descriptors or memory: the pause prevents a busy loop.
            tokio::time::sleep(Duration::from_millis(50)).await;
            return None;
        };
        let arrival = identify(node, &stream, source, tls.is_some())?;
        let peer = arrival.client.peer;

        let has_backlog = || node.checker().is_some_and(|checker| checker.has_backlog());
        let Some(slot) = slots.take(peer.ip(), has_backlog).await else {
            if tls.is_none() {
                refuse(&stream);
            }
            return None;
        };

        // Responses are single writes, which nothing should delay.
        let _ = stream.set_nodelay(true);
        Some(Accepted {
            stream,
            arrival,
            tls,
            slot,
        })
    }
}

/// Finds the client of a connection from `source`. Returns `None` if the socket has failed.
fn identify(
    node: &Node,
    stream: &TcpStream,
    source: SocketAddr,
    is_encrypted: bool,
) -> Option<Arrival> {
    // A relay connects from this machine, so its own address would make any client look local.
    if let Some(set) = node.replica_set()
        && let Some(client) = set.take_origin(source)
    {
        return Some(Arrival {
            client,
            is_relayed: true,
        });
    }

    let client = RelayedClient {
        peer: source,
        local: stream.local_addr().ok()?,
        is_encrypted,
    };
    Some(Arrival {
        client,
        is_relayed: false,
    })
}

fn refuse(stream: &TcpStream) {
    const ANSWER: &[u8] =
        b"HTTP/1.1 503 Service Unavailable\r\nconnection: close\r\ncontent-length: 0\r\nretry-after: 1\r\n\r\n";
    // A new socket has room for these bytes. If the write fails, the client only sees the
    // connection close.
    let _ = stream.try_write(ANSWER);
}
