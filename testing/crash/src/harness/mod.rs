//! The kill harness. Clients run in their own processes while the broker is killed and restarted. A checker then
//! verifies the broker's guarantees, using only what the clients observed.
//!
//! A [`Plan`] is drawn from a seed, and [`run`] executes it with a [`Death`]. A [`Campaign`] repeats runs until enough
//! kills count. The harness must use only the broker's command line, protocols, HTTP API, exit codes and signals, and
//! the number in its checkpoint files.

mod campaign;
mod canary;
mod checkpoints;
mod client;
mod clock;
mod dead_letters;
mod drain;
mod expiry;
mod fleet;
mod flow;
mod history;
mod message;
mod network;
mod options;
mod orders;
mod plan;
mod process;
pub mod replicas;
mod report;
mod retention;
mod roles;
mod run;
mod socket;
mod tally;
mod topics;
pub mod transform;

pub use campaign::{Campaign, Verdict};
pub use client::run_client;
pub use clock::now_ns;
pub use network::Hits;
pub use options::ClientOptions;
pub use packhorse_test_support::pause;
pub use plan::{Clients, Plan, is_foreign};
pub use process::{Broker, Death, KillNine, Setup};
pub use roles::Kind;
pub use run::{Outcome, run};
pub(crate) use socket::Socket;
pub use tally::{InFlight, Tally, UNACKNOWLEDGED_LEAST, UNCONFIRMED_LEAST};
