//! What the queues of one name on two nodes tell each other about their home and about lent
//! messages.

use crate::wire_struct;
use alloc::vec::Vec;

wire_struct! {
    /// The sender's whole state towards the receiver. It replaces the previous report.
    #[derive(Copy, Default)]
    pub struct OrderReport {
        /// The sender is the queue's home.
        pub is_home: bool,
        /// The queue's settings or consumers on the sender call for a home.
        pub wants_home: bool,
        /// The sender's settings name it as the home.
        pub is_preferred: bool,
        /// The priority of the sender's exclusive consumer, in two's complement.
        pub exclusive: Option<u32>,
        /// The queue's home node may have seen the sender's messages before. It must not drop them
        /// as duplicates just because it knows their ids.
        pub may_repeat: bool,
        /// The sender has a record of a loan to the receiver.
        pub lends: bool,
        /// Only an exclusive consumer may get the lent messages.
        pub is_exclusive: bool,
        /// The sender wants back the lent messages that no consumer holds.
        pub recalls: bool,
        /// The sender knows of consumers other than the receiver's.
        pub has_takers: bool,
        /// The sender is passing the queue on to the receiver, which is to keep the lent messages.
        pub hands_over: bool,
        /// The sender has messages that the receiver has lent it.
        pub holds: bool,
        /// The sender is sending the lent messages back, and delivers none of them meanwhile.
        pub returns: bool,
        /// The sender has seen `hands_over`, and will send nothing back.
        pub takes_over: bool,
        /// Numbers a recall that the receiver must answer. 0 if there is none.
        pub recall: u64,
        /// The latest recall that the sender has acted on.
        pub recalled: u64,
        /// The sender has several consumers, so that their messages have no single order.
        pub has_rivals: bool,
        /// The sender's next messages may have been confirmed or committed already. The home must not make
        /// them wait at a limit, or drop others for them.
        pub sends_accepted: bool,
    }
}

wire_struct! {
    /// What counts against a queue's limits outside the receiver's node. A home reports all of that, and
    /// another node what it has borrowed.
    #[derive(Copy, Default)]
    pub struct Usage {
        /// The number of messages.
        pub messages: u64,
        /// Their size, which may be an estimate.
        pub bytes: u64,
        /// The home's consumers would take a new message at once.
        pub is_awaited: bool,
    }
}
