//! Recognizes a client's process by an id that its library has generated.

use super::id_use::is_generated;

const RUST_CLIENT_PREFIX: &str = "packhorse-client-";
const UUID_GROUPS: [usize; 5] = [8, 4, 4, 4, 12];
const UUID_VERSION_OFFSET: usize = 14;
const UUID_CLOCK_SEQUENCE_OFFSET: usize = 19;

/// Returns the part of an id that later connections of the same process repeat, and that a
/// restarted process does not. An id that an application has chosen has none.
pub(crate) fn process_of(id: &str) -> Option<&str> {
    // Qpid JMS and ActiveMQ's clients count their connections at the end of the id.
    if is_generated(id) {
        return id.rsplit_once('-').map(|(process, _)| process);
    }

    // Core names a session by a UUID whose clock sequence is drawn once per process.
    if is_time_based_uuid(id) {
        return id.get(UUID_CLOCK_SEQUENCE_OFFSET..);
    }

    let digits = id.strip_prefix(RUST_CLIENT_PREFIX)?;
    let is_random = digits.len() == 16 && u64::from_str_radix(digits, 16).is_ok();
    is_random.then_some(id)
}

fn is_time_based_uuid(id: &str) -> bool {
    id.split('-').map(str::len).eq(UUID_GROUPS) && id.as_bytes()[UUID_VERSION_OFFSET] == b'1'
}
