//! Deliberate bugs, which prove that the test harnesses detect them.
//!
//! Without the feature `planted`, [`planted()`] is the constant `false` and the faults are compiled
//! out. With it, a process chooses at most one fault at its start. That fault triggers on every nth
//! check, so that it is as rare as a real one.
//!
//! The choice is global, so that product code need not carry a setting that no release has.

/// A fault that can be planted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Planted {
    /// A flush of the log, for which confirms wait, is reported as done and was never made. Always.
    SkipFlush = 1,
    /// A producer gets its confirm when the message is handed to the store.
    ConfirmEarly,
    /// The last record of a batch is not written.
    DropLastRecord,
    /// An acknowledgement is confirmed but not recorded.
    ForgetAcknowledgement,
    /// Of two neighbors the later one is handed out first.
    SwapMessages,
    /// A message that was delivered before goes out with a count of 0.
    RedeliverUnflagged,
    /// A consumer gets the same delivery twice.
    DeliverTwice,
    /// A message that arrives while memory is full is confirmed and dropped.
    DropWhenFull,
    /// A message goes into another queue of the shard.
    WrongQueue,
    /// A message that is delivered again is counted twice among those that consumers hold.
    CountTwice,
    /// A delivery goes to a second consumer as well.
    DeliverToTwo,
    /// A delivery costs its consumer credit for two.
    LeakCredit,
    /// An acknowledged entry stays in the store's index, so the next checkpoint restores it.
    ResurrectAcknowledged,
    /// An entry becomes visible before it is durable.
    ShowEarly,
    /// A message that moves to the dead-letter queue leaves its own durably, and arrives in memory
    /// only.
    ForgetDeadLetterHalf,
    /// A requeued message goes to the tail of its queue.
    ReturnToTail,
    /// Entries are delivered without a dispatch mark.
    LoseMark,
    /// The new delivery count of a message is not recorded.
    ForgetCount,
    /// After a restart, the sequence numbers of messages with another priority are reused.
    ReuseSequence,
    /// A message that moves to the dead-letter queue stays in its own as well.
    KeepSource,
    /// Memory of bodies is not given back.
    LeakMemory,
    /// A connection is lost, and a branch in doubt goes with it as if it had never been prepared.
    ForgetBranch,
    /// A message that is committed with others is not in its queue.
    HalveCommit,
    /// A branch in doubt is rolled back after a while.
    TimeOutPrepared,
    /// What a branch in doubt has acknowledged is ready again.
    ReleaseRemove,
    /// A message that is sent again under its number is stored again.
    StoreAgain,
    /// The source of a lane sends a message again that the target has stored.
    ForwardTwice,
    /// The target of a lane forgets which numbers it has stored.
    ForgetFloor,
    /// The target of a lane accepts a transfer of an epoch that it has fenced.
    AcceptOldEpoch,
    /// The source of a lane sends a message before its departure is durable.
    SendBeforeLeave,
    /// An orderly stop leaves its dispatch marks, and each restart raises the delivery count of all
    /// that they cover.
    CountRestarts,
    /// The shards ignore when the store set its clock, so stored times move with the length of a
    /// start.
    IgnoreStoreClock,
    /// A node routes topic messages before it knows the subscriptions on the other nodes.
    RouteBeforeJoin,
    /// The members of a replica set apply the proposals that follow one which Raft has refused.
    ProposalGap,
    /// The blocks of a replica set do not advance `HEAD`, so a new leader takes a damaged last
    /// block for a torn one.
    OmitHead,
    /// The leader of a replica set keeps its log for a follower that does not answer.
    AwaitSilentFollower,
}

/// Whether `fault` happens here and now.
#[cfg(not(feature = "planted"))]
#[inline(always)]
#[must_use]
pub const fn planted(_fault: Planted) -> bool {
    false
}

#[cfg(feature = "planted")]
pub use choice::{choose, planted};

#[cfg(feature = "planted")]
mod choice {
    use super::Planted;
    use core::sync::atomic::{AtomicU32, AtomicU64, Ordering};

    /// The low byte is the chosen fault, or 0 for none. The bytes above it are the checks per
    /// trigger.
    static CHOICE: AtomicU64 = AtomicU64::new(0);
    static CHECKS: AtomicU32 = AtomicU32::new(0);

    /// Each fault in the order of the enum, with its [`Planted::name`] and [`Planted::usual`].
    const TABLE: [(Planted, &str, u32); 36] = [
        (Planted::SkipFlush, "skip-flush", 1),
        (Planted::ConfirmEarly, "confirm-early", 100),
        (Planted::DropLastRecord, "drop-last-record", 20),
        (
            Planted::ForgetAcknowledgement,
            "forget-acknowledgement",
            500,
        ),
        (Planted::SwapMessages, "swap-messages", 500),
        (Planted::RedeliverUnflagged, "redeliver-unflagged", 50),
        (Planted::DeliverTwice, "deliver-twice", 500),
        (Planted::DropWhenFull, "drop-when-full", 100),
        (Planted::WrongQueue, "wrong-queue", 500),
        (Planted::CountTwice, "count-twice", 20),
        (Planted::DeliverToTwo, "deliver-to-two", 500),
        (Planted::LeakCredit, "leak-credit", 4),
        (
            Planted::ResurrectAcknowledged,
            "resurrect-acknowledged",
            100,
        ),
        (Planted::ShowEarly, "show-early", 1),
        (Planted::ForgetDeadLetterHalf, "forget-dead-letter-half", 4),
        (Planted::ReturnToTail, "return-to-tail", 1),
        (Planted::LoseMark, "lose-mark", 4),
        (Planted::ForgetCount, "forget-count", 20),
        (Planted::ReuseSequence, "reuse-sequence", 1),
        (Planted::KeepSource, "keep-source", 4),
        (Planted::LeakMemory, "leak-memory", 4),
        (Planted::ForgetBranch, "forget-branch", 4),
        (Planted::HalveCommit, "halve-commit", 20),
        (Planted::TimeOutPrepared, "time-out-prepared", 100),
        (Planted::ReleaseRemove, "release-remove", 4),
        (Planted::StoreAgain, "store-again", 1),
        (Planted::ForwardTwice, "forward-twice", 1),
        (Planted::ForgetFloor, "forget-floor", 1),
        (Planted::AcceptOldEpoch, "accept-old-epoch", 1),
        (Planted::SendBeforeLeave, "send-before-leave", 1),
        (Planted::CountRestarts, "count-restarts", 1),
        (Planted::IgnoreStoreClock, "ignore-store-clock", 1),
        (Planted::RouteBeforeJoin, "route-before-join", 1),
        (Planted::ProposalGap, "proposal-gap", 1),
        (Planted::OmitHead, "omit-head", 1),
        (Planted::AwaitSilentFollower, "await-silent-follower", 1),
    ];

    impl Planted {
        /// All faults.
        pub const ALL: &[Planted] = &{
            let mut all = [Planted::SkipFlush; TABLE.len()];
            let mut index = 0;
            while index < all.len() {
                all[index] = TABLE[index].0;
                assert!(
                    all[index] as usize == index + 1,
                    "the table must follow the order of the enum"
                );
                index += 1;
            }
            all
        };

        /// Returns the name by which harnesses select the fault.
        #[must_use]
        pub fn name(self) -> &'static str {
            TABLE[self as usize - 1].1
        }

        /// The fault of this name.
        #[must_use]
        pub fn named(name: &str) -> Option<Planted> {
            Planted::ALL
                .iter()
                .copied()
                .find(|fault| fault.name() == name)
        }

        /// Returns the default number of checks per trigger. Depending on the fault, there is one
        /// check per flush, message, batch, dispatch or similar event.
        #[must_use]
        pub fn usual(self) -> u32 {
            TABLE[self as usize - 1].2
        }
    }

    /// Makes `fault` trigger on every `one_in`-th check in this process, where 0 counts as 1.
    /// `None` disables all faults.
    pub fn choose(fault: Option<Planted>, one_in: u32) {
        let word = fault.map_or(0, |fault| fault as u64 | u64::from(one_in.max(1)) << 8);
        CHOICE.store(word, Ordering::Relaxed);
        CHECKS.store(0, Ordering::Relaxed);
    }

    /// Counts a check for `fault`, and returns whether it triggers.
    #[must_use]
    pub fn planted(fault: Planted) -> bool {
        let word = CHOICE.load(Ordering::Relaxed);
        if word & 0xff != fault as u64 {
            return false;
        }

        let one_in = (word >> 8) as u32;
        CHECKS.fetch_add(1, Ordering::Relaxed) % one_in == one_in - 1
    }
}
