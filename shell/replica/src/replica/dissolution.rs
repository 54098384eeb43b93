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

/// The least time for which a member keeps answering, so that the others can ask it.
const MIN_LINGER: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Dissolution {
    /// Since when this run knows that the successor has stored the decision.
    stored_at: Option<Instant>,
}

impl Dissolution {
    /// Returns the end of this member once it is due.
    pub(super) fn update(&mut self, local: &Local, others: &[OtherMember]) -> Result<(), End> {
        let mirror = &local.storage().mirror;
        let Some(successor) = mirror.value(Key::Successor) else {
            return Ok(());
        };

        // No file changes after the decision, and no leader serves that could confirm this.
        if local.copying.try_lock().is_ok()
            && let Some(applied) = mirror.applied()
        {
            mirror.limit_content_to(applied);
        }

        let successor = String::from_utf8_lossy(&successor);
        if successor == local.options.name {
            self.update_successor(local, others)
        } else {
            self.update_follower(local, &successor)
        }
    }

    fn update_successor(&mut self, local: &Local, others: &[OtherMember]) -> Result<(), End> {
        let Some(stored_at) = self.stored_at else {
            // The successor needs the others to complete or repair its copy.
            let mirror = &local.storage().mirror;
            let is_suspect = local.with(|state| state.suspicion.is_some());
            if !mirror.is_complete() || is_suspect {
                return Ok(());
            }

            mirror.checkpoint()?;
            self.stored_at = Some(Instant::now());
            local.change(|state| state.is_dissolved = true);
            tracing::info!("dissolving the replica set in favor of this member");
            return Ok(());
        };

        let elapsed = stored_at.elapsed();
        let have_others_ended = others.is_empty() && elapsed >= MIN_LINGER;
        if have_others_ended || elapsed >= local.timing.hand_over() {
            return Err(End::Dissolved);
        }
        Ok(())
    }

    fn update_follower(&mut self, local: &Local, successor: &str) -> Result<(), End> {
        let is_due = match (stage_of(local, successor), self.stored_at) {
            (_, Some(stored_at)) => stored_at.elapsed() >= MIN_LINGER,
            (Some(Stage::Joined(standing)), None) => standing.is_dissolved,
            // It has finished, and was started as a member again. It stops once it sees this set.
            (Some(Stage::Waiting(assets)), None) if assets.has_journal => {
                self.stored_at = Some(Instant::now());
                false
            }
            _ => false,
        };
        if !is_due {
            return Ok(());
        }

        local.storage().mirror.checkpoint()?;
        Err(End::Data(format!(
            "the replica set is dissolved, and member {successor} continues as a single broker; keep this data directory until `packhorse journal verify` passes on that one, because `packhorse replica recover` can use it instead"
        )))
    }
}

fn stage_of(local: &Local, member: &str) -> Option<Stage> {
    let contacts = local.peers.contacts();
    match contacts.into_iter().find(|(name, _)| name == member)? {
        (_, Contact::Answered(status)) => Some(status.stage),
        _ => None,
    }
}
