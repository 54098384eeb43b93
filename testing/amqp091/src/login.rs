//! The client's part of the handshake.

use crate::MAX_FRAME_BYTES;
use packhorse_amqp091::{Frame, Method, PROTOCOL_HEADER, Table, Value};

/// Who logs in with the mechanism PLAIN, and which limits the client asks for.
#[derive(Clone, Copy, Debug)]
pub struct Login<'a> {
    /// The user's name.
    pub user: &'a str,
    /// The user's password.
    pub password: &'a str,
    /// The virtual host to open.
    pub virtual_host: &'a str,
    /// The highest channel number. 0 accepts the broker's limit.
    pub channel_max: u16,
    /// The largest frame, in bytes. 0 accepts the broker's limit.
    pub frame_max: u32,
    /// The heartbeat interval, or 0 for none. The caller must send the heartbeats.
    pub heartbeat_seconds: u16,
    /// Whether the client asks to be told when the broker cancels a consumer.
    pub consumer_cancel_notify: bool,
}

impl<'a> Login<'a> {
    /// Returns a login to the virtual host `/` that accepts the broker's limits.
    pub fn new(user: &'a str, password: &'a str) -> Login<'a> {
        Login {
            user,
            password,
            virtual_host: "/",
            channel_max: 0,
            frame_max: 0,
            heartbeat_seconds: 0,
            consumer_cancel_notify: false,
        }
    }

    /// Like [`Login::new`], for the user `guest`.
    pub fn guest() -> Login<'a> {
        Login::new("guest", "guest")
    }

    /// Appends the whole handshake, which needs nothing from the broker's replies.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.extend(PROTOCOL_HEADER);
        self.encode_start_ok(out);
        self.encode_tune_ok(out);
        self.encode_open(out);
    }

    /// Returns the frame limit that applies after the handshake.
    pub(crate) fn frame_bytes(&self) -> usize {
        match self.frame_max {
            0 => MAX_FRAME_BYTES,
            bytes => bytes as usize,
        }
    }

    pub(crate) fn encode_start_ok(&self, out: &mut Vec<u8>) {
        let mut properties = Vec::new();
        if self.consumer_cancel_notify {
            let capabilities = Table::encode([("consumer_cancel_notify", Value::Bool(true))]);
            Value::Table(Table(&capabilities)).put_entry("capabilities", &mut properties);
        }

        let response = format!("\0{}\0{}", self.user, self.password);
        let start_ok = Method::StartOk {
            properties: Table(&properties),
            mechanism: "PLAIN",
            response: response.as_bytes(),
            locale: "",
        };
        Frame::Method(start_ok).encode(0, out);
    }

    pub(crate) fn encode_tune_ok(&self, out: &mut Vec<u8>) {
        let tune_ok = Method::TuneOk {
            channel_max: self.channel_max,
            frame_max: self.frame_max,
            heartbeat: self.heartbeat_seconds,
        };
        Frame::Method(tune_ok).encode(0, out);
    }

    pub(crate) fn encode_open(&self, out: &mut Vec<u8>) {
        let open = Method::Open {
            virtual_host: self.virtual_host,
            capabilities: "",
            insist: false,
        };
        Frame::Method(open).encode(0, out);
    }
}
