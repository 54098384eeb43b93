//! The scheduling properties of ActiveMQ Classic, which have the same meaning in every protocol.

mod classic_cron;

use crate::openwire::{display, property_text};
use crate::{Error, ErrorKind};
use chrono::DateTime;
use croner::parser::{CronParser, Seconds};
use packhorse_amqp10::message::MessageView;
use packhorse_model::{ContentFormat, Head, MAX_DURATION_MS};
use packhorse_openwire::{Message, Primitive};
use std::borrow::Cow;

/// The prefix of all scheduling properties.
pub(crate) const PREFIX: &str = "AMQ_SCHEDULED_";
/// The prefix of the AMQP annotations that correspond to the scheduling properties.
pub(crate) const ANNOTATION_PREFIX: &str = "x-opt-delivery-";
pub(crate) const DELAY: &str = "AMQ_SCHEDULED_DELAY";
const PERIOD: &str = "AMQ_SCHEDULED_PERIOD";
const REPEAT: &str = "AMQ_SCHEDULED_REPEAT";
const CRON: &str = "AMQ_SCHEDULED_CRON";
/// Marks a message that has served its delay.
pub const JOB_ID: &str = "scheduledJobId";
/// The maximum number of repetitions, as in ActiveMQ Classic. It limits what one send can make the
/// broker write at once.
const MAX_REPEAT: u32 = 1000;
/// The start of the error text for a repeat count above the maximum.
pub const REPEAT_TOO_LARGE: &str = "The scheduled repeat value is too large";
const MAX_CRON_BYTES: usize = 512;

packhorse_lane::wire_struct! {
    /// When a message is delivered. A *series* is a first delivery and its repetitions.
    #[derive(Default)]
    pub struct Schedule {
        /// From the send, or from a time of `cron`, to the first delivery.
        pub delay_ms: u64,
        /// Between the deliveries of a series.
        pub period_ms: u64,
        /// The repetitions in a series. `u32::MAX` means that it never ends.
        pub repeat: u32,
        /// The times at which a series begins, in UTC.
        pub cron: Option<String>,
    }
}

impl Schedule {
    /// Parses the scheduling properties. `get` reads a property as text, and `noun` is the
    /// protocol's term for a property, for error texts.
    #[cold]
    pub(crate) fn read<'a>(
        noun: &str,
        get: impl Fn(&str) -> Option<Cow<'a, str>>,
    ) -> Result<Schedule, Error> {
        if get(JOB_ID).is_some() {
            return Ok(Schedule::default());
        }

        let get = |name| get(name).filter(|text| !text.trim().is_empty());
        let invalid = |name, rule: &str| {
            let value = format!("{:.60}", get(name).unwrap_or_default());
            Error::new(
                ErrorKind::Invalid,
                format!("{noun} {name} must be {rule}, got {value:?}"),
            )
        };
        let number = |name, rule| match get(name).map(|text| text.trim().parse::<f64>()) {
            None => Ok(0.0),
            Some(Ok(number)) if number.is_finite() => Ok(number.ceil()),
            _ => Err(invalid(name, rule)),
        };
        let millis = |name| {
            number(name, "a number of milliseconds").map(|ms| (ms as u64).min(MAX_DURATION_MS))
        };

        let delay_ms = millis(DELAY)?;
        let period_ms = millis(PERIOD)?;

        // A negative count asks for a series that never ends.
        let repeat = match number(REPEAT, "a number")? {
            ..0.0 if period_ms == 0 => {
                return Err(invalid(PERIOD, "above 0 for an endless repetition"));
            }
            ..0.0 => u32::MAX,
            repeat if repeat <= MAX_REPEAT.into() => repeat as u32,
            _ => {
                let error = invalid(REPEAT, &format!("at most {MAX_REPEAT}, or -1 for no end"));
                return Err(Error {
                    text: format!("{REPEAT_TOO_LARGE}: {}", error.text),
                    ..error
                });
            }
        };

        let cron = get(CRON)
            .filter(|text| text.trim() != "0")
            .map(Cow::into_owned);

        // Without a delay, the first delivery comes after one period.
        let uses_period = delay_ms == 0 && cron.is_none() && (repeat > 0 || get(REPEAT).is_none());
        let schedule = Schedule {
            delay_ms: if uses_period { period_ms } else { delay_ms },
            period_ms,
            repeat,
            cron,
        };

        if schedule.cron.is_some() && schedule.next_series_ms(0).is_none() {
            return Err(invalid(
                CRON,
                "the minute, hour, day, month and weekday of a date that exists, such as \"0 6 * * 1-5\"",
            ));
        }

        Ok(schedule)
    }

    /// Parses the schedule of an AMQP message. Annotations such as `x-opt-delivery-period` override
    /// the properties.
    pub(crate) fn of_amqp10(view: &MessageView<'_>) -> Result<Schedule, Error> {
        Schedule::read("application property", |name| {
            // The annotation for the delay is a number, and `amqp10::read_times` reads it.
            let annotation = match name.strip_prefix(PREFIX) {
                Some(suffix) if name != DELAY => {
                    view.message_annotation(&[ANNOTATION_PREFIX, &suffix.to_lowercase()].concat())
                }
                _ => None,
            };
            let value = annotation.or_else(|| view.application_property(name))?;
            property_text(value.data())
        })
    }

    pub(crate) fn of_openwire(properties: packhorse_openwire::Map<'_>) -> Result<Schedule, Error> {
        Schedule::read("property", |name| {
            properties
                .get(name)
                .filter(|value| *value != Primitive::Null)
                .map(display)
        })
    }

    /// Returns the schedule of a message that arrives at `wall_ms`, if it repeats. `start` is the
    /// first part of the content.
    pub fn repeating(head: &Head, start: &[u8], wall_ms: i64) -> Option<Schedule> {
        // A message that repeats always has a due time.
        head.due_ms()?;

        let schedule = match head.format {
            ContentFormat::Amqp10 => {
                let view = MessageView::stored(start);
                if head.is_opaque() {
                    return None;
                }

                let schedule = Schedule::of_amqp10(&view).ok().filter(Schedule::repeats)?;
                let delay_ms = crate::amqp10::delivery_time(&view, wall_ms).saturating_sub(wall_ms);
                Schedule {
                    delay_ms: u64::try_from(delay_ms).unwrap_or(0).min(MAX_DURATION_MS),
                    ..schedule
                }
            }
            ContentFormat::OpenWire => {
                let message = Message::from_stored(start).ok()?;
                Schedule::of_openwire(message.properties().ok()?).ok()?
            }
        };

        if schedule.repeats() {
            Some(schedule)
        } else {
            None
        }
    }

    pub(crate) fn repeats(&self) -> bool {
        self.repeat > 0 || self.cron.is_some()
    }

    /// Returns the delay for the message's head. It is at least 1 ms for a repeating message,
    /// because the broker looks for a schedule only in delayed messages.
    pub(crate) fn head_delay_ms(&self) -> u64 {
        let minimum_ms = if self.repeats() { 1 } else { 0 };
        self.delay_ms.max(minimum_ms)
    }

    /// Gives `cron` the meaning that it has in ActiveMQ Classic. Fails if it is then never due.
    pub fn with_classic_cron(mut self) -> Result<Schedule, Error> {
        let Some(entry) = self.cron.take() else {
            return Ok(self);
        };

        self.cron = classic_cron::translate(&entry);
        if self.next_series_ms(0).is_none() {
            let text = format!(
                "{CRON} {entry:?} is never due: with queues.classic_cron, a step selects the multiples of its number"
            );
            return Err(Error::new(ErrorKind::Invalid, text));
        }
        Ok(self)
    }

    /// Returns the first time of `cron` after `after_ms`, in milliseconds since 1970.
    pub fn next_series_ms(&self, after_ms: u64) -> Option<u64> {
        let text = self.cron.as_ref()?;
        if text.len() > MAX_CRON_BYTES || !text.is_ascii() {
            return None;
        }

        let cron = CronParser::builder()
            .seconds(Seconds::Disallowed)
            .sloppy_ranges(true)
            .build()
            .parse(text)
            .ok()?;

        let after = DateTime::from_timestamp((after_ms / 1000).try_into().ok()?, 0)?;
        let next = cron.find_next_occurrence(&after, false).ok()?;
        next.timestamp_millis().try_into().ok()
    }
}
