//! What a connection needs whatever its protocol: sessions, links and the services behind them.
//!
//! - A protocol implements [`frontend::Frontend`], and stores a [`session::Session`] per
//!   connection.
//! - Each link is a [`links::Producer`] or a [`session::Pump`], and reaches the queues through
//!   [`links::Broker`].
//! - [`services::Agent`] is the broker's own client, and [`cluster`] asks other nodes on behalf of
//!   a connection.
//!
//! Start reading at `frontend.rs`, then `session.rs`. The crate's `README.md` lists what each
//! module owns.

pub mod cluster;
pub mod frontend;
pub mod links;
pub mod services;
pub mod session;
