//! The clients that the simulator and the real-process harness run against a broker.
//!
//! A client is a state machine without I/O or a clock. Its host passes it bytes and the time, sends its output, and
//! keeps the history that it records (`docs/formats/history.md`). All choices come from a seed.
//!
//! [`client::Person`] is one client. It speaks a [`Protocol`] through a [`connection::Connection`],
//! and [`books::Books`] holds the histories. Start reading at [`client::Person::act`] and
//! [`client::Person::receive`].

pub mod books;
pub mod client;
pub mod cluster;
pub mod connection;
pub mod contents;
pub mod draw;
pub mod matching;
pub mod message;
pub mod times;
pub mod topics;

pub use connection::Protocol;
