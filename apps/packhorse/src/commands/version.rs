//! `packhorse version`.

use crate::CommandResult;

/// The version that commands print.
#[cfg(not(feature = "planted"))]
pub(crate) const VERSION: &str = env!("CARGO_PKG_VERSION");
#[cfg(feature = "planted")]
pub(crate) const VERSION: &str = concat!(
    env!("CARGO_PKG_VERSION"),
    " WITH PLANTED FAULTS, FOR TESTS ONLY"
);

pub(crate) fn version(json: bool) -> CommandResult {
    #[cfg(not(feature = "planted"))]
    let document = serde_json::json!({ "version": VERSION });
    #[cfg(feature = "planted")]
    let document = serde_json::json!({ "version": VERSION, "planted": crate::planted::names() });
    if json {
        outln!("{document}")
    } else {
        outln!("packhorse {VERSION}")
    }
    Ok(())
}
