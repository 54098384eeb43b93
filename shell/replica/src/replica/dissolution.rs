//! The end of a set whose log names a successor, which continues as a single broker.
//!
//! The other members keep running until the successor has stored that decision. If it crashes
//! earlier, it needs their majority to learn that the entry is committed.

use crate::change::Key;
use crate::end::End;
use crate::local::Local;
use crate::peers::{Contact, OtherMember};
use crate::transport::message::Stage;
use std::time::{Duration, Instant};

/// The least time for which the successor keeps answering, so that the others can ask it.
const MIN_LINGER: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Dissolution {
    /// When this run has stored the decision in its manifest.
    stored_at: Option<Instant>,
}

impl Dissolution {
    /// Returns the end of this member once it is due.
    pub(super) fn update(&mut self, local: &Local, others: &[OtherMember]) -> Result<(), End> {
        let mirror = &local.storage().mirror;
        let Some(successor) = mirror.value(Key::Successor) else {
            return Ok(());
        };
        let successor = String::from_utf8_lossy(&successor);
        let is_successor = successor == local.options.name;

        // A successor that has lost its disk must not continue from a partial copy.
        if is_successor && !mirror.is_complete() {
            return Ok(());
        }

        let Some(stored_at) = self.stored_at else {
            mirror.checkpoint()?;
            self.stored_at = Some(Instant::now());
            local.change(|state| state.is_dissolved = true);
            tracing::info!("dissolving the replica set in favor of member {successor}");
            return Ok(());
        };

        if is_successor {
            let elapsed = stored_at.elapsed();
            let have_others_ended = others.is_empty() && elapsed >= MIN_LINGER;
            if have_others_ended || elapsed >= local.timing.hand_over() {
                return Err(End::Dissolved);
            }
        } else if has_stored_decision(local, &successor) {
            return Err(End::Data(format!(
                "the replica set is dissolved, and member {successor} continues as a single broker; keep this data directory until `packhorse journal verify` passes on that one"
            )));
        }
        Ok(())
    }
}

/// Returns whether the successor can finish without the other members, or has finished.
fn has_stored_decision(local: &Local, successor: &str) -> bool {
    let contacts = local.peers.contacts();
    let contact = contacts.into_iter().find(|(name, _)| name == successor);
    let Some((_, Contact::Answered(status))) = contact else {
        return false;
    };

    match status.stage {
        Stage::Joined(standing) => standing.is_dissolved,
        Stage::Waiting(assets) => assets.has_journal,
    }
}
