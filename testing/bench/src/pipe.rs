//! One case of B2 against a running broker, for benchmarks that vary what happens beside it.

use crate::load::Load;
use crate::scenario::{self, Times};
use crate::system::Running;
use crate::{monotonic_ns, slot};
use serde_json::Value;
use std::path::Path;

/// Returns the messages per second through the queue `bench`. Calls `meanwhile` in a loop, so that
/// function must sleep.
pub(crate) fn measure(
    binary: &Path,
    broker: &Running,
    case: &str,
    seconds: f64,
    mut meanwhile: impl FnMut() -> Result<(), String>,
) -> Result<f64, String> {
    let times = Times {
        warm_up: seconds / 5.0,
        measured: seconds,
        cooldown: 0.0,
    };
    let arguments = scenario::cases(&[case.into()])?[0].arguments(None, monotonic_ns(), &times);

    let start = |who| Load::start(binary, who, broker, &["bench".into()], &arguments);
    let mut consumer = start("consumer")?;
    let mut producer = start("producer")?;
    let start_ns = monotonic_ns() + slot::LEAD.as_nanos() as u64;
    consumer.begin(start_ns)?;
    producer.begin(start_ns)?;

    let end_ns = start_ns + ((times.warm_up + times.measured) * 1e9) as u64;
    while monotonic_ns() < end_ns {
        meanwhile()?;
    }

    let produced = producer.end()?;
    consumer.expect(produced.figures["producer"]["total"].as_u64().unwrap_or(0))?;
    let consumed = consumer.end()?;
    if produced.violated || consumed.violated {
        return Err(format!(
            "the history is wrong: {} {}",
            produced.figures, consumed.figures
        ));
    }

    let rate = |side: &Value| side["per_second"].as_f64().unwrap_or(0.0);
    let confirmed = rate(&produced.figures["producer"]);
    let received = rate(&consumed.figures["consumer"]);
    Ok(confirmed.min(received))
}
