//! The composite types of part 4 of the standard, transactions.

use crate::codec::derive::composite;
use crate::codec::{Outcome, Symbols, Value};

composite! {
    /// The target of a link that controls transactions.
    //= amqp10 4.5.1
    pub struct Coordinator<'a>("coordinator", 0x30, "amqp:coordinator:list") {
        /// The capabilities that the coordinator offers, or that are requested of it.
        pub capabilities: Symbols<'a> = multiple("capabilities"),
    }
}

composite! {
    /// Body of a message that begins a transaction.
    //= amqp10 4.5.2
    pub struct Declare<'a>("declare", 0x31, "amqp:declare:list") {
        /// Name of a global transaction.
        pub global_id: Option<Value<'a>> = optional("global-id", value),
    }
}

composite! {
    /// Body of a message that ends a transaction.
    //= amqp10 4.5.3
    pub struct Discharge<'a>("discharge", 0x32, "amqp:discharge:list") {
        /// The transaction.
        pub txn_id: &'a [u8] = required("txn-id", binary),
        /// Roll back.
        pub fail: bool = default("fail", boolean, false),
    }
}

composite! {
    /// Outcome of a declare.
    //= amqp10 4.5.5
    pub struct Declared<'a>("declared", 0x33, "amqp:declared:list") {
        /// The transaction that was begun.
        pub txn_id: &'a [u8] = required("txn-id", binary),
    }
}

composite! {
    /// State of a delivery that belongs to a transaction.
    //= amqp10 4.5.8
    pub struct TransactionalState<'a>("transactional-state", 0x34, "amqp:transactional-state:list") {
        /// The transaction.
        pub txn_id: &'a [u8] = required("txn-id", binary),
        /// The outcome, once the transaction commits.
        pub outcome: Option<Outcome<'a>> = one_of("outcome", Outcome),
    }
}
