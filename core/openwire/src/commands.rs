//! The commands, with their type codes and their fields in wire order.

use crate::ids::*;
use crate::wire::{Field, NESTED_HEADER, Nullable, Reader};
use crate::{Array, Error, Message, Text};

structures! {
    NESTED_HEADER;

    /// Introduces a broker to a client or to another broker.
    BrokerInfo<'a> = 2 {
        /// The sender.
        broker_id: Option<BrokerId<'a>>,
        /// Where the sender listens.
        broker_url: Option<Text<'a>>,
        /// The brokers that the sender is connected to.
        peer_broker_infos: Option<Array<'a, BrokerInfo<'a>>>,
        /// The sender's name for display.
        broker_name: Option<Text<'a>>,
        /// Obsolete.
        slave_broker: bool,
        /// Obsolete.
        master_broker: bool,
        /// Turns off the client's optimized acknowledgements.
        fault_tolerant_configuration: bool,
        /// The network connector wants messages in both directions.
        duplex_connection: bool,
        /// The sender is a network connector.
        network_connection: bool,
        /// The sender's number for the connection.
        connection_id: i64,
        /// Where clients upload blobs.
        broker_upload_url: Option<Text<'a>>,
        /// The network connector's settings, which can include its password.
        network_properties: Option<Secret<'a>>,
    }

    /// Logs in.
    ConnectionInfo<'a> = 3 {
        /// The new connection.
        connection_id: ConnectionId<'a>,
        /// The JMS client id.
        client_id: Option<Text<'a>>,
        /// The user's password.
        password: Option<Secret<'a>>,
        /// `None` for an anonymous login.
        user_name: Option<Text<'a>>,
        /// The brokers that forwarded the command.
        broker_path: Option<Array<'a, BrokerId<'a>>>,
        /// Obsolete.
        broker_master_connector: bool,
        /// The client understands [`ConnectionControl`].
        manageable: bool,
        /// Obsolete.
        client_master: bool,
        /// The client reconnects and resends after a failure.
        fault_tolerant: bool,
        /// This login is such a reconnect.
        failover_reconnect: bool,
        /// The client's address, in advisories.
        client_ip: Option<Text<'a>>,
    }

    /// Opens a session.
    SessionInfo<'a> = 4 {
        /// The new session.
        session_id: SessionId<'a>,
    }

    /// Opens a consumer.
    ConsumerInfo<'a> = 5 {
        /// The new consumer.
        consumer_id: ConsumerId<'a>,
        /// Messages stay in the queue.
        browser: bool,
        /// What to consume from.
        destination: Destination<'a>,
        /// Maximum deliveries without an ack. With 0, the consumer sends [`MessagePull`].
        prefetch_size: i32,
        /// The backlog above which a topic consumer accepts losses.
        maximum_pending_message_limit: i32,
        /// A threading hint for Classic.
        dispatch_async: bool,
        /// A JMS selector.
        selector: Option<Text<'a>>,
        /// The connection's client id.
        client_id: Option<Text<'a>>,
        /// Makes a topic subscription durable.
        subscription_name: Option<Text<'a>>,
        /// Leaves out the connection's own messages.
        no_local: bool,
        /// Asks for all messages of the queue.
        exclusive: bool,
        /// Asks for a topic's earlier messages.
        retroactive: bool,
        /// Consumers with a higher value are served first.
        priority: i8,
        /// The brokers that forwarded the command.
        broker_path: Option<Array<'a, BrokerId<'a>>>,
        /// A network connector's filter.
        additional_predicate: Option<NetworkBridgeFilter<'a>>,
        /// The consumer is a network connector.
        network_subscription: bool,
        /// The consumer batches its acks.
        optimized_acknowledge: bool,
        /// The consumer acknowledges messages one by one.
        no_range_acks: bool,
        /// The remote consumers that this one stands for.
        network_consumer_path: Option<Array<'a, ConsumerId<'a>>>,
    }

    /// Opens a producer.
    ProducerInfo<'a> = 6 {
        /// The new producer.
        producer_id: ProducerId<'a>,
        /// `None` if each message names its own.
        destination: Option<Destination<'a>>,
        /// The brokers that forwarded the command.
        broker_path: Option<Array<'a, BrokerId<'a>>>,
        /// A threading hint for Classic.
        dispatch_async: bool,
        /// Bytes that the producer sends before it waits for [`ProducerAck`]. 0 means no limit.
        window_size: i32,
    }

    /// Controls a transaction.
    TransactionInfo<'a> = 7 {
        /// The requesting connection.
        connection_id: Option<ConnectionId<'a>>,
        /// `None` for a recovery scan.
        transaction_id: Option<TransactionId<'a>>,
        /// What to do.
        operation: TransactionOperation,
    }

    /// Creates or deletes a destination, or reports that in an advisory.
    DestinationInfo<'a> = 8 {
        /// The requesting connection.
        connection_id: Option<ConnectionId<'a>>,
        /// The queue or topic.
        destination: Destination<'a>,
        /// What to do.
        operation: DestinationOperation,
        /// Milliseconds that a deletion may wait.
        timeout: i64,
        /// The brokers that forwarded the command.
        broker_path: Option<Array<'a, BrokerId<'a>>>,
    }

    /// Deletes a durable subscription.
    RemoveSubscriptionInfo<'a> = 9 {
        /// The requesting connection.
        connection_id: Option<ConnectionId<'a>>,
        /// The name given in [`ConsumerInfo`].
        subscription_name: Option<Text<'a>>,
        /// The subscription's owner.
        client_id: Option<Text<'a>>,
    }

    /// Closes a connection, session, consumer or producer.
    RemoveInfo<'a> = 12 {
        /// What to close.
        object_id: ObjectId<'a>,
        /// The `broker_sequence_id` of the last message that the application saw; -1 for none, -2
        /// if unknown.
        last_delivered_sequence_id: i64,
    }

    /// An obsolete instruction in text form.
    ControlCommand<'a> = 14 {
        /// The instruction.
        command: Option<Text<'a>>,
    }

    /// Reports the failure of a command that asked for no response.
    ConnectionError<'a> = 16 {
        /// The failure.
        exception: Option<Throwable<'a>>,
        /// The affected connection.
        connection_id: Option<ConnectionId<'a>>,
    }

    /// Changes a consumer.
    ConsumerControl<'a> = 17 {
        /// The consumer's destination.
        destination: Option<Destination<'a>>,
        /// Tells the client to close the consumer.
        close: bool,
        /// The consumer to change.
        consumer_id: ConsumerId<'a>,
        /// The new prefetch size.
        prefetch: i32,
        /// Unused.
        flush: bool,
        /// Unused.
        start: bool,
        /// Unused.
        stop: bool,
    }

    /// Changes a connection, or tells a client about other brokers.
    ConnectionControl<'a> = 18 {
        /// Unused.
        close: bool,
        /// Unused.
        exit: bool,
        /// The sender takes part in failover.
        fault_tolerant: bool,
        /// Unused.
        resume: bool,
        /// Unused.
        suspend: bool,
        /// Comma-separated URLs to fail over to.
        connected_brokers: Option<Text<'a>>,
        /// A URL to move to now.
        reconnect_to: Option<Text<'a>>,
        /// Tells the client to choose a broker again.
        rebalance_connection: bool,
        /// Unused.
        token: Option<&'a [u8]>,
    }

    /// Reopens part of a producer's window.
    ProducerAck<'a> = 19 {
        /// The producer.
        producer_id: ProducerId<'a>,
        /// Bytes as counted by [`Message::window_size`].
        size: i32,
    }

    /// Asks for one message for a consumer without prefetch.
    MessagePull<'a> = 20 {
        /// The consumer.
        consumer_id: ConsumerId<'a>,
        /// The consumer's destination.
        destination: Option<Destination<'a>>,
        /// Milliseconds to wait; 0 for no limit, -1 for not at all.
        timeout: i64,
        /// Unused.
        correlation_id: Option<Text<'a>>,
        /// Unused.
        message_id: Option<MessageId<'a>>,
    }

    /// Delivers a message.
    MessageDispatch<'a> = 21 {
        /// The recipient.
        consumer_id: ConsumerId<'a>,
        /// Where the message was taken from.
        destination: Option<Destination<'a>>,
        /// `None` ends a pull or a browse.
        message: Option<Message<'a>>,
        /// The number of earlier deliveries.
        redelivery_counter: i32,
    }

    /// Reports on a range of a consumer's deliveries.
    MessageAck<'a> = 22 {
        /// The destination of the last delivery.
        destination: Option<Destination<'a>>,
        /// The transaction that the ack is part of.
        transaction_id: Option<TransactionId<'a>>,
        /// The consumer.
        consumer_id: ConsumerId<'a>,
        /// What happened to the messages.
        kind: AckKind,
        /// The start of the range. `None` means the oldest delivery.
        first_message_id: Option<MessageId<'a>>,
        /// The end of the range, inclusive.
        last_message_id: Option<MessageId<'a>>,
        /// The size of the range according to the client.
        message_count: i32,
        /// Why the client gave up.
        poison_cause: Option<Throwable<'a>>,
    }

    /// Reports success.
    Response = 30 {
        /// The request's command id.
        correlation_id: i32,
    }

    /// Reports a failure.
    ExceptionResponse<'a> = 31 {
        /// The request's command id.
        correlation_id: i32,
        /// What the client throws.
        exception: Throwable<'a>,
    }

    /// Answers a recovery scan.
    DataArrayResponse<'a> = 33 {
        /// The request's command id.
        correlation_id: i32,
        /// The branches in doubt.
        data: Array<'a, XaTransactionId<'a>>,
    }

    /// Answers a prepare.
    IntegerResponse = 34 {
        /// The request's command id.
        correlation_id: i32,
        /// `XA_OK` (0) or `XA_RDONLY` (3).
        result: i32,
    }

    /// Lists a broker's durable subscriptions for a network connector.
    BrokerSubscriptionInfo<'a> = 92 {
        /// The sender.
        broker_id: Option<BrokerId<'a>>,
        /// The sender's name for display.
        broker_name: Option<Text<'a>>,
        /// The subscriptions.
        subscription_infos: Option<Array<'a, ConsumerInfo<'a>>>,
    }
}

codes! {
    /// What a [`MessageAck`] reports.
    AckKind {
        /// The application has seen the messages, but not consumed them.
        Delivered = 0,
        /// The client has given up on the messages.
        Poison = 1,
        /// The messages are consumed.
        #[default]
        Standard = 2,
        /// The client delivers the messages to its application again.
        Redelivered = 3,
        /// Only the last message of the range is consumed.
        Individual = 4,
        /// The messages do not match a durable subscription's selector.
        Unmatched = 5,
        /// The client has discarded the messages as expired.
        Expired = 6,
    }
}

codes! {
    /// What a [`TransactionInfo`] asks for.
    TransactionOperation {
        /// Starts a transaction, or joins a branch.
        #[default]
        Begin = 0,
        /// The first phase of a commit.
        Prepare = 1,
        /// Commits without a prepare.
        CommitOnePhase = 2,
        /// Commits a prepared branch.
        CommitTwoPhase = 3,
        /// Discards the work.
        Rollback = 4,
        /// Lists the branches in doubt.
        Recover = 5,
        /// Forgets a heuristic outcome.
        Forget = 6,
        /// Ends the connection's work in a branch.
        End = 7,
    }
}

codes! {
    /// What a [`DestinationInfo`] asks for.
    DestinationOperation {
        /// Creates the destination.
        #[default]
        Add = 0,
        /// Deletes it.
        Remove = 1,
    }
}
