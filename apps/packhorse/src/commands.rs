//! One module for each command or family of commands, with its arguments and its output.

pub(crate) mod address;
pub(crate) mod backup;
pub(crate) mod bench;
pub(crate) mod checker;
pub(crate) mod clients;
pub(crate) mod definitions;
pub(crate) mod exchange;
pub(crate) mod forward;
pub(crate) mod generate;
pub(crate) mod import;
pub(crate) mod journal;
pub(crate) mod messages;
pub(crate) mod network;
pub(crate) mod operation;
pub(crate) mod queue;
pub(crate) mod receive;
pub(crate) mod reference;
pub(crate) mod request;
pub(crate) mod send;
pub(crate) mod serve;
pub(crate) mod store;
pub(crate) mod topics;
pub(crate) mod tx;
pub(crate) mod users;
pub(crate) mod vhost;
