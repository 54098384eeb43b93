//! The AMQP 0-9-1 front end (`docs/decisions/0053-amqp-0-9-1.md`).
//!
//! A connection's frames run in order. If a frame needs a login, a link, a transaction or a
//! declaration, it requests that and stays in the input. When the broker has answered, the frame
//! runs again from the start. The wait for durability or for a full queue only delays a publish's
//! confirm, and does not hold back the input.

mod channel;
mod connection;
mod consumers;
mod declare;
mod login;
mod publisher;
mod returns;
mod shared;
mod subscriber;

pub use connection::Connection;

use packhorse_engine::error::{Error, ErrorKind};
use packhorse_engine::mail::LinkRef;

/// A reply code and its name.
type Code = (u16, &'static str);

const NO_ROUTE: Code = (312, "NO_ROUTE");
const CONNECTION_FORCED: Code = (320, "CONNECTION_FORCED");
const ACCESS_REFUSED: Code = (403, "ACCESS_REFUSED");
const NOT_FOUND: Code = (404, "NOT_FOUND");
const RESOURCE_LOCKED: Code = (405, "RESOURCE_LOCKED");
const PRECONDITION_FAILED: Code = (406, "PRECONDITION_FAILED");
const FRAME_ERROR: Code = (501, "FRAME_ERROR");
const SYNTAX_ERROR: Code = (502, "SYNTAX_ERROR");
const COMMAND_INVALID: Code = (503, "COMMAND_INVALID");
const CHANNEL_ERROR: Code = (504, "CHANNEL_ERROR");
const UNEXPECTED_FRAME: Code = (505, "UNEXPECTED_FRAME");
const RESOURCE_ERROR: Code = (506, "RESOURCE_ERROR");
const NOT_ALLOWED: Code = (530, "NOT_ALLOWED");
const NOT_IMPLEMENTED: Code = (540, "NOT_IMPLEMENTED");

/// Why a frame has not completed.
enum Stop {
    /// The frame stays in the input, and runs again when the connection's wait has ended.
    Again,
    /// The frame has failed. Codes from 400 to 499 close its channel, and all others close the
    /// connection.
    Failed(Code, String),
}

impl From<Error> for Stop {
    fn from(error: Error) -> Stop {
        let code = match error.kind {
            ErrorKind::NotFound | ErrorKind::Deleted | ErrorKind::Lapsed => NOT_FOUND,
            ErrorKind::Unauthorized => ACCESS_REFUSED,
            ErrorKind::Locked => RESOURCE_LOCKED,
            ErrorKind::NotJoined => CONNECTION_FORCED,
            _ => PRECONDITION_FAILED,
        };
        Stop::Failed(code, error.text)
    }
}

fn refuse<T>(code: Code, text: impl Into<String>) -> Result<T, Stop> {
    Err(Stop::Failed(code, text.into()))
}

/// Returns the channel that a link belongs to. `Shared::next_link` stores it in the reference.
#[inline]
fn channel_of(link: LinkRef) -> u16 {
    link.link as u16
}

/// Caps a count for a reply. The field has 32 bits, which some clients read as signed.
fn wire_count(count: u64) -> u32 {
    count.min(i32::MAX as u64) as u32
}
