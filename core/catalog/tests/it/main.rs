//! The state machine, and whole nodes on the model of the log.

mod cluster;
mod contract;
mod extensions;
mod faults;
mod fences;
mod format;
mod nodes;
mod state;
