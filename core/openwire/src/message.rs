//! Messages, on the wire and in the form in which a broker stores them.

use crate::ids::*;
use crate::wire::{Field, NESTED_HEADER, Nullable, Reader, checked_length};
use crate::{Array, DestinationInfo, Error, Map, Text};

/// What a client adds to the size of each message in its producer window.
const WINDOW_OVERHEAD_BYTES: usize = 1024;

codes! {
    /// The JMS type of a message.
    MessageKind {
        /// A message without a body.
        #[default]
        Plain = 23,
        /// A `BytesMessage`.
        Bytes = 24,
        /// A `MapMessage`.
        Map = 25,
        /// An `ObjectMessage`.
        Object = 26,
        /// A `StreamMessage`.
        Stream = 27,
        /// A `TextMessage`.
        Text = 28,
        /// A reference to a body that is stored elsewhere.
        Blob = 29,
    }
}

/// Declares [`Message`] from the fields that all kinds share, in wire order.
macro_rules! message {
    ($($(#[$doc:meta])* $field:ident: $type:ty,)*) => {
        /// A message of any kind. Its body and properties are decoded on demand.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        pub struct Message<'a> {
            /// How to read the content.
            pub kind: MessageKind,
            $($(#[$doc])* pub $field: $type,)*
            /// Encoded only for [`MessageKind::Blob`].
            pub blob: Blob<'a>,
        }

        impl<'a> Message<'a> {
            pub(crate) fn read_fields(kind: MessageKind, reader: &mut Reader<'a>) -> Result<Self, Error> {
                Ok(Message {
                    kind,
                    $($field: reader.read()?,)*
                    blob: if kind == MessageKind::Blob { reader.read()? } else { Blob::default() },
                })
            }

            /// Skips the fields that precede the content.
            fn skip_to_content(reader: &mut Reader<'a>) -> Result<(), Error> {
                $(
                    if stringify!($field) == "content" {
                        return Ok(());
                    }
                    reader.read::<$type>()?;
                )*
                unreachable!("a message has a field for its content")
            }

            pub(crate) fn write_fields(&self, out: &mut Vec<u8>) {
                $(self.$field.write(out);)*
                if self.kind == MessageKind::Blob {
                    self.blob.write(out);
                }
            }

            /// Returns the encoded length of the fields that follow the content.
            pub(crate) fn length_after_content(&self) -> usize {
                let mut out = Vec::new();
                let mut content_end = 0;
                $(
                    self.$field.write(&mut out);
                    if stringify!($field) == "content" {
                        content_end = out.len();
                    }
                )*
                if self.kind == MessageKind::Blob {
                    self.blob.write(&mut out);
                }
                out.len() - content_end
            }
        }
    };
}

message! {
    /// The producer that sends the message on this connection.
    producer_id: ProducerId<'a>,
    /// The `JMSDestination`.
    destination: Destination<'a>,
    /// The transaction that the send is part of.
    transaction_id: Option<TransactionId<'a>>,
    /// Where a dead letter or forwarded message was first sent.
    original_destination: Option<Destination<'a>>,
    /// The `JMSMessageID`.
    message_id: MessageId<'a>,
    /// The transaction in which a forwarded message was first sent.
    original_transaction_id: Option<TransactionId<'a>>,
    /// The `JMSXGroupID`.
    group_id: Option<Text<'a>>,
    /// The `JMSXGroupSeq`. The value -1 closes the group.
    group_sequence: i32,
    /// The `JMSCorrelationID`.
    correlation_id: Option<Text<'a>>,
    /// The `JMSDeliveryMode`.
    persistent: bool,
    /// Milliseconds since 1970, or 0 for never.
    expiration: i64,
    /// From 0 to 9.
    priority: i8,
    /// The `JMSReplyTo`.
    reply_to: Option<Destination<'a>>,
    /// The time of the send in milliseconds since 1970, or 0.
    timestamp: i64,
    /// The `JMSType`.
    jms_type: Option<Text<'a>>,
    /// The encoded body, see [`Message::body`].
    content: Option<&'a [u8]>,
    /// The encoded properties, see [`Message::properties`].
    marshalled_properties: Option<&'a [u8]>,
    /// The subject of an advisory. Other structures are refused, because they could carry a class
    /// name to consumers.
    data_structure: Option<DestinationInfo<'a>>,
    /// The only consumer that an advisory is for.
    target_consumer_id: Option<ConsumerId<'a>>,
    /// The content is compressed with zlib.
    compressed: bool,
    /// The number of earlier deliveries.
    redelivery_counter: i32,
    /// The brokers that forwarded the message.
    broker_path: Option<Array<'a, BrokerId<'a>>>,
    /// Unused.
    arrival: i64,
    /// The `JMSXUserID`.
    user_id: Option<Text<'a>>,
    /// Unused.
    received_by_bridge: bool,
    /// Unused.
    droppable: bool,
    /// Unused.
    cluster: Option<Array<'a, BrokerId<'a>>>,
    /// When the broker received the message, in milliseconds since 1970.
    broker_in_time: i64,
    /// When the broker dispatched the message, in milliseconds since 1970.
    broker_out_time: i64,
    /// The `JMSXGroupFirstForConsumer`.
    group_first_for_consumer: bool,
}

impl<'a> Message<'a> {
    /// Returns the application's properties.
    ///
    /// # Errors
    /// Why they are malformed.
    pub fn properties(&self) -> Result<Map<'a>, Error> {
        Map::decode(self.marshalled_properties.unwrap_or_default())
    }

    /// Returns how many bytes of its producer's window the message takes.
    pub fn window_size(&self) -> i32 {
        let length = |bytes: Option<&[u8]>| bytes.map_or(0, <[u8]>::len);
        let size =
            WINDOW_OVERHEAD_BYTES + length(self.content) + length(self.marshalled_properties);
        size.try_into().unwrap_or(i32::MAX)
    }

    /// Appends the stored form: the type code, the fields with an empty content, and then the
    /// content.
    ///
    /// On the wire the properties follow the content, so a selector would have to read all of a
    /// large message.
    pub fn store(&self, out: &mut Vec<u8>) {
        self.store_fields(out);
        out.extend_from_slice(self.content.unwrap_or_default());
    }

    /// Appends the part of the stored form that precedes the content.
    pub fn store_fields(&self, out: &mut Vec<u8>) {
        self.kind.write(out);

        // An empty content, unlike an absent one, tells `from_stored` that the content follows the
        // fields.
        let mut fields = *self;
        if fields.content.is_some() {
            fields.content = Some(&[]);
        }
        fields.write_fields(out);
    }

    /// Decodes the stored form. If `bytes` end within the content, the message has that part of it.
    ///
    /// # Errors
    /// Why the fields are malformed.
    pub fn from_stored(bytes: &'a [u8]) -> Result<Self, Error> {
        let mut reader = Reader::new(bytes);
        let kind = reader.read()?;
        let mut message = Message::read_fields(kind, &mut reader)?;

        if message.content.is_some() {
            message.content = Some(reader.rest());
        }
        Ok(message)
    }
}

impl<'a> Nullable<'a> for Message<'a> {
    const NAME: &'static str = "Message";

    fn read_value(reader: &mut Reader<'a>) -> Result<Self, Error> {
        let kind = reader.read()?;
        reader.take(NESTED_HEADER.len())?;
        Message::read_fields(kind, reader)
    }

    fn write_value(&self, out: &mut Vec<u8>) {
        self.kind.write(out);
        out.extend_from_slice(&NESTED_HEADER);
        self.write_fields(out);
    }
}

/// Where the body of a blob message is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Blob<'a> {
    /// The URL that the consumer downloads.
    pub url: Option<Text<'a>>,
    /// The media type of the download.
    pub mime_type: Option<Text<'a>>,
    /// The producer expects the broker to delete the file.
    pub deleted_by_broker: bool,
}

impl<'a> Field<'a> for Blob<'a> {
    fn read(reader: &mut Reader<'a>) -> Result<Self, Error> {
        Ok(Blob {
            url: reader.read()?,
            mime_type: reader.read()?,
            deleted_by_broker: reader.read()?,
        })
    }

    fn write(&self, out: &mut Vec<u8>) {
        self.url.write(out);
        self.mime_type.write(out);
        self.deleted_by_broker.write(out);
    }
}

/// The first fields of a message frame, which are enough to refuse a message that is too large to
/// buffer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MessageStart<'a> {
    /// See [`Frame::command_id`](crate::Frame::command_id).
    pub command_id: i32,
    /// See [`Frame::response_required`](crate::Frame::response_required).
    pub response_required: bool,
    /// See [`Message::producer_id`].
    pub producer_id: ProducerId<'a>,
    /// See [`Message::destination`].
    pub destination: Destination<'a>,
    /// See [`Message::transaction_id`].
    pub transaction_id: Option<TransactionId<'a>>,
}

impl<'a> MessageStart<'a> {
    /// Returns where the content lies in a message frame, given the start of the frame. The 32-bit
    /// length of the content precedes it.
    ///
    /// # Errors
    /// As [`MessageStart::decode`].
    pub fn locate_content(bytes: &'a [u8]) -> Result<Option<std::ops::Range<usize>>, Error> {
        let mut reader = Reader::new(bytes);
        let _size: i32 = reader.read()?;
        let _kind: MessageKind = reader.read()?;
        let _command_id: i32 = reader.read()?;
        let _response_required: bool = reader.read()?;
        Message::skip_to_content(&mut reader)?;

        let has_content: bool = reader.read()?;
        if !has_content {
            return Ok(None);
        }

        let length = checked_length(reader.read()?)?;
        let start = bytes.len() - reader.rest().len();
        Ok(Some(start..start + length))
    }

    /// Decodes the start of a frame, including its size prefix.
    ///
    /// # Errors
    /// [`Error::Truncated`] if more bytes are needed, and another error if the frame is not a
    /// message.
    pub fn decode(bytes: &'a [u8]) -> Result<Self, Error> {
        let mut reader = Reader::new(bytes);
        let _size: i32 = reader.read()?;
        let _kind: MessageKind = reader.read()?;

        Ok(MessageStart {
            command_id: reader.read()?,
            response_required: reader.read()?,
            producer_id: reader.read()?,
            destination: reader.read()?,
            transaction_id: reader.read()?,
        })
    }
}
