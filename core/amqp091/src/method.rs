//! The methods of all classes.

use crate::field::Field;
use crate::{Error, Table};

/// Generates [`Method`] and its codec from one row per method:
///
/// ```text
/// CLASS_ID METHOD_ID Name (RESERVED_TYPE) { arguments [flags] later arguments };
/// ```
///
/// A reserved first argument is skipped when read, and written as its default. The flags are
/// booleans that share one byte.
macro_rules! methods {
    ($($class:literal $id:literal $name:ident $(($reserved:ty))?
        $({ $($field:ident: $type:ty),* $([$($flag:ident),+] $($late:ident: $late_type:ty),*)? })?;)*) => {
        /// A method with its arguments. Names without a class belong to `connection` or `basic`.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[expect(missing_docs, reason = "the variants and fields have the names of the protocol")]
        pub enum Method<'a> {
            $($name $({ $($field: $type,)* $($($flag: bool,)+ $($late: $late_type,)*)? })?,)*
        }

        impl<'a> Method<'a> {
            /// Returns the ids of the class and the method.
            pub fn id(&self) -> (u16, u16) {
                match self {
                    $(Method::$name { .. } => ($class, $id),)*
                }
            }

            pub(crate) fn read(input: &mut &'a [u8]) -> Result<Method<'a>, Error> {
                let class = u16::read(input)?;
                let id = u16::read(input)?;

                match (class, id) {
                    $(($class, $id) => {
                        $(<$reserved>::read(input)?;)?
                        $($(let $field = Field::read(input)?;)*
                        $(let [$($flag),+] = unpack(u8::read(input)?);
                        $(let $late = Field::read(input)?;)*)?)?
                        Ok(Method::$name $({ $($field,)* $($($flag,)+ $($late,)*)? })?)
                    })*
                    _ => Err(Error::Method(class, id)),
                }
            }

            pub(crate) fn write(&self, out: &mut Vec<u8>) {
                let (class, id) = self.id();
                class.write(out);
                id.write(out);

                match *self {
                    $(Method::$name $({ $($field,)* $($($flag,)+ $($late,)*)? })? => {
                        $(<$reserved>::default().write(out);)?
                        $($($field.write(out);)*
                        $(out.push(pack(&[$($flag),+]));
                        $($late.write(out);)*)?)?
                    })*
                }
            }
        }
    };
}

/// Unpacks flags from a byte. The first flag is the lowest bit.
fn unpack<const N: usize>(bits: u8) -> [bool; N] {
    std::array::from_fn(|index| (bits >> index) & 1 != 0)
}

/// Packs flags into a byte. The first flag is the lowest bit.
fn pack(flags: &[bool]) -> u8 {
    flags
        .iter()
        .rfold(0, |bits, flag| (bits << 1) | u8::from(*flag))
}

methods! {
    // connection
    10 10 Start { major: u8, minor: u8, properties: Table<'a>, mechanisms: &'a [u8], locales: &'a [u8] };
    10 11 StartOk { properties: Table<'a>, mechanism: &'a str, response: &'a [u8], locale: &'a str };
    10 30 Tune { channel_max: u16, frame_max: u32, heartbeat: u16 };
    10 31 TuneOk { channel_max: u16, frame_max: u32, heartbeat: u16 };
    10 40 Open { virtual_host: &'a str, capabilities: &'a str [insist] };
    10 41 OpenOk (&str);
    10 50 Close { code: u16, text: &'a str, class: u16, method: u16 };
    10 51 CloseOk;
    10 60 Blocked { reason: &'a str };
    10 61 Unblocked;
    10 70 UpdateSecret { secret: &'a [u8], reason: &'a str };
    10 71 UpdateSecretOk;

    // channel
    20 10 ChannelOpen (&str);
    20 11 ChannelOpenOk (&[u8]);
    20 20 ChannelFlow { [active] };
    20 21 ChannelFlowOk { [active] };
    20 40 ChannelClose { code: u16, text: &'a str, class: u16, method: u16 };
    20 41 ChannelCloseOk;

    // exchange
    40 10 ExchangeDeclare (u16) { exchange: &'a str, kind: &'a str [passive, durable, auto_delete, internal, no_wait] arguments: Table<'a> };
    40 11 ExchangeDeclareOk;
    40 20 ExchangeDelete (u16) { exchange: &'a str [if_unused, no_wait] };
    40 21 ExchangeDeleteOk;
    40 30 ExchangeBind (u16) { destination: &'a str, source: &'a str, key: &'a str [no_wait] arguments: Table<'a> };
    40 31 ExchangeBindOk;
    40 40 ExchangeUnbind (u16) { destination: &'a str, source: &'a str, key: &'a str [no_wait] arguments: Table<'a> };
    40 51 ExchangeUnbindOk;

    // queue
    50 10 QueueDeclare (u16) { queue: &'a str [passive, durable, exclusive, auto_delete, no_wait] arguments: Table<'a> };
    50 11 QueueDeclareOk { queue: &'a str, messages: u32, consumers: u32 };
    50 20 QueueBind (u16) { queue: &'a str, exchange: &'a str, key: &'a str [no_wait] arguments: Table<'a> };
    50 21 QueueBindOk;
    50 30 QueuePurge (u16) { queue: &'a str [no_wait] };
    50 31 QueuePurgeOk { messages: u32 };
    50 40 QueueDelete (u16) { queue: &'a str [if_unused, if_empty, no_wait] };
    50 41 QueueDeleteOk { messages: u32 };
    50 50 QueueUnbind (u16) { queue: &'a str, exchange: &'a str, key: &'a str, arguments: Table<'a> };
    50 51 QueueUnbindOk;

    // basic
    60 10 Qos { prefetch_size: u32, prefetch_count: u16 [global] };
    60 11 QosOk;
    60 20 Consume (u16) { queue: &'a str, consumer: &'a str [no_local, no_ack, exclusive, no_wait] arguments: Table<'a> };
    60 21 ConsumeOk { consumer: &'a str };
    60 30 Cancel { consumer: &'a str [no_wait] };
    60 31 CancelOk { consumer: &'a str };
    60 40 Publish (u16) { exchange: &'a str, key: &'a str [mandatory, immediate] };
    60 50 Return { code: u16, text: &'a str, exchange: &'a str, key: &'a str };
    60 60 Deliver { consumer: &'a str, tag: u64 [redelivered] exchange: &'a str, key: &'a str };
    60 70 Get (u16) { queue: &'a str [no_ack] };
    60 71 GetOk { tag: u64 [redelivered] exchange: &'a str, key: &'a str, messages: u32 };
    60 72 GetEmpty (&str);
    60 80 Ack { tag: u64 [multiple] };
    60 90 Reject { tag: u64 [requeue] };
    60 100 RecoverAsync { [requeue] };
    60 110 Recover { [requeue] };
    60 111 RecoverOk;
    60 120 Nack { tag: u64 [multiple, requeue] };

    // confirm
    85 10 ConfirmSelect { [no_wait] };
    85 11 ConfirmSelectOk;

    // tx
    90 10 TxSelect;
    90 11 TxSelectOk;
    90 20 TxCommit;
    90 21 TxCommitOk;
    90 30 TxRollback;
    90 31 TxRollbackOk;
}
