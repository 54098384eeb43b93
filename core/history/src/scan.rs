//! Parses one line of a history, a flat JSON object of numbers, strings and booleans, into fields.
//! Also builds events from the fields of either encoding.
//!
//! `serde_json` parses into reused buffers, so a valid line allocates only if it has an escape.
//! This module must not know about files or the order of events.

use crate::encode::VERSION;
use crate::event::{BrokerChange, Counters, Event, Header, MessageId, XaVerb};
use crate::words::Key;
use serde::de::{self, DeserializeSeed, Deserializer, MapAccess, Visitor};
use std::fmt;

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
    /// Collects the names and strings of a JSON line, and is then swapped with that line.
    unescaped: Vec<u8>,
}

impl Fields {
    /// Parses a line into fields, and replaces the line by its unescaped names and strings.
    pub(crate) fn scan(&mut self, line: &mut Vec<u8>) -> Result<(), String> {
        self.fields.clear();
        self.unescaped.clear();
        let result = self.parse(line);
        std::mem::swap(line, &mut self.unescaped);
        result
    }

    fn parse(&mut self, line: &[u8]) -> Result<(), String> {
        let indent = line.len() - line.trim_ascii_start().len();
        if line.get(indent) != Some(&b'{') {
            return Err(format!(
                "not an event: `{{` expected at byte {}",
                indent + 1
            ));
        }

        let line = std::str::from_utf8(line).map_err(|error| {
            format!(
                "not an event: not UTF-8 at byte {}",
                error.valid_up_to() + 1
            )
        })?;

        let mut parser = serde_json::Deserializer::from_str(line);
        parser
            .deserialize_map(ObjectVisitor(self))
            .map_err(|error| describe(&error))?;
        parser
            .end()
            .map_err(|error| format!("something follows the object, from byte {}", error.column()))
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

/// Describes a parse error without the line number of `serde_json`, which is always 1 and would
/// contradict the line number in the file.
fn describe(error: &serde_json::Error) -> String {
    let text = error.to_string();
    let position = format!(" at line {} column {}", error.line(), error.column());
    let what = text.strip_suffix(&position).unwrap_or(&text);
    format!("not an event: {what} at byte {}", error.column())
}

/// Adds the members of an object to the fields, in order. A repeated name is added again, so that
/// [`FieldReader::nothing_left`] rejects it.
struct ObjectVisitor<'f>(&'f mut Fields);

impl<'de> Visitor<'de> for ObjectVisitor<'_> {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<(), A::Error> {
        let ObjectVisitor(fields) = self;
        // JSON names are always strings, so only the end of the object ends this loop.
        while let Some(Value::Text(from, to)) =
            object.next_key_seed(ValueVisitor(&mut fields.unescaped))?
        {
            let key = Name::At(from, to);
            let value = object.next_value_seed(ValueVisitor(&mut fields.unescaped))?;
            fields
                .add(Field { key, value })
                .map_err(de::Error::custom)?;
        }
        Ok(())
    }
}

/// Reads an integer, a boolean or a string. A string is appended to the buffer.
struct ValueVisitor<'b>(&'b mut Vec<u8>);

impl<'de> DeserializeSeed<'de> for ValueVisitor<'_> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<Value, D::Error> {
        parser.deserialize_any(self)
    }
}

impl Visitor<'_> for ValueVisitor<'_> {
    type Value = Value;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a number, a string, true or false")
    }

    fn visit_bool<E: de::Error>(self, flag: bool) -> Result<Value, E> {
        Ok(Value::Flag(flag))
    }

    fn visit_u64<E: de::Error>(self, number: u64) -> Result<Value, E> {
        Ok(Value::Number {
            negative: false,
            magnitude: number,
        })
    }

    fn visit_i64<E: de::Error>(self, number: i64) -> Result<Value, E> {
        Ok(Value::Number {
            negative: number < 0,
            magnitude: number.unsigned_abs(),
        })
    }

    /// Always fails. `serde_json` also reports an integer that exceeds 64 bits as a float.
    fn visit_f64<E: de::Error>(self, number: f64) -> Result<Value, E> {
        if number >= u64::MAX as f64 {
            Err(E::custom("a number above 2^64 − 1"))
        } else if number <= i64::MIN as f64 {
            Err(E::custom("a number below −2^63"))
        } else {
            Err(E::custom("a whole number expected"))
        }
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Value, E> {
        let ValueVisitor(buffer) = self;
        let from = buffer.len() as u32;
        buffer.extend_from_slice(text.as_bytes());
        Ok(Value::Text(from, buffer.len() as u32))
    }
}
