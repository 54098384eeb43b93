//! Tests of transactions over the wire, built on a blocking client and on a ledger of the replies about its branches.

mod bench;
pub mod deaths;
pub mod failover;
mod figures;
pub mod giant;
mod ledger;
mod manager;
pub mod pipeline;

pub use bench::{Bench, QUEUE, X, fill, prepared, settled, worked};
pub use figures::Figures;
pub use ledger::{Heard, Ledger};
pub use manager::{Answer, Got, Manager, request, xid_in_history};
pub use packhorse_client_core::Commits;
pub use packhorse_client_core::transaction::{TxOutcome, flags};
pub use packhorse_workload::client::Verb;
