//! The protocol that moves messages from a queue of one broker to a queue of another, exactly once.
//!
//! A *lane* has a [`Source`] and a [`Target`]. Each attach begins a higher *epoch*, in which
//! messages are numbered from 0. The target stores them strictly in order, so one number, the
//! *floor*, says which it has.
//!
//! Both ends return [`Action`]s, and their host must keep one rule: **a frame is sent only when
//! every record that was written before it is durable.** `docs/formats/lanes.md` describes the
//! protocol.
//!
//! Start with [`Source`], then [`Target`]. [`wire`] has all frames between brokers, including those
//! of sessions, topics and clusters. A [`Route`] keeps a message from circling, and a [`Lineage`]
//! exposes a copied data directory.
#![no_std]

extern crate alloc;

mod lineage;
mod route;
mod source;
mod target;
pub mod wire;

pub use lineage::Lineage;
pub use route::{Route, Tag};
pub use source::{Phase, Source, SourceRecord};
pub use target::{Target, TargetRecord};

/// What an end of a lane asks of its host, in order.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Action<Record, Frame> {
    /// Apply the record, and append it to the log.
    Write(Record),
    /// Send the frame once all earlier records are durable.
    Send(Frame),
}

/// An action of a [`Source`].
pub type SourceAction = Action<SourceRecord, wire::Request>;
/// An action of a [`Target`].
pub type TargetAction = Action<TargetRecord, wire::Response>;
