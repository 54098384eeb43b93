//! What the tests of real processes share: the broker launcher, ports, waits and random numbers.
//! This crate is internal and offers no stable interface.
//!
//! Build a command with [`serve`], add flags or variables to it, and run it as a [`BrokerProcess`].
//!
//! [`ReservedPort`] holds a port for a server, [`Wait`] polls for a condition, and [`Random`] draws
//! from a seed. [`Volume`] is a small disk. Start reading at `process.rs`.
//!
//! A [`Relay`] leads connections over a slow [`Link`], and [`SlowFlush`] slows a disk down.
//! [`Conditions`] are speeds for both.

mod command;
mod conditions;
mod link;
mod log;
mod ports;
mod process;
mod random;
mod relay;
mod slow_flush;
mod volume;
mod wait;

pub use command::{binary, binary_path, clean_command, serve, serve_with};
pub use conditions::Conditions;
pub use link::Link;
pub use log::{Log, log_tail, read_log};
pub use ports::{ReservedPort, free_ports};
pub use process::{BrokerProcess, HANG_TIMEOUT, read_ready_file, wait_for_exit};
pub use random::Random;
pub use relay::Relay;
pub use rustix::process::Signal;
pub use slow_flush::SlowFlush;
pub use volume::Volume;
pub use wait::{Wait, pause, until};
