//! Keeps a removal from beginning on another node after its caller has given up.
//!
//! A request can wait in a stalled link or a paused process, and would then remove messages that
//! have arrived since. So the caller first reads the other node's clock, and gives the request a
//! deadline on that clock.

use crate::permanence::Permanence;
use crate::problem::Problem;
use crate::service::PREFIX;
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

/// Returns whether a request may take messages out of a queue.
pub(super) fn is_removal(method: &str, uri: &str) -> bool {
    let path = uri.split('?').next().unwrap_or_default();
    let removing_posts = ["/messages/delete", "/messages/move", "/retained/erase"];
    match method {
        "DELETE" => path.starts_with(PREFIX),
        "POST" => removing_posts.iter().any(|end| path.ends_with(end)),
        _ => false,
    }
}

/// Returns whether a removal keeps nothing for a restore.
pub(super) fn is_permanent(uri: &str) -> bool {
    let value = super::parameter(uri, Permanence::PARAMETER);
    value.is_some_and(|value| value != "false")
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

/// Refuses a request whose deadline has passed, and a permanent removal that has none.
pub(super) fn check(request: &Value) -> Result<(), Problem> {
    let Some(deadline_ms) = request[DEADLINE].as_u64() else {
        return check_without_deadline(request);
    };
    if clock_ms() < deadline_ms {
        return Ok(());
    }

    let detail = format!(
        "the request took more than {} s to arrive, so nothing was removed; repeat it",
        WINDOW.as_secs()
    );
    Err(Problem::unavailable("request-late", detail))
}

fn check_without_deadline(request: &Value) -> Result<(), Problem> {
    let text = |field| request[field].as_str().unwrap_or_default();
    if !is_removal(text("method"), text("uri")) || !is_permanent(text("uri")) {
        return Ok(());
    }

    let detail = "a permanent removal cannot come from a node with an older release; \
                  ask this node directly";
    Err(Problem::unavailable("node-outdated", detail))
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

    #[test]
    fn a_permanent_removal_needs_a_deadline() {
        for (method, route, is_accepted) in [
            ("DELETE", "messages", true),
            ("DELETE", "messages?permanent=false", true),
            ("DELETE", "messages?permanent=true", false),
            ("POST", "messages/delete?permanent=true", false),
        ] {
            let uri = format!("{PREFIX}/queues/orders/{route}");
            let request = json!({ "method": method, "uri": uri });
            assert_eq!(check(&request).is_ok(), is_accepted, "{method} {route}");
        }
    }
}
