//! Parses one line of a history, a flat JSON object of numbers, strings and booleans, into fields.
//! Also builds events from the fields of either encoding.
//!
//! Strings are unescaped in place, so nothing is allocated per line. This module must not know
//! about files or the order of events.

use crate::encode::VERSION;
use crate::event::{BrokerChange, Counters, Event, Header, MessageId, XaVerb};
use crate::words::Key;
use std::ops::Range;

/// Maximum number of fields in an object. The largest event has 11.
const FIELDS: usize = 24;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Value {
    None,
    Number {
        negative: bool,
        magnitude: u64,
    },
    /// The start and end offset of a string in the line.
    Text(u32, u32),
    Word(&'static str),
    Flag(bool),
}

#[derive(Clone, Copy, Debug)]
struct Field {
    key: Name,
    value: Value,
}

#[derive(Clone, Copy, Debug)]
enum Name {
    /// The start and end offset of the name in the line.
    At(u32, u32),
    Key(Key),
}

impl Name {
    fn bytes(self, line: &[u8]) -> &[u8] {
        match self {
            Name::At(from, to) => &line[from as usize..to as usize],
            Name::Key(key) => key.name().as_bytes(),
        }
    }
}

/// The fields of the most recently scanned line. Their offsets refer to that line.
#[derive(Debug, Default)]
pub(crate) struct Fields {
    fields: Vec<Field>,
}

impl Fields {
    /// Parses a line into fields, unescaping its strings in place.
    pub(crate) fn scan(&mut self, line: &mut [u8]) -> Result<(), String> {
        self.fields.clear();
        let mut scanner = Scanner { line, at: 0 };
        scanner.expect(b'{')?;
        if scanner.peek() == Some(b'}') {
            scanner.at += 1;
            return scanner.end();
        }
        loop {
            let Range { start, end } = scanner.text()?;
            scanner.expect(b':')?;
            let value = scanner.value()?;
            self.add(Field {
                key: Name::At(start, end),
                value,
            })?;
            match scanner.next() {
                Some(b',') => {}
                Some(b'}') => return scanner.end(),
                _ => return Err(scanner.expected("`,` or `}`")),
            }
        }
    }

    /// Removes all fields.
    pub(crate) fn clear(&mut self) {
        self.fields.clear();
    }

    /// Adds a field that is already decoded.
    pub(crate) fn push(&mut self, key: Key, value: Value) -> Result<(), String> {
        self.add(Field {
            key: Name::Key(key),
            value,
        })
    }

    fn add(&mut self, field: Field) -> Result<(), String> {
        if self.fields.len() == FIELDS {
            return Err(format!("more than {FIELDS} fields"));
        }
        self.fields.push(field);
        Ok(())
    }

    /// Returns the event's time, from the field `at`.
    pub(crate) fn at_ns(&self, line: &[u8]) -> Result<u64, String> {
        FieldReader::new(self, line).number("at")
    }

    /// Builds a header from the fields.
    pub(crate) fn header(&self, line: &[u8]) -> Result<Header, String> {
        let mut take = FieldReader::new(self, line);
        let version = take
            .optional_number("packhorse_history")?
            .ok_or("not a history: its first line has no field `packhorse_history`")?;
        if !(1..=u64::from(VERSION)).contains(&version) {
            return Err(format!(
                "version {version} of the history format; this checker reads versions up to {VERSION}"
            ));
        }

        let run = take.text("run")?;
        let run = u64::from_str_radix(run, 16)
            .map_err(|_| format!("field `run`: `{run}` is not a number in hexadecimal"))?;
        let header = Header {
            run,
            process: take.text("process")?.to_owned(),
            pid: take.number_u32("pid")?,
            incarnation: take.number_u32("incarnation")?,
            clock: take.text("clock")?.to_owned(),
            mono_ns: take.number("mono_ns")?,
            wall_ns: take.number("wall_ns")?,
        };
        take.nothing_left()?;
        Ok(header)
    }

    /// Builds an event from the fields.
    pub(crate) fn event<'l>(&self, line: &'l [u8]) -> Result<Event<'l>, String> {
        let mut take = FieldReader::new(self, line);
        take.number("at")?;
        let kind = take.text("event")?;
        let event = event(kind, &mut take)?;
        take.nothing_left()?;
        Ok(event)
    }
}

fn event<'l>(kind: &str, take: &mut FieldReader<'_, 'l>) -> Result<Event<'l>, String> {
    Ok(match kind {
        "send" => Event::Send {
            message: take.message()?,
            queue: take.text("queue")?,
            size_bytes: take.number_u32("size_bytes")?,
            crc: take.number_u32("crc")?,
            persistent: take.flag("persistent")?,
            ttl_ms: take.optional_number("ttl_ms")?.unwrap_or(0),
            delay_ms: take.optional_number("delay_ms")?.unwrap_or(0),
            priority: take.priority()?,
            tx: take.optional_number("tx")?,
        },
        "sent_ok" => Event::SentOk {
            message: take.message()?,
        },
        "sent_rejected" => Event::SentRejected {
            message: take.message()?,
            reason: take.text("reason")?,
        },
        "sent_unknown" => Event::SentUnknown {
            message: take.message()?,
        },

        "attach" => Event::Attach {
            consumer: take.number_u32("consumer")?,
            queue: take.text("queue")?,
            presettled: take.optional_flag("presettled")?,
            filtered: take.optional_flag("filtered")?,
        },
        "credit" => Event::Credit {
            consumer: take.number_u32("consumer")?,
            credit: take.number_u32("credit")?,
        },
        "recv" => Event::Recv {
            message: take.message()?,
            consumer: take.number_u32("consumer")?,
            queue: take.text("queue")?,
            delivery_count: take.number_u32("delivery_count")?,
            redelivered: take.flag("redelivered")?,
            crc_ok: take.flag("crc_ok")?,
            tx: take.optional_number("tx")?,
        },

        "ack" => Event::Ack {
            message: take.message()?,
            consumer: take.number_u32("consumer")?,
            confirmed: take.optional_flag("confirmed")?,
            tx: take.optional_number("tx")?,
        },
        "release" => Event::Release {
            message: take.message()?,
            consumer: take.number_u32("consumer")?,
            tx: take.optional_number("tx")?,
        },
        "reject" => Event::Reject {
            message: take.message()?,
            consumer: take.number_u32("consumer")?,
            tx: take.optional_number("tx")?,
        },
        "modified" => Event::Modified {
            message: take.message()?,
            consumer: take.number_u32("consumer")?,
            delivery_failed: take.optional_flag("delivery_failed")?,
            undeliverable_here: take.optional_flag("undeliverable_here")?,
            tx: take.optional_number("tx")?,
        },

        "detach" => Event::Detach {
            consumer: take.number_u32("consumer")?,
            orderly: take.flag("orderly")?,
            confirmed: take.optional_flag("confirmed")?,
        },
        "detached" => Event::Detached {
            consumer: take.number_u32("consumer")?,
        },
        "expired" => Event::Expired {
            message: take.message()?,
        },
        "dlq" => Event::Dlq {
            message: take.message()?,
            reason: take.text("reason")?,
        },

        "drained" => Event::Drained {
            queue: take.text("queue")?,
        },
        "counters" => Event::Counters {
            queue: take.text("queue")?,
            counters: Counters {
                quiet: take.flag("quiet")?,
                depth: take.signed("depth")?,
                ready: take.signed("ready")?,
                acquired: take.signed("acquired")?,
                enqueued: take.signed("enqueued")?,
                acknowledged: take.signed("acknowledged")?,
                dead_lettered: take.signed("dead_lettered")?,
            },
        },
        "broker" => Event::Broker {
            change: take.change()?,
        },
        "node" => Event::Node {
            broker: take.text("broker")?,
            change: take.change()?,
        },
        "host" => Event::Host {
            queue: take.text("queue")?,
            broker: take.text("broker")?,
        },
        "damaged" => Event::Damaged {
            message: take.message()?,
        },
        "survey" => Event::Survey {
            start: take.flag("start")?,
        },
        "present" => Event::Present {
            message: take.message()?,
            queue: take.text("queue")?,
        },
        "gauge" => Event::Gauge {
            kind: take.text("kind")?,
            target: take.text("target")?,
            value: take.number("value")?,
            most: take.number("most")?,
        },

        "purge" => Event::Purge {
            operation: take.number("operation")?,
            queue: take.text("queue")?,
            deletes: take.optional_flag("deletes")?,
            messages: take.optional_number("messages")?,
        },
        "move" => Event::Move {
            operation: take.number("operation")?,
            queue: take.text("queue")?,
            target: take.text("target")?,
            messages: take.optional_number("messages")?,
        },

        "browser" => Event::Browser {
            consumer: take.number_u32("consumer")?,
            queue: take.text("queue")?,
        },
        "browsed" => Event::Browsed {
            message: take.message()?,
            consumer: take.number_u32("consumer")?,
            crc_ok: take.flag("crc_ok")?,
        },

        "fault" => Event::Fault {
            kind: take.text("kind")?,
            target: take.text("target")?,
            start: take.flag("start")?,
        },
        "tick" => Event::Tick,
        "clock" => Event::Clock {
            wall_ns: take.number("wall_ns")?,
        },
        "end" => Event::End,

        "tx_begin" => Event::TxBegin {
            tx: take.number("tx")?,
            xid: take.optional_text("xid")?,
            broker: take.optional_text("broker")?,
        },
        "commit_sent" => Event::CommitSent {
            tx: take.number("tx")?,
        },
        "commit_ok" => Event::CommitOk {
            tx: take.number("tx")?,
        },
        "commit_unknown" => Event::CommitUnknown {
            tx: take.number("tx")?,
        },
        "rollback_ok" => Event::RollbackOk {
            tx: take.number("tx")?,
        },
        "xa_start" => take.xa(XaVerb::Start)?,
        "xa_end" => take.xa(XaVerb::End)?,
        "xa_prepare" => take.xa(XaVerb::Prepare)?,
        "xa_commit" => take.xa(XaVerb::Commit)?,
        "xa_rollback" => take.xa(XaVerb::Rollback)?,
        "xa_forget" => take.xa(XaVerb::Forget)?,
        "recover_list" => Event::RecoverList {
            xids: take.optional_text("xids")?,
            broker: take.optional_text("broker")?,
        },
        "decide" => Event::Decide {
            xid: take.text("xid")?,
            commit: take.flag("commit")?,
            code: take.code()?,
        },

        "policy" => Event::Policy {
            delivery_limit: take.number_u32("delivery_limit")?,
            client_limit: take.number_u32("client_limit")?,
            reasons: take.text("reasons")?,
        },
        "subscribed" => Event::Subscribed {
            queue: take.text("queue")?,
            topic: take.text("topic")?,
            priority: take.priority()?,
        },
        "publish" => Event::Publish {
            message: take.message()?,
            topic: take.text("topic")?,
            priority: take.priority()?,
        },
        "published" => Event::Published {
            message: take.message()?,
        },
        "copy" => Event::Copy {
            message: take.message()?,
            queue: take.text("queue")?,
        },

        "audit" => Event::Audit {
            start: take.flag("start")?,
        },
        "outcome" => Event::Outcome {
            message: take.message()?,
            queue: take.text("queue")?,
            kind: take.text("kind")?,
            reason: take.optional_text("reason")?,
            delivery_count: take.number_u32("delivery_count")?,
        },
        "replay" => Event::Replay {
            queue: take.text("queue")?,
            target: take.text("target")?,
            filtered: take.flag("filtered")?,
            messages: take.optional_number("messages")?,
        },
        "replayed" => Event::Replayed {
            message: take.message()?,
            queue: take.text("queue")?,
        },
        "retention" => Event::Retention {
            retain_ms: take.number("retain_ms")?,
        },
        "trimmed" => Event::Trimmed,

        other => return Err(format!("unknown kind of event `{other}`")),
    })
}

/// Looks up fields by name. Writers use a fixed order, so each search starts after the previous
/// match.
struct FieldReader<'f, 'l> {
    fields: &'f [Field],
    line: &'l [u8],
    next: usize,
    /// One bit for each field that has been read.
    taken: u32,
}

impl<'f, 'l> FieldReader<'f, 'l> {
    fn new(fields: &'f Fields, line: &'l [u8]) -> FieldReader<'f, 'l> {
        FieldReader {
            fields: &fields.fields,
            line,
            next: 0,
            taken: 0,
        }
    }

    fn optional(&mut self, key: &str) -> Value {
        for index in (self.next..self.fields.len()).chain(0..self.next) {
            if self.fields[index].key.bytes(self.line) == key.as_bytes() {
                self.taken |= 1 << index;
                self.next = index + 1;
                return self.fields[index].value;
            }
        }
        Value::None
    }

    fn optional_number(&mut self, key: &str) -> Result<Option<u64>, String> {
        match self.optional(key) {
            Value::None => Ok(None),
            Value::Number {
                negative: false,
                magnitude,
            } => Ok(Some(magnitude)),
            _ => Err(format!("field `{key}` is not a number from 0")),
        }
    }

    fn number(&mut self, key: &str) -> Result<u64, String> {
        self.optional_number(key)?.ok_or_else(|| missing(key))
    }

    fn number_u32(&mut self, key: &str) -> Result<u32, String> {
        u32::try_from(self.number(key)?).map_err(|_| format!("field `{key}` is above 2^32 − 1"))
    }

    fn signed(&mut self, key: &str) -> Result<Option<i64>, String> {
        match self.optional(key) {
            Value::None => Ok(None),
            Value::Number {
                negative,
                magnitude,
            } => {
                let number = if negative {
                    0i64.checked_sub_unsigned(magnitude)
                } else {
                    i64::try_from(magnitude).ok()
                };
                Ok(Some(number.ok_or_else(|| {
                    format!("field `{key}` does not fit 64 bits")
                })?))
            }
            _ => Err(format!("field `{key}` is not a number")),
        }
    }

    fn code(&mut self) -> Result<Option<i32>, String> {
        let code = self.signed("code")?;
        code.map(|code| {
            i32::try_from(code).map_err(|_| "field `code` does not fit 32 bits".to_owned())
        })
        .transpose()
    }

    fn change(&mut self) -> Result<BrokerChange, String> {
        Ok(match self.text("change")? {
            "start" => BrokerChange::Start,
            "kill" => BrokerChange::Kill,
            "exit" => BrokerChange::Exit(self.code()?),
            other => {
                return Err(format!(
                    "field `change`: `{other}` is none of start, kill, exit"
                ));
            }
        })
    }

    fn text(&mut self, key: &str) -> Result<&'l str, String> {
        self.optional_text(key)?.ok_or_else(|| missing(key))
    }

    fn optional_text(&mut self, key: &str) -> Result<Option<&'l str>, String> {
        match self.optional(key) {
            Value::None => Ok(None),
            Value::Word(word) => Ok(Some(word)),
            Value::Text(from, to) => std::str::from_utf8(&self.line[from as usize..to as usize])
                .map(Some)
                .map_err(|_| format!("field `{key}` is not UTF-8")),
            _ => Err(format!("field `{key}` is not a string")),
        }
    }

    fn flag(&mut self, key: &str) -> Result<bool, String> {
        match self.optional(key) {
            Value::None => Err(missing(key)),
            Value::Flag(flag) => Ok(flag),
            _ => Err(format!("field `{key}` is neither true nor false")),
        }
    }

    fn optional_flag(&mut self, key: &str) -> Result<bool, String> {
        match self.optional(key) {
            Value::None => Ok(false),
            Value::Flag(flag) => Ok(flag),
            _ => Err(format!("field `{key}` is neither true nor false")),
        }
    }

    fn message(&mut self) -> Result<MessageId, String> {
        Ok(MessageId {
            producer: self.number_u32("producer")?,
            sequence: self.number("sequence")?,
        })
    }

    fn priority(&mut self) -> Result<u8, String> {
        match self.number("priority")? {
            priority @ 0..=9 => Ok(priority as u8),
            priority => Err(format!("field `priority`: {priority} is not within 0 to 9")),
        }
    }

    fn xa(&mut self, verb: XaVerb) -> Result<Event<'l>, String> {
        Ok(Event::Xa {
            verb,
            xid: self.text("xid")?,
            code: self.code()?,
        })
    }

    /// Fails if any field was not read, because an unknown field may change the meaning of the
    /// others.
    fn nothing_left(&self) -> Result<(), String> {
        let Some(index) = (0..self.fields.len()).find(|index| self.taken & 1 << index == 0) else {
            return Ok(());
        };
        Err(format!(
            "unknown field `{}`",
            String::from_utf8_lossy(self.fields[index].key.bytes(self.line))
        ))
    }
}

fn missing(key: &str) -> String {
    format!("field `{key}` is missing")
}

struct Scanner<'l> {
    line: &'l mut [u8],
    at: usize,
}

impl Scanner<'_> {
    fn peek(&mut self) -> Option<u8> {
        while let Some(b' ' | b'\t' | b'\r') = self.line.get(self.at) {
            self.at += 1;
        }
        self.line.get(self.at).copied()
    }

    fn next(&mut self) -> Option<u8> {
        let byte = self.peek()?;
        self.at += 1;
        Some(byte)
    }

    fn expect(&mut self, wanted: u8) -> Result<(), String> {
        match self.next() {
            Some(byte) if byte == wanted => Ok(()),
            _ => Err(self.expected(&format!("`{}`", char::from(wanted)))),
        }
    }

    fn end(&mut self) -> Result<(), String> {
        match self.peek() {
            None => Ok(()),
            Some(_) => Err(format!(
                "something follows the object, from byte {}",
                self.at + 1
            )),
        }
    }

    fn expected(&self, what: &str) -> String {
        format!("not an event: {what} expected at byte {}", self.at.max(1))
    }

    fn value(&mut self) -> Result<Value, String> {
        match self.peek() {
            Some(b'"') => self
                .text()
                .map(|Range { start, end }| Value::Text(start, end)),
            Some(b'-' | b'0'..=b'9') => self.number(),
            Some(b't') => self.word(b"true", Value::Flag(true)),
            Some(b'f') => self.word(b"false", Value::Flag(false)),
            _ => Err(self.expected("a number, a string, true or false")),
        }
    }

    fn word(&mut self, word: &[u8], value: Value) -> Result<Value, String> {
        if !self.line[self.at..].starts_with(word) {
            return Err(self.expected("true or false"));
        }
        self.at += word.len();
        Ok(value)
    }

    fn number(&mut self) -> Result<Value, String> {
        let negative = self.line[self.at] == b'-';
        self.at += usize::from(negative);
        let first = self.at;
        let mut magnitude = 0u64;
        while let Some(digit @ b'0'..=b'9') = self.line.get(self.at) {
            magnitude = magnitude
                .checked_mul(10)
                .and_then(|number| number.checked_add(u64::from(digit - b'0')))
                .ok_or("a number above 2^64 − 1")?;
            self.at += 1;
        }
        if self.at == first || matches!(self.line.get(self.at), Some(b'.' | b'e' | b'E')) {
            return Err(self.expected("a whole number"));
        }
        Ok(Value::Number {
            negative,
            magnitude,
        })
    }

    /// Parses a string. Escapes are resolved in place, which never makes the string longer.
    fn text(&mut self) -> Result<Range<u32>, String> {
        self.expect(b'"')?;
        let start = self.at;
        let mut to = start;
        loop {
            let Some(&byte) = self.line.get(self.at) else {
                return Err(self.expected("the end of a string"));
            };

            self.at += 1;
            match byte {
                b'"' => return Ok(start as u32..to as u32),
                b'\\' => to = self.escape(to)?,
                _ => {
                    self.line[to] = byte;
                    to += 1;
                }
            }
        }
    }

    /// Decodes the escape after a backslash and writes its character at offset `to`. Returns the
    /// offset after that character.
    fn escape(&mut self, to: usize) -> Result<usize, String> {
        let Some(&byte) = self.line.get(self.at) else {
            return Err(self.expected("an escape"));
        };

        self.at += 1;
        let character = match byte {
            b'"' | b'\\' | b'/' => char::from(byte),
            b'n' => '\n',
            b't' => '\t',
            b'r' => '\r',
            b'b' => '\u{8}',
            b'f' => '\u{c}',
            b'u' => self.unicode()?,
            _ => return Err(self.expected("an escape")),
        };
        Ok(to + character.encode_utf8(&mut self.line[to..]).len())
    }

    fn unicode(&mut self) -> Result<char, String> {
        let high = self.hex4()?;
        if !(0xd800..0xdc00).contains(&high) {
            return char::from_u32(high).ok_or_else(|| self.expected("a character"));
        }
        if self.line.get(self.at..self.at + 2) != Some(b"\\u") {
            return Err(self.expected("the second half of a surrogate pair"));
        }

        self.at += 2;
        let low = self.hex4()?;
        if !(0xdc00..0xe000).contains(&low) {
            return Err(self.expected("the second half of a surrogate pair"));
        }
        char::from_u32(0x1_0000 + ((high - 0xd800) << 10) + (low - 0xdc00))
            .ok_or_else(|| self.expected("a character"))
    }

    fn hex4(&mut self) -> Result<u32, String> {
        let digits = self
            .line
            .get(self.at..self.at + 4)
            .filter(|digits| digits.iter().all(u8::is_ascii_hexdigit));
        let digits = digits.ok_or_else(|| self.expected("four hexadecimal digits"))?;
        let code = digits.iter().fold(0, |code, digit| {
            code * 16 + char::from(*digit).to_digit(16).unwrap_or(0)
        });
        self.at += 4;
        Ok(code)
    }
}
