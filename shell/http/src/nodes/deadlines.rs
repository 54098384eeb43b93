//! Keeps a removal from beginning on another node after its caller has given up.
//!
//! A request can wait in a stalled link or a paused process, and would then remove messages that
//! have arrived since. So the caller first reads the other node's clock, and gives the request a
//! deadline on that clock.

use crate::problem::Problem;
use serde_json::{Value, json};
use std::sync::LazyLock;
use std::time::{Duration, Instant};

/// How long a node may take to tell its time, and how soon after that a removal must begin.
pub(super) const WINDOW: Duration = Duration::from_secs(4);

const CLOCK: &str = "clock_ms";
const DEADLINE: &str = "deadline_ms";

fn clock_ms() -> u64 {
    static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);
    ORIGIN.elapsed().as_millis() as u64
}

/// Returns the body of the response to a probe.
pub(super) fn clock() -> Value {
    json!({ CLOCK: clock_ms() })
}

/// Gives a request its deadline. Returns false if the node has told no time, as an older release.
pub(super) fn try_set(request: &mut Value, probe_response: &Value) -> bool {
    let Some(clock_ms) = probe_response[CLOCK].as_u64() else {
        return false;
    };

    request[DEADLINE] = clock_ms.saturating_add(WINDOW.as_millis() as u64).into();
    true
}

/// Refuses a request whose deadline has passed.
pub(super) fn check(request: &Value) -> Result<(), Problem> {
    let deadline_ms = request[DEADLINE].as_u64().unwrap_or(u64::MAX);
    if clock_ms() < deadline_ms {
        return Ok(());
    }

    let detail = format!(
        "the request took more than {} s to arrive, so nothing was removed; repeat it",
        WINDOW.as_secs()
    );
    Err(Problem::unavailable("request-late", detail))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_request_past_its_deadline_is_refused() {
        let mut request = json!({});
        assert!(!try_set(&mut request, &json!({ "code": "forbidden" })));
        assert_eq!(request, json!({}));
        assert!(check(&request).is_ok());

        assert!(try_set(&mut request, &json!({ CLOCK: 3_600_000 })));
        assert_eq!(request[DEADLINE], 3_604_000);
        assert!(check(&request).is_ok());

        request[DEADLINE] = clock()[CLOCK].clone();
        assert!(check(&request).is_err());
    }
}
