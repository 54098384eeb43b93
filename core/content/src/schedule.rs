//! The scheduling properties of ActiveMQ Classic, which have the same meaning in every protocol.

use crate::{Error, ErrorKind};
use std::borrow::Cow;

/// What the names of all scheduling properties begin with.
pub(crate) const PREFIX: &str = "AMQ_SCHEDULED_";
pub(crate) const DELAY: &str = "AMQ_SCHEDULED_DELAY";
/// Marks a message that has served its delay.
pub(crate) const JOB_ID: &str = "scheduledJobId";
pub(crate) const REPETITION: [&str; 3] = ["AMQ_SCHEDULED_PERIOD", "AMQ_SCHEDULED_REPEAT", "AMQ_SCHEDULED_CRON"];

/// Returns the delay that a message asks for. `get` reads a value as text, and `noun` is the protocol's word for one.
#[cold]
pub(crate) fn delay_ms<'a>(noun: &str, get: impl Fn(&str) -> Option<Cow<'a, str>>) -> Result<u64, Error> {
    if get(JOB_ID).is_some() {
        return Ok(0);
    }
    refuse_repetition(noun, REPETITION, &get)?;
    let Some(delay) = get(DELAY).filter(|text| !text.trim().is_empty()) else { return Ok(0) };
    match delay.trim().parse::<f64>() {
        Ok(millis) if millis.is_finite() => Ok(millis.ceil() as u64),
        _ => {
            let text = format!("{noun} {DELAY} must be a number of milliseconds, got {:?}", format!("{delay:.60}"));
            Err(Error::new(ErrorKind::Invalid, text))
        }
    }
}

/// Fails unless the values with these names describe a single delivery.
pub(crate) fn refuse_repetition<'a>(
    noun: &str,
    [period, repeat, cron]: [&str; 3],
    get: impl Fn(&str) -> Option<Cow<'a, str>>,
) -> Result<(), Error> {
    let is_set = |name| get(name).is_some_and(|text| !text.trim().is_empty() && text.trim().parse() != Ok(0.0));
    // A period has no effect if the number of repetitions is 0.
    let name =
        [repeat, cron, period].into_iter().find(|&name| is_set(name) && (name != period || get(repeat).is_none()));
    name.map_or(Ok(()), |name| {
        let text = format!("{noun} {name} is not supported; schedule each message with {DELAY}");
        Err(Error::new(ErrorKind::NotImplemented, text))
    })
}
