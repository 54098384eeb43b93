//! Reads the settings of metrics and traces, and measures the process.

use crate::load::{Effective, Mistake};
use packhorse_http::{Monitoring, ProcessStatus, TraceCollector};
use packhorse_tls::ClientOptions;
use rustix::process::{Resource, getrlimit};

pub(crate) fn options(effective: &Effective) -> Result<Monitoring, Mistake> {
    let mut monitoring = Monitoring {
        process: measure_process,
        max_queues: effective.number("metrics.max_queues") as usize,
        ..Monitoring::default()
    };
    if is_tracing(effective) {
        monitoring.collector = Some(collector(effective)?);
    }
    Ok(monitoring)
}

fn measure_process() -> ProcessStatus {
    ProcessStatus {
        resident_bytes: packhorse_os::resident_bytes(),
        // Version 1 of control groups reports a number near `i64::MAX` for no limit.
        memory_limit_bytes: packhorse_os::memory_limit().filter(|limit| *limit < 1 << 53),
        open_descriptors: packhorse_os::open_descriptors().map(|count| count as u64),
        descriptor_limit: getrlimit(Resource::Nofile).current,
    }
}

pub(crate) fn is_tracing(effective: &Effective) -> bool {
    !effective.text("traces.endpoint").is_empty()
}

fn collector(effective: &Effective) -> Result<TraceCollector, Mistake> {
    // The value is omitted, because it may hold a secret.
    let invalid = |name, rule: &str| Mistake(format!("{}: {name}: {rule}", effective.origin(name)));
    let tls = ClientOptions {
        ca_file: effective.optional_text("traces.ca_file").map(Into::into),
        ..ClientOptions::default()
    };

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
