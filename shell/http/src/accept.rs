//! Accepts HTTP and HTTPS connections, and those that other members of a replica set relay, within one
//! limit.

use crate::replicas::forward::Arrival;
use crate::slots::{Slot, Slots};
use crate::{Node, RelayedClient, Stream};
use futures_util::FutureExt;
use packhorse_tls::SharedServerTls;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender};
use tokio_rustls::TlsAcceptor;

/// A new connection, before any handshake.
pub(crate) struct Accepted {
    pub(crate) stream: Box<dyn Stream>,
    pub(crate) arrival: Arrival,
    pub(crate) tls: Option<TlsAcceptor>,
}

/// Passes a server the connections that other members relay. The relays limit their number.
#[derive(Clone)]
pub struct RelayedClients(pub(crate) UnboundedSender<Accepted>);

impl RelayedClients {
    /// Returns false if the server has stopped.
    pub fn offer(&self, client: RelayedClient, stream: Box<dyn Stream>) -> bool {
        let arrival = Arrival {
            client,
            is_relayed: true,
        };
        let accepted = Accepted {
            stream,
            arrival,
            tls: None,
        };
        self.0.send(accepted).is_ok()
    }
}

pub(crate) struct Acceptor {
    pub(crate) plain: TcpListener,
    pub(crate) https: Option<(TcpListener, SharedServerTls)>,
    pub(crate) relayed: UnboundedReceiver<Accepted>,
}

impl Acceptor {
    /// Waits for the next connection. Returns `None` if it fails or is refused.
    pub(crate) async fn accept(
        &mut self,
        slots: &mut Slots,
        node: &Node,
    ) -> Option<(Accepted, Slot)> {
        let https = async {
            let (listener, tls) = self.https.as_ref()?;
            let accepted = listener.accept().await;
            Some((accepted, TlsAcceptor::from(tls.current().config)))
        };
        let mut new = tokio::select! {
            accepted = self.plain.accept() => describe(accepted, None).await?,
            Some((accepted, tls)) = https => describe(accepted, Some(tls)).await?,
            Some(relayed) = self.relayed.recv() => relayed,
        };

        let peer = new.arrival.client.peer;
        let has_backlog = || node.checker().is_some_and(|checker| checker.has_backlog());
        let Some(slot) = slots.take(peer.ip(), has_backlog).await else {
            if new.tls.is_none() {
                refuse(&mut new.stream);
            }
            return None;
        };
        Some((new, slot))
    }
}

/// Returns `None` if the accept or the socket has failed.
async fn describe(
    accepted: io::Result<(TcpStream, SocketAddr)>,
    tls: Option<TlsAcceptor>,
) -> Option<Accepted> {
    let Ok((stream, peer)) = accepted else {
        // Out of descriptors or memory: the pause prevents a busy loop.
        tokio::time::sleep(Duration::from_millis(50)).await;
        return None;
    };

    // Responses are single writes, which nothing should delay.
    let _ = stream.set_nodelay(true);
    let client = RelayedClient {
        peer,
        local: stream.local_addr().ok()?,
        is_encrypted: tls.is_some(),
    };
    Some(Accepted {
        stream: Box::new(stream),
        arrival: Arrival {
            client,
            is_relayed: false,
        },
        tls,
    })
}

fn refuse(stream: &mut Box<dyn Stream>) {
    const ANSWER: &[u8] =
        b"HTTP/1.1 503 Service Unavailable\r\nconnection: close\r\ncontent-length: 0\r\nretry-after: 1\r\n\r\n";
    // A new socket has room for these bytes. If the write fails, the client only sees the
    // connection close.
    let _ = stream.write(ANSWER).now_or_never();
}
