//! Replica sets: one journal, with a copy on each of several machines. This crate is internal and
//! offers no stable interface.
//!
//! openraft orders the journal's disk operations, and every *member* applies them to its *mirror*,
//! which is its copy of the files. Only the leader runs a journal, during its [`Tenure`]. Nothing
//! here knows what the files mean. `docs/formats/replica-sets.md` describes files and messages.
//!
//! # Where to start reading
//!
//! 1. `tenure.rs` turns the journal's operations into proposals.
//! 2. `log.rs` stores them, `machine.rs` takes the committed ones, and `mirror.rs` applies them.
//! 3. `member.rs` starts the thread. It runs `joining.rs` once, and then `replica.rs`.
//! 4. `copy.rs`, `restore.rs` and `verify.rs` heal a mirror, and `relay.rs` passes clients to the leader.
//! 5. `report.rs` says what operators and probes are told.

mod change;
mod conversion;
mod copy;
mod disk;
mod divergence;
mod end;
mod fuzzing;
mod joining;
mod lag;
mod local;
mod log;
mod machine;
mod member;
mod members;
mod mirror;
mod peers;
mod planted;
mod relay;
mod reload;
mod replica;
mod report;
mod reserve;
mod restore;
mod stalls;
mod storage;
mod tenure;
#[cfg(test)]
mod tests;
mod timing;
mod transport;
mod upgrade;
mod verify;
mod voters;

pub use change::Key;
pub use conversion::{Recovered, recover};
pub use end::End;
pub use fuzzing::fuzz;
pub use member::{Member, Options, Servers};
pub use members::{ClientAddress, MemberAddress, Members};
pub use relay::{Cut, Origin, Pipe, Refusal, RelayedClient, Relaying};
pub use reload::Reloaded;
pub use report::{Alarm, MemberReport, Report, Role};
pub use tenure::Tenure;
pub use transport::Stream;
pub use transport::secrets::Secrets;

use std::sync::{Mutex, MutexGuard};

type Raft = openraft::Raft<packhorse_consensus::types::Types, machine::StateMachine>;

const POISONED: &str = "a panic ends the process";

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect(POISONED)
}
