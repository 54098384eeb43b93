//! The AMQP 0-9-1 front end, and exchanges.

mod channels;
pub(crate) mod client;
mod exchanges;
mod queues;
pub(crate) mod virtual_hosts;
