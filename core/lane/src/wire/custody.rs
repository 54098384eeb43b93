//! What the queues of one name on two nodes tell each other about their home and about lent messages.

use crate::wire_struct;
use alloc::vec::Vec;

wire_struct! {
    /// The sender's whole state towards the receiver. It replaces the previous report.
    #[derive(Copy, Default)]
    #[non_exhaustive]
    pub struct CustodyReport {
        /// The sender is the queue's home.
        pub is_home: bool,
        /// Its settings or consumers need a home.
        pub wants_home: bool,
        /// Its settings name it as the home.
        pub is_preferred: bool,
        /// The priority of its exclusive consumer, in two's complement.
        pub exclusive: Option<u32>,
        /// Its messages may have passed the home before, so their duplicate ids prove nothing.
        pub may_repeat: bool,
        /// It has a record of a loan to the receiver.
        pub lends: bool,
        /// Only an exclusive consumer may get the lent messages.
        pub is_exclusive: bool,
        /// It wants back the lent messages that no consumer holds.
        pub recalls: bool,
        /// It knows of consumers other than the receiver's.
        pub has_takers: bool,
        /// It is passing the queue on to the receiver, which is to keep the lent messages.
        pub hands_over: bool,
        /// It has messages that the receiver has lent it.
        pub holds: bool,
        /// It is sending those back, and delivers none of them meanwhile.
        pub returns: bool,
        /// It has seen `hands_over`, and will send nothing back.
        pub takes_over: bool,
    }
}
