//! Keeps the resident memory of the process close to what it uses.

use std::time::Duration;

/// How often to call [`release_free_memory`].
pub(crate) const RELEASE_INTERVAL: Duration = Duration::from_secs(1);

/// Returns the pages that have been free for a second to the system. By itself, mimalloc does that
/// only while the process allocates, so an idle broker would stay at its last peak.
pub(crate) fn release_free_memory() {
    collect(false);
}

/// Returns all free pages at once, including those of the calling thread. Recovery leaves many.
pub(crate) fn release_all_free_memory() {
    collect(true);
}

#[expect(unsafe_code, reason = "mimalloc has no safe binding for this call")]
fn collect(force: bool) {
    // SAFETY: `mi_collect` has no preconditions, and any thread may call it.
    unsafe { libmimalloc_sys::mi_collect(force) }
}
