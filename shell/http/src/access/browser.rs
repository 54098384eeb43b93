//! Keeps web pages from using a browser's network position or its cached login.

use crate::problem::Problem;
use axum::http::{HeaderMap, StatusCode, header};
use packhorse_access::Access;
use std::net::IpAddr;

pub(crate) fn check(access: &Access, headers: &HeaderMap) -> Result<(), Problem> {
    let text = |name| headers.get(name).map(|value| value.to_str().unwrap_or("?"));
    let host = text(header::HOST).unwrap_or_default();

    // With users, DNS rebinding gains nothing: a browser has no login for the attacker's name.
    if access.is_open() {
        check_host(host)?;
    }
    if let Some(origin) = text(header::ORIGIN) {
        check_origin(origin, host, &access.policy().allowed_origins)?;
    }
    Ok(())
}

/// Refuses any name that a page could have pointed at this machine.
fn check_host(host: &str) -> Result<(), Problem> {
    let name = match host.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        Some((v6, _)) => v6,
        None => host.rsplit_once(':').map_or(host, |(name, _)| name),
    };
    let local =
        name.eq_ignore_ascii_case("localhost") || name.to_ascii_lowercase().ends_with(".localhost");
    if local || name.is_empty() || name.parse::<IpAddr>().is_ok() {
        return Ok(());
    }

    let detail =
        format!("host {host:?}: without users the API answers to addresses and localhost only");
    Err(Problem::new(
        StatusCode::MISDIRECTED_REQUEST,
        "host-not-allowed",
        detail,
    ))
}

fn check_origin(origin: &str, host: &str, allowed: &[String]) -> Result<(), Problem> {
    // The scheme is not compared, because a proxy may have terminated TLS.
    let is_own = origin
        .split_once("://")
        .is_some_and(|(_, authority)| authority.eq_ignore_ascii_case(host));
    let is_listed = allowed
        .iter()
        .any(|allowed| allowed.trim_end_matches('/').eq_ignore_ascii_case(origin));
    if is_own || is_listed {
        return Ok(());
    }

    let detail =
        format!("origin {origin:?} is neither the API's own nor listed in http.allowed_origins");
    Err(Problem::new(
        StatusCode::FORBIDDEN,
        "origin-not-allowed",
        detail,
    ))
}
