//! The STOMP front end (`docs/stomp.md`).
//!
//! A STOMP client need not wait for any answer, so its frames run strictly in order: one that depends on the broker holds
//! back the input behind it. Only durability and full queues, which delay a receipt, never do that.

mod acks;
mod close;
mod connection;
mod deliver;
mod destinations;
mod input;
mod inspect;
mod login;
mod output;
mod receipts;
mod refusals;
mod send;
mod subscribe;
mod transactions;

pub(super) use connection::Connection;

use crate::content::stomp::invalid_header;
use crate::error::{Error, ErrorKind};
use packhorse_stomp::Frame;

/// Maximum length of a name that the connection keeps.
const MAX_NAME_BYTES: usize = 1024;

fn invalid(text: impl Into<String>) -> Error {
    Error::new(ErrorKind::Invalid, text)
}

/// Returns a header that names something, unless it is absent or empty.
fn name<'f>(frame: &'f Frame, header: &str) -> Result<Option<&'f str>, Error> {
    match frame.get(header) {
        Some(text) if text.len() > MAX_NAME_BYTES => {
            Err(invalid_header(header, &format!("at most {MAX_NAME_BYTES} bytes"), text).into())
        }
        text => Ok(text.filter(|text| !text.is_empty())),
    }
}

fn required<'f>(frame: &'f Frame, header: &str) -> Result<&'f str, Error> {
    name(frame, header)?.ok_or_else(|| invalid(format!("{} must have the header {header}", frame.command().name())))
}
