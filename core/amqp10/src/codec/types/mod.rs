//! The composite and restricted types of the standard, with a file for each of its parts.

mod choices;
mod messaging;
mod performatives;
mod security;
mod transactions;
mod transport;

pub use choices::*;
pub use messaging::*;
pub use performatives::*;
pub use security::*;
pub use transactions::*;
pub use transport::*;
