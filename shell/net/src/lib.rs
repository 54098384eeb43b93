//! Sockets of the data plane: listeners, one readiness loop per shard, reads, vectored writes, mailboxes between shards.
//!
//! A loop drives one [`Machine`] (a shard) and moves its effects. It knows bytes and connections only: no protocol, no
//! queue, no store. Nothing in it waits but the poll. Handshakes and outgoing connections are made on other threads.

mod accept;
mod admission;
mod connection;
mod dial;
mod handshake;
mod handshaker;
mod listen;
mod machine;
mod mailbox;
mod proxy;
mod reactor;
mod read_size;
mod transport;
mod upgrade;

pub use admission::Admission;
pub use handshake::Layers;
pub use handshaker::{HandshakeLimits, Handshaker};
pub use listen::{Bound, Listener};
pub use machine::{Host, Machine};
pub use mailbox::{Door, Mailbox, Post, doors};
pub use proxy::TrustedProxies;
pub use reactor::{Limits, Reactor};
pub use upgrade::WebSocketOptions;
