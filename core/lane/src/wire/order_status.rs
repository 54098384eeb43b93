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
        /// The sender's settings or consumers need a home.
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
    }
}
