//! The faults in which members have unequal space. The set must recover while the space is still
//! missing.

use super::disks::{Ballast, Filler, WATERMARK_BYTES};
use super::run::Run;
use super::set::ReplicaSet;
use super::traffic::{Backlog, LARGE_BYTES, MEDIUM_BYTES, Uploads};
use packhorse_test_support::{Wait, pause};
use std::time::Duration;

/// A small volume has this much beyond the share that the present data needs.
const SMALL_VOLUME_BYTES: u64 = 40 << 20;
/// A backlog exceeds the free space of the small volume by this, which covers spare segments.
const EXCESS_BYTES: u64 = 6 << 20;
/// The small member leads when one backlog in this many begins.
const SMALL_LEADER_EACH: usize = 3;
/// The free space that a small volume must keep: the watermark, and what the load adds while the
/// member catches up.
const HEADROOM_BYTES: u64 = WATERMARK_BYTES + (8 << 20);
/// How long the leader may take to free the space of a consumed backlog.
const RECLAIM_TIMEOUT: Duration = Duration::from_secs(10);

/// The backlog that waits while all followers are full. It frees more than the watermark.
const WAITING_BYTES: usize = 16 << 20;
/// The followers are filled up to this long after the uploads have begun.
const MAX_UPLOAD_MS: usize = 300;

impl Run<'_> {
    /// Gives a follower a small empty volume, overfills that, and moves the member back.
    pub(super) fn overfill(&mut self, small: usize) -> Result<(), String> {
        // The log and the file system take a share of the volume.
        let volume_bytes = self.set.members[small].journal_bytes() * 3 / 2 + SMALL_VOLUME_BYTES;
        self.note(&format!("a volume of {volume_bytes} bytes"), &[small])?;
        self.wipe(small)?;
        self.set.members[small].mount_small_volume(volume_bytes)?;
        self.set.start(&[small])?;

        let leader = self.set.await_healthy()?;
        if leader != small && self.random.below(SMALL_LEADER_EACH) == 0 {
            self.hand_over(leader, small)?;
        }
        self.overfill_and_consume(small)?;

        self.note("back to the large volume", &[small])?;
        self.set.kill(&[small]);
        self.set.members[small].leave_small_volume()?;
        self.set.start(&[small])
    }

    /// The small member must catch up once a backlog that it had no space for is consumed.
    fn overfill_and_consume(&mut self, small: usize) -> Result<(), String> {
        let free_bytes = self.set.members[small].volume().free_bytes();
        let capacity = self.set.members[small].journal_bytes() + free_bytes;

        let entrance = self.other_member(small);
        let bytes = (free_bytes + EXCESS_BYTES) as usize;
        let message_bytes = *self.random.pick(&[MEDIUM_BYTES, MEDIUM_BYTES, LARGE_BYTES]);
        self.note(
            &format!("{bytes} bytes in pieces of {message_bytes}"),
            &[entrance],
        )?;

        let what = "confirms of a backlog that overfills a member";
        let mut backlog = Backlog::store(self.set, entrance, bytes, message_bytes, what)?;
        self.note("the backlog is stored", &[entrance])?;
        self.check_present_tolerance()?;

        backlog.consume(self.set, "the backlog that has overfilled a member")?;
        self.note("the backlog is consumed", &[entrance])?;

        // Messages of the load can keep the backlog's segments in use until they are compacted.
        // The member cannot catch up while the others' journal exceeds its volume.
        let fits = || self.set.members[entrance].journal_bytes() + HEADROOM_BYTES <= capacity;
        if !Wait::up_to(RECLAIM_TIMEOUT).every_ms(100).until(fits) {
            self.figures.count("backlogs whose space stayed in use", 1);
            return Ok(());
        }

        self.set
            .await_healthy()
            .map_err(|error| format!("the backlog is consumed, but {error}"))?;
        self.figures.count("overfilled members that caught up", 1);
        Ok(())
    }

    /// Takes all or nearly all space from the leader, which must hand over.
    pub(super) fn fill_leader(&mut self, leader: usize) -> Result<(), String> {
        let left_bytes = *self.random.pick(&[0, WATERMARK_BYTES / 2]);
        let filler = Filler::start(self.set.members[leader].volume(), left_bytes)?;
        self.note(&format!("{left_bytes} bytes are left"), &[leader])?;

        let find_successor = |set: &ReplicaSet| set.find_leader_except(Some(leader));
        self.set
            .await_some("a full leader to hand over", find_successor)?;
        self.await_service("while the former leader is full")?;

        if self.set.find_leader() == Some(leader) {
            return Err("the full member leads again".into());
        }
        self.check_present_tolerance()?;
        filler.remove()
    }

    /// Fills the followers' volumes while large messages arrive. Consumers must drain a backlog all
    /// the same, and the space that this frees must let producers continue.
    pub(super) fn fill_followers(
        &mut self,
        followers: &[usize],
        duration: Duration,
    ) -> Result<(), String> {
        let entrance = *self.random.pick(&self.set.running());
        let what = "confirms of a backlog";
        let mut backlog = Backlog::store(self.set, entrance, WAITING_BYTES, LARGE_BYTES, what)?;
        self.set.await_healthy()?;

        let uploads = Uploads::start(self.random_listener(), self.set.timeout);
        self.pause_up_to_ms(MAX_UPLOAD_MS);
        let mut ballasts = Vec::new();
        for &follower in followers {
            ballasts.push(Ballast::leave_free(self.set.members[follower].volume(), 0)?);
        }
        self.note("the volumes are full", followers)?;

        pause(duration);
        uploads.stop();
        backlog.consume(self.set, "a backlog while the followers are full")?;
        self.note("the backlog is consumed", &[entrance])?;
        self.set.await_service("after the backlog was consumed")?;

        self.note("the volumes have space", followers)?;
        ballasts.into_iter().try_for_each(Ballast::remove)?;
        uploads.join()?;
        backlog.consume(self.set, "the last upload")
    }
}
