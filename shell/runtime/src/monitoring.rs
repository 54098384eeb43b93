//! Reads the settings of metrics and traces.

use crate::load::{Effective, Mistake};
use packhorse_http::{Monitoring, TraceCollector};
use packhorse_tls::ClientOptions;

pub(crate) fn options(effective: &Effective) -> Result<Monitoring, Mistake> {
    let mut monitoring = Monitoring::default();
    monitoring.max_queues = effective.number("metrics.max_queues") as usize;
    if is_tracing(effective) {
        monitoring.collector = Some(collector(effective)?);
    }
    Ok(monitoring)
}

pub(crate) fn is_tracing(effective: &Effective) -> bool {
    !effective.text("traces.endpoint").is_empty()
}

fn collector(effective: &Effective) -> Result<TraceCollector, Mistake> {
    // The value is omitted, because it may hold a secret.
    let invalid = |name, rule: &str| Mistake(format!("{}: {name}: {rule}", effective.origin(name)));
    let mut tls = ClientOptions::default();
    tls.ca_file = effective.optional_text("traces.ca_file").map(Into::into);

    TraceCollector::new(effective.text("traces.endpoint"), &tls)
        .map_err(|rule| invalid("traces.endpoint", &rule))?
        .with_headers(&effective.secret("traces.headers")?)
        .ok_or_else(|| {
            invalid(
                "traces.headers",
                "must be NAME=VALUE pairs, separated by commas",
            )
        })
}
