//! Uses every item of the documented interface, so that a change which would break an application
//! does not compile. Add new items here, and leave the existing lines as they are.
//!
//! The documented interface is what the manual, the README and the crate's rustdoc show, including
//! the re-exports. Each result is bound to its type. None of these functions is called.

#![expect(dead_code, reason = "the test is that this module compiles")]

use futures_core::{FusedStream, Stream};
use packhorse_client::{
    AckMode, Address, BodyReader, BrokerInfo, Browser, Bytes, Confirm, ConnectOptions, Connection,
    ConnectionStatus, Consumer, ConsumerOptions, ConsumerStatus, Delivery, Error, ErrorKind,
    FailoverServer, HandlerResult, Mechanism, Message, MessageId, Numbering, Outcome, Producer,
    ProducerOptions, ProducerStatus, Requester, Responder, Result, Session, Subscription, Value,
    Vote, XaSession, Xid,
};
use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::ops::Deref;
use std::str::FromStr;
use std::time::Duration;
use tokio::io::AsyncRead;

/// Requires that each of the types has the bounds.
macro_rules! implement {
    ([$($bounds:tt)*]: $($type:ty),+) => {{
        fn check<T: $($bounds)*>() {}
        $(check::<$type>();)+
    }};
}

fn traits() {
    implement!([Clone + Debug + Send + Sync + 'static]:
        Connection, Session, XaSession, Producer, Consumer, Browser, Requester, Message, Value,
        MessageId, Error, Xid, Address, Subscription, Numbering, Outcome, FailoverServer,
        ConnectOptions, ProducerOptions, ConsumerOptions, ConnectionStatus, BrokerInfo);
    implement!([Debug + Send + 'static]: Delivery, Confirm, Responder);
    implement!([Copy + Debug + Eq]: AckMode, ErrorKind, Mechanism, Vote, ConsumerStatus, ProducerStatus);
    implement!([Default]:
        AckMode, Message, ProducerOptions, ConsumerOptions, ConnectionStatus, ConsumerStatus,
        ProducerStatus, BrokerInfo);
    implement!([PartialEq]: Value);
    implement!([Eq]: Error, Outcome, Subscription, FailoverServer);
    implement!([Eq + Hash]: Address, ErrorKind, MessageId, Xid);
    implement!([Ord]: Xid);
    implement!([Display]: Address, Error);

    implement!([std::error::Error]: Error);
    implement!([FromStr<Err = Error>]: ConnectOptions);
    implement!([Future<Output = Result<()>> + Unpin]: Confirm);
    implement!([Stream<Item = Result<Delivery>> + FusedStream + Unpin]: Consumer);
    implement!([AsyncRead + Debug + Unpin]: BodyReader<'_>);
    implement!([Deref<Target = Message>]: Delivery);
    implement!([Deref<Target = Session>]: XaSession);
}

fn conversions() {
    implement!([Into<Address>]: &str, String, &String);
    implement!([Into<Message>]:
        Bytes, Vec<u8>, &[u8], &[u8; 3], String, &String, &str, Value, &Message, &Delivery);
    implement!([Into<MessageId>]: u64, [u8; 16], Vec<u8>, &str, String);
    implement!([Into<Value>]:
        u8, u16, u32, u64, i8, i16, i32, i64, bool, f32, f64, char, Vec<Value>, &str, &String,
        String, &[u8], Vec<u8>);
    implement!([TryFrom<Value, Error = Error>]:
        u8, u16, u32, u64, usize, i8, i16, i32, i64, bool, f32, f64, char, String, Vec<u8>);
}

fn aliases(result: Result<u8>, other: Result<u8, String>, handled: HandlerResult) {
    let _: std::result::Result<u8, Error> = result;
    let _: std::result::Result<u8, String> = other;
    let _: std::result::Result<(), Box<dyn std::error::Error + Send + Sync>> = handled;
}

/// The futures of the calls are `Send`.
fn tasks(connection: Connection, session: Session, producer: Producer, consumer: Consumer) {
    tokio::spawn(connections(connection, Duration::ZERO));
    tokio::spawn(sessions(session));
    tokio::spawn(producers(producer));
    tokio::spawn(consumers(consumer, Duration::ZERO));
}

async fn connecting(url: &str, time: Duration) -> Result<()> {
    let _: Connection = packhorse_client::connect(url).await?;
    let _: Connection = packhorse_client::connect(String::from(url)).await?;
    let _: ConnectOptions = ConnectOptions::new(String::from(url))?;

    let options: ConnectOptions = ConnectOptions::new(url)?
        .credentials("user", String::from("password"))
        .mechanism(Mechanism::ScramSha256)
        .allow_plaintext(false)
        .client_id("billing")
        .connect_timeout(time)
        .request_timeout(time)
        .idle_timeout(time)
        .reconnect(true)
        .reconnect_timeout(time)
        .retry_initial_connect(true)
        .min_backoff(time)
        .max_backoff(time)
        .dialer(|host: String, port: u16| tokio::net::TcpStream::connect((host, port)));
    let _: Connection = options.connect().await?;
    Ok(())
}

#[cfg(feature = "tls")]
fn tls(options: ConnectOptions, config: packhorse_client::rustls::ClientConfig) -> ConnectOptions {
    options
        .ca_file("ca.pem")
        .cert_file(std::path::Path::new("cert.pem"))
        .key_file(std::path::PathBuf::from("key.pem"))
        .tls_config(config.clone())
        .tls_config(std::sync::Arc::new(config))
}

fn mechanisms(mechanism: Mechanism) {
    let _: &'static [Mechanism] = Mechanism::SUPPORTED;
    let _: [Mechanism; 2] = Mechanism::ALL;
    let _: &'static str = mechanism.name();
    let _: Option<Mechanism> = Mechanism::by_name("PLAIN");

    // An application may match this enum without a wildcard.
    match mechanism {
        Mechanism::Anonymous | Mechanism::Plain | Mechanism::ScramSha256 | Mechanism::External => {}
    }
}

async fn connections(connection: Connection, time: Duration) -> Result<()> {
    let _: Session = connection.session().await?;
    for mode in [
        AckMode::Auto,
        AckMode::Client,
        AckMode::Individual,
        AckMode::Transacted,
    ] {
        let _: Session = connection.session_with(mode).await?;
    }
    let _: XaSession = connection.xa_session().await?;

    let _: Requester = connection.requester("prices").await?;
    let requester: Requester = connection.requester_with("prices", "replies").await?;
    let _: Message = requester.request("saddle", time).await?;

    let _: BrokerInfo = connection.broker();
    let _: ConnectionStatus = connection.status();
    let is_connected = |status: &ConnectionStatus| status.is_connected;
    let _: ConnectionStatus = connection.wait_for(is_connected).await?;

    let () = connection.stop().await?;
    let () = connection.start();
    let () = connection.close().await?;
    let () = connection.abort();

    // The future does not borrow the connection.
    let closed = connection.closed();
    drop(connection);
    let _: Error = closed.await;
    Ok(())
}

fn connection_status(status: ConnectionStatus, broker: BrokerInfo, server: FailoverServer) {
    let _: bool = status.is_connected;
    let _: String = status.address;
    let _: u64 = status.reconnects;
    let _: Option<Error> = status.last_error;

    let _: String = broker.container_id;
    let _: Option<String> = broker.product;
    let _: Option<[u8; 16]> = broker.id;
    let _: Vec<String> = broker.capabilities;
    let _: Vec<FailoverServer> = broker.failover_servers;

    let _: String = server.host;
    let _: u16 = server.port;
    let _: Option<String> = server.scheme;
}

fn addresses() {
    let _: Address = Address::queue("orders");
    let _: Address = Address::topic(String::from("prices"));
    let _: Address = Address::verbatim("/queues/orders");

    let _: Subscription = Subscription::durable("audit");
    let _: Subscription = Subscription::shared("audit");
    let _: Subscription = Subscription::shared_durable(String::from("audit"));
}

async fn sessions(session: Session) -> Result<()> {
    let _: Producer = session.producer("orders").await?;
    let _: Producer = session
        .producer_with("orders", ProducerOptions::new())
        .await?;
    let _: Consumer = session.consumer(Address::queue("orders")).await?;
    let _: Consumer = session
        .consumer_with("orders", ConsumerOptions::new())
        .await?;
    let _: Consumer = session.temporary_consumer().await?;

    let _: Browser = session.browser("orders").await?;
    let browser: Browser = session
        .browser_with("orders", ConsumerOptions::new())
        .await?;
    let _: Option<Delivery> = browser.next().await?;
    let () = browser.close().await?;

    let mut responder: Responder = session.responder();
    let () = responder.reply(&Message::new("request"), "reply").await?;

    let () = session.unsubscribe("audit").await?;
    let () = session.commit().await?;
    let () = session.rollback().await?;
    let () = session.recover().await?;
    session.close().await
}

fn producer_options(bytes: usize, time: Duration) -> ProducerOptions {
    let mut numbering: Numbering = Numbering::new([0_u8; 16]);
    let number: u64 = numbering.draw();
    let () = numbering.done(number);
    let _: Option<u64> = numbering.unconfirmed().next();

    ProducerOptions::new()
        .buffer_bytes(bytes)
        .send_timeout(time)
        .at_most_once(false)
        .numbering(&numbering)
        .link_name("name")
}

async fn producers(producer: Producer) -> Result<()> {
    let () = producer.send("text").await?;
    let () = producer.send_all(["first", "second"]).await?;
    let () = producer
        .send_stream(Message::default(), tokio::io::empty(), Some(0_u64))
        .await?;

    let confirm: Confirm = producer.send_pipelined(Message::new("text")).await?;
    let _: bool = confirm.is_done();
    let () = confirm.await?;

    let status: ProducerStatus = producer.status();
    let _: u32 = status.credit;
    let _: usize = status.queued;
    let _: usize = status.in_flight;
    let _: u64 = status.bytes_written;
    let _: bool = status.is_attached;
    producer.close().await
}

fn consumer_options(bytes: usize, subscription: Subscription) -> ConsumerOptions {
    ConsumerOptions::new()
        .prefetch(10_u32)
        .prefetch_bytes(bytes)
        .max_message_bytes(bytes)
        .stream_above(bytes)
        .selector("weight > 100")
        .priority(-1_i32)
        .exclusive(true)
        .subscription(subscription)
        .at_most_once(false)
        .accept_undecodable(true)
        .link_name("name")
}

async fn consumers(consumer: Consumer, time: Duration) -> Result<()> {
    let _: Delivery = consumer.receive().await?;
    let _: Option<Delivery> = consumer.receive_timeout(time).await?;
    let _: Option<Delivery> = consumer.receive_available().await?;
    let _: Option<Delivery> = consumer.try_receive()?;
    let () = consumer.listen(handle).await?;

    let () = consumer.set_credit(10_u32)?;
    let () = consumer.drain().await?;
    let _: String = consumer.address().await?;

    let status: ConsumerStatus = consumer.status();
    let _: u32 = status.credit;
    let _: usize = status.buffered;
    let _: usize = status.buffered_bytes;
    let _: bool = status.is_receiving;
    let _: bool = status.has_created;
    consumer.close().await
}

async fn handle(delivery: Delivery) -> HandlerResult {
    Ok(delivery.ack()?)
}

fn deliveries(mut delivery: Delivery) -> Result<Message> {
    let _: u32 = delivery.delivery_count();
    let _: bool = delivery.is_redelivered();
    let _: &Bytes = delivery.encoded();
    let _: bool = delivery.is_streamed();
    let _: BodyReader<'_> = delivery.body_reader();
    let () = delivery.discard_content();

    let () = delivery.ack()?;
    let () = delivery.retry()?;
    let () = delivery.reject("reason")?;
    for outcome in [
        Outcome::Accept,
        Outcome::Release,
        Outcome::Modify {
            failed: true,
            undeliverable_here: false,
        },
        Outcome::Reject(String::from("reason")),
    ] {
        let () = delivery.settle(outcome)?;
    }
    let _confirm: Confirm = delivery.settle_confirmed(Outcome::RETRY)?;
    Ok(delivery.into_message())
}

fn building_messages(time: Duration) -> Result<Message> {
    let _: Message = Message::from_encoded(Bytes::new())?;
    let _: Message = Message::from_encoded(Vec::<u8>::new())?;

    Ok(Message::new("text")
        .with_body(b"bytes")
        .with_durable(true)
        .with_priority(9_u8)
        .with_ttl(time)
        .with_delay(time)
        .with_id(7_u64)
        .with_correlation_id("order-7")
        .with_property("weight", 120)
        .without_property("weight")
        .with_duplicate_id("order-7")
        .with_annotation("x-opt-origin", "shop")
        .with_subject("order")
        .with_to("orders")
        .with_reply_to("replies")
        .with_content_type("text/plain")
        .with_content_encoding("gzip")
        .with_user_id("ann".as_bytes())
        .with_group_id("eu")
        .with_group_sequence(1_u32)
        .with_reply_to_group_id("eu")
        .with_creation_time(0_i64)
        .with_absolute_expiry_time(0_i64))
}

fn reading_messages(message: &Message) -> Result<()> {
    let _: &Bytes = message.body();
    let _: &str = message.text()?;
    let _: Value = message.value()?;

    let _: bool = message.is_durable();
    let _: u8 = message.priority();
    let _: Option<Duration> = message.ttl();
    let _: Option<MessageId> = message.id();
    let _: Option<MessageId> = message.correlation_id();
    let _: bool = message.is_possible_duplicate();

    let _: Option<Value> = message.property("weight");
    let _: Option<u32> = message.property_as::<u32>("weight")?;
    let _: Option<(&str, Value)> = message.properties().next();
    let _: Option<Value> = message.annotation("x-opt-origin");
    let _: Option<(&str, Value)> = message.annotations().next();

    let _: Option<&str> = message.subject();
    let _: Option<&str> = message.to();
    let _: Option<&str> = message.reply_to();
    let _: Option<&str> = message.content_type();
    let _: Option<&str> = message.content_encoding();
    let _: Option<&[u8]> = message.user_id();
    let _: Option<&str> = message.group_id();
    let _: Option<u32> = message.group_sequence();
    let _: Option<&str> = message.reply_to_group_id();
    let _: Option<i64> = message.creation_time();
    let _: Option<i64> = message.absolute_expiry_time();
    Ok(())
}

#[cfg(feature = "serde")]
fn json() -> Result<()> {
    let message: Message = Message::from_json("text")?;
    let _: &str = message.json::<&str>()?;
    Ok(())
}

fn values(value: &Value) {
    let _: Option<&str> = value.as_str();

    let _: Value = Value::Null;
    let _: fn(bool) -> Value = Value::Bool;
    let _: fn(u8) -> Value = Value::U8;
    let _: fn(u16) -> Value = Value::U16;
    let _: fn(u32) -> Value = Value::U32;
    let _: fn(u64) -> Value = Value::U64;
    let _: fn(i8) -> Value = Value::I8;
    let _: fn(i16) -> Value = Value::I16;
    let _: fn(i32) -> Value = Value::I32;
    let _: fn(i64) -> Value = Value::I64;
    let _: fn(f32) -> Value = Value::F32;
    let _: fn(f64) -> Value = Value::F64;
    let _: fn([u8; 4]) -> Value = Value::Decimal32;
    let _: fn([u8; 8]) -> Value = Value::Decimal64;
    let _: fn([u8; 16]) -> Value = Value::Decimal128;
    let _: fn(char) -> Value = Value::Char;
    let _: fn(i64) -> Value = Value::Timestamp;
    let _: fn([u8; 16]) -> Value = Value::Uuid;
    let _: fn(Vec<u8>) -> Value = Value::Binary;
    let _: fn(String) -> Value = Value::String;
    let _: fn(String) -> Value = Value::Symbol;
    let _: fn(Vec<Value>) -> Value = Value::List;
    let _: Value = Value::Map(vec![(Value::Null, Value::Null)]);
    let _: Value = Value::Described(Box::new((Value::Null, Value::Null)));

    let _: fn(u64) -> MessageId = MessageId::U64;
    let _: fn([u8; 16]) -> MessageId = MessageId::Uuid;
    let _: fn(Vec<u8>) -> MessageId = MessageId::Binary;
    let _: fn(String) -> MessageId = MessageId::String;
}

async fn xa(session: XaSession, time: Duration) -> Result<()> {
    let xid: Xid = Xid::new(7_i32, "global", b"branch")?;
    let _: i32 = xid.format_id();
    let _: &[u8] = xid.global_id();
    let _: &[u8] = xid.branch_qualifier();

    let () = session.start(&xid).await?;
    let () = session.start_with_timeout(&xid, time).await?;
    let () = session.join(&xid).await?;
    let () = session.resume(&xid).await?;
    let () = session.end(&xid).await?;
    let () = session.suspend(&xid).await?;
    let () = session.fail(&xid).await?;
    let _: Vote = session.prepare(&xid).await?;
    let () = session.commit(&xid).await?;
    let () = session.commit_one_phase(&xid).await?;
    let () = session.rollback(&xid).await?;
    let () = session.forget(&xid).await?;
    let _: Vec<Xid> = session.recover().await?;

    let _: [Vote; 2] = [Vote::Prepared, Vote::ReadOnly];
    Ok(())
}

fn errors() {
    let error: Error = Error::new(ErrorKind::Io, "text");
    let _: ErrorKind = error.kind();
    let _: bool = error.is_retry_safe();
    let _: Option<&str> = error.condition();
    let _: Option<&str> = error.broker_description();
    let _: Option<i32> = error.xa_code();
    let _: Error = error.context(ErrorKind::Io, "context");

    let _: [ErrorKind; 20] = [
        ErrorKind::InvalidArgument,
        ErrorKind::Unreachable,
        ErrorKind::Tls,
        ErrorKind::Unauthorized,
        ErrorKind::ConnectionLost,
        ErrorKind::Timeout,
        ErrorKind::Protocol,
        ErrorKind::NotFound,
        ErrorKind::ResourceLimit,
        ErrorKind::TooLarge,
        ErrorKind::Unsupported,
        ErrorKind::Rejected,
        ErrorKind::TransactionRolledBack,
        ErrorKind::InDoubt,
        ErrorKind::Stale,
        ErrorKind::Xa,
        ErrorKind::Decode,
        ErrorKind::IllegalState,
        ErrorKind::Closed,
        ErrorKind::Io,
    ];
}

#[cfg(feature = "blocking")]
mod blocking {
    use packhorse_client::blocking::{
        Browser, Confirm, Connection, Consumer, Producer, Requester, Session, XaSession, connect,
        connect_with,
    };
    use packhorse_client::{
        AckMode, ConnectOptions, ConsumerOptions, Delivery, HandlerResult, Message,
        ProducerOptions, Result, Vote, Xid,
    };
    use std::fmt::Debug;
    use std::io;
    use std::time::Duration;

    fn traits() {
        implement!([Clone + Debug + Send + Sync + 'static]:
            Connection, Session, XaSession, Producer, Consumer, Browser, Requester);
        implement!([Debug + Send + 'static]: Confirm);
    }

    fn connections(url: &str, options: &ConnectOptions, time: Duration) -> Result<()> {
        let _: Connection = connect(url)?;
        let connection: Connection = connect_with(options)?;
        let _: &packhorse_client::Connection = connection.as_async();
        let _: u8 = connection.block_on(async { 0_u8 });

        let _: Session = connection.session()?;
        let _: Session = connection.session_with(AckMode::Client)?;
        let _: XaSession = connection.xa_session()?;

        let _: Requester = connection.requester("prices")?;
        let requester: Requester = connection.requester_with("prices", "replies")?;
        let _: &packhorse_client::Requester = requester.as_async();
        let _: Message = requester.request("saddle", time)?;

        let () = connection.stop()?;
        let () = connection.start();
        connection.close()
    }

    fn sessions(session: &Session) -> Result<()> {
        let _: &packhorse_client::Session = session.as_async();
        let _: Producer = session.producer("orders")?;
        let _: Producer = session.producer_with("orders", ProducerOptions::new())?;
        let _: Consumer = session.consumer("orders")?;
        let _: Consumer = session.consumer_with("orders", ConsumerOptions::new())?;
        let _: Consumer = session.temporary_consumer()?;

        let _: Browser = session.browser("orders")?;
        let browser: Browser = session.browser_with("orders", ConsumerOptions::new())?;
        let _: &packhorse_client::Browser = browser.as_async();
        let _: Option<Delivery> = browser.next()?;
        let () = browser.close()?;

        let () = session.unsubscribe("audit")?;
        let () = session.commit()?;
        let () = session.rollback()?;
        let () = session.recover()?;
        session.close()
    }

    fn producers(producer: &Producer) -> Result<()> {
        let _: &packhorse_client::Producer = producer.as_async();
        let () = producer.send("text")?;
        let () = producer.send_all(["first", "second"])?;
        let () = producer.send_stream(Message::default(), io::empty(), Some(0_u64))?;

        let confirm: Confirm = producer.send_pipelined("text")?;
        let () = confirm.wait()?;
        producer.close()
    }

    fn consumers(consumer: &Consumer, time: Duration) -> Result<()> {
        let _: &packhorse_client::Consumer = consumer.as_async();
        let mut delivery: Delivery = consumer.receive()?;
        let _: io::Result<u64> = consumer.copy_body(&mut delivery, io::sink());
        let _: Option<Delivery> = consumer.receive_timeout(time)?;
        let _: Option<Delivery> = consumer.receive_available()?;
        let () = consumer.listen(|delivery: Delivery| -> HandlerResult { Ok(delivery.ack()?) })?;

        let () = consumer.drain()?;
        let _: String = consumer.address()?;
        consumer.close()
    }

    fn xa(session: &XaSession, xid: &Xid, time: Duration) -> Result<()> {
        let _: &packhorse_client::XaSession = session.as_async();
        let _: Session = session.session();

        let () = session.start(xid)?;
        let () = session.start_with_timeout(xid, time)?;
        let () = session.join(xid)?;
        let () = session.resume(xid)?;
        let () = session.end(xid)?;
        let () = session.suspend(xid)?;
        let () = session.fail(xid)?;
        let _: Vote = session.prepare(xid)?;
        let () = session.commit(xid)?;
        let () = session.commit_one_phase(xid)?;
        let () = session.rollback(xid)?;
        let () = session.forget(xid)?;
        let _: Vec<Xid> = session.recover()?;
        Ok(())
    }
}
