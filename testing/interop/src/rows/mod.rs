//! The functions of the rows, by subject. Each gives a client commands and checks the results, without knowing the
//! client's API.

pub(crate) mod branches;
pub(crate) mod browse;
pub(crate) mod cluster;
pub(crate) mod content;
pub(crate) mod exchange;
pub(crate) mod faults;
pub(crate) mod fixtures;
pub(crate) mod flow;
pub(crate) mod guide;
pub(crate) mod jms;
pub(crate) mod outcomes;
pub(crate) mod scripted;
pub(crate) mod security;
pub(crate) mod transactions;
