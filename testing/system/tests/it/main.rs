//! Integration tests of the `packhorse` binary, run as a real process. Build it first with
//! `cargo build`. This crate is internal and offers no stable interface.

mod access_matrix;
mod addresses;
mod arguments;
mod artemis;
mod backup;
mod bench;
mod checker;
mod cluster_view;
mod common;
mod database;
mod deploy;
mod footprint;
mod guards;
mod guides;
mod hostile;
mod in_doubt;
mod incidents;
mod journal;
mod logins;
mod manual;
mod matching;
mod monitoring;
mod network;
mod node_life;
mod repair;
mod reports;
mod settings;
mod start;
mod streams;
mod surprises;
mod tls;
mod upgrade;
mod users;
mod verbs;
mod wrong_port;
