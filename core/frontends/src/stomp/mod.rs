//! The STOMP front end (`docs/protocols/stomp.md`). It turns frames into the commands of a
//! `Channel`.

mod channel;
mod connection;
mod deliver;
mod destinations;
mod implicit;
mod input;
mod login;
mod rabbitmq;
mod send;
mod subscribe;

pub use connection::Connection;

use packhorse_engine::error::{Error, ErrorKind};

fn invalid(text: impl Into<String>) -> Error {
    Error::new(ErrorKind::Invalid, text)
}
