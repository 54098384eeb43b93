//! Command lines that a user can paste.

use crate::client::endpoint::Endpoint;
use crate::client::options::Online;
use crate::output::escape;
use crate::output::format::quoted;

/// Prints `packhorse queue VERB NAME` to standard error. Each of the `flags` begins with a space.
pub(super) fn print(online: &Online, verb: &str, queue: &str, flags: &str) {
    let name = quoted(queue);
    let flags = format!("{flags}{}", url_flag(online).unwrap_or_default());
    let arguments = if queue.starts_with('-') {
        format!("{flags} -- {name}")
    } else {
        format!(" {name}{flags}")
    };
    errln!("packhorse queue {verb}{}", escape(&arguments));
}

/// Repeats `--url` without its credentials, so that the pasted command reaches the same broker.
pub(super) fn url_flag(online: &Online) -> Option<String> {
    std::env::args_os().find(|word| word.to_string_lossy().starts_with("--url"))?;
    let endpoint = Endpoint::http(&online.url).ok()?;
    let scheme = if endpoint.tls { "https" } else { "http" };
    Some(format!(
        " --url {}",
        quoted(&format!("{scheme}://{endpoint}"))
    ))
}
