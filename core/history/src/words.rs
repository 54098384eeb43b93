//! The field names and event kinds of a history. JSON files spell them out, and binary files use
//! their positions in these lists. Entries must therefore never move, and new ones are appended.

/// Declares an enum whose variants have a name in JSON files, and their position as their number in
/// binary files.
macro_rules! words {
    ($(#[$doc:meta])* enum $words:ident; $($variant:ident = $name:literal,)*) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum $words {
            $($variant,)*
        }

        impl $words {
            const ALL: &[(Self, &str)] = &[$((Self::$variant, $name),)*];

            /// Returns the name used in JSON files.
            pub(crate) fn name(self) -> &'static str {
                Self::ALL[self as usize].1
            }

            /// Returns the variant with this number in binary files.
            pub(crate) fn from_number(number: u8) -> Option<Self> {
                Self::ALL.get(usize::from(number)).map(|(word, _)| *word)
            }
        }
    };
}

words! {
    /// The name of a field.
    enum Key;
    PackhorseHistory = "packhorse_history",
    Run = "run",
    Process = "process",
    Pid = "pid",
    Incarnation = "incarnation",
    Clock = "clock",
    MonoNs = "mono_ns",
    WallNs = "wall_ns",
    At = "at",
    Event = "event",
    Producer = "producer",
    Sequence = "sequence",
    Queue = "queue",
    SizeBytes = "size_bytes",
    Crc = "crc",
    Persistent = "persistent",
    TtlMs = "ttl_ms",
    DelayMs = "delay_ms",
    Priority = "priority",
    Tx = "tx",
    Reason = "reason",
    Consumer = "consumer",
    Presettled = "presettled",
    Filtered = "filtered",
    Credit = "credit",
    DeliveryCount = "delivery_count",
    Redelivered = "redelivered",
    CrcOk = "crc_ok",
    Confirmed = "confirmed",
    DeliveryFailed = "delivery_failed",
    UndeliverableHere = "undeliverable_here",
    Orderly = "orderly",
    Quiet = "quiet",
    Depth = "depth",
    Ready = "ready",
    Acquired = "acquired",
    Enqueued = "enqueued",
    Acknowledged = "acknowledged",
    DeadLettered = "dead_lettered",
    Change = "change",
    Code = "code",
    Kind = "kind",
    Target = "target",
    Start = "start",
    Xid = "xid",
    Xids = "xids",
    Broker = "broker",
    Value = "value",
    Most = "most",
    Operation = "operation",
    Deletes = "deletes",
    Messages = "messages",
    Commit = "commit",
    DeliveryLimit = "delivery_limit",
    ClientLimit = "client_limit",
    Reasons = "reasons",
    Topic = "topic",
    RetainMs = "retain_ms",
}

words! {
    /// The kind of an event.
    enum Kind;
    Send = "send",
    SentOk = "sent_ok",
    SentRejected = "sent_rejected",
    SentUnknown = "sent_unknown",
    Attach = "attach",
    Credit = "credit",
    Recv = "recv",
    Ack = "ack",
    Release = "release",
    Reject = "reject",
    Modified = "modified",
    Detach = "detach",
    Expired = "expired",
    Dlq = "dlq",
    Drained = "drained",
    Counters = "counters",
    Broker = "broker",
    Fault = "fault",
    Tick = "tick",
    Clock = "clock",
    End = "end",
    TxBegin = "tx_begin",
    CommitSent = "commit_sent",
    CommitOk = "commit_ok",
    CommitUnknown = "commit_unknown",
    RollbackOk = "rollback_ok",
    XaStart = "xa_start",
    XaEnd = "xa_end",
    XaPrepare = "xa_prepare",
    XaCommit = "xa_commit",
    XaRollback = "xa_rollback",
    XaForget = "xa_forget",
    RecoverList = "recover_list",
    Node = "node",
    Host = "host",
    Damaged = "damaged",
    Survey = "survey",
    Present = "present",
    Gauge = "gauge",
    Detached = "detached",
    Purge = "purge",
    Move = "move",
    Browser = "browser",
    Browsed = "browsed",
    Decide = "decide",
    Policy = "policy",
    Subscribed = "subscribed",
    Publish = "publish",
    Published = "published",
    Copy = "copy",
    Audit = "audit",
    Outcome = "outcome",
    Replay = "replay",
    Replayed = "replayed",
    Retention = "retention",
    Trimmed = "trimmed",
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_name_is_at_the_index_of_its_number() {
        assert!(
            Key::ALL
                .iter()
                .enumerate()
                .all(|(number, (key, _))| *key as usize == number)
        );
        assert!(
            Kind::ALL
                .iter()
                .enumerate()
                .all(|(number, (kind, _))| *kind as usize == number)
        );
    }
}
