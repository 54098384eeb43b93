//! The sockets of the messaging protocols: listeners, transports, and one readiness loop per shard.
//!
//! A [`Reactor`] drives one [`Machine`], which is a shard, and carries out its effects. It knows
//! only bytes and connections, and blocks only in the poll. It reaches the rest of the process
//! through [`Host`], and other threads reach it through its [`Mailbox`].
//!
//! The [`Handshaker`] completes PROXY, TLS and WebSocket handshakes on its own thread. Outgoing
//! connections are also made on other threads.
//!
//! Start reading at `Reactor::turn` in `reactor.rs`.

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
pub use handshaker::{HandshakeLimits, Handshaker, Relayed};
pub use listen::{Bound, Listener};
pub use machine::{Host, Machine};
pub use mailbox::{Mailbox, Post, ShardPoll, shard_polls};
pub use proxy::TrustedProxies;
pub use reactor::{Limits, Reactor};
pub use transport::{Pipe, tune_socket};
pub use upgrade::WebSocketOptions;
