//! `packhorse receive`: prints messages, and acknowledges each one only after it has been written.

mod sink;

use crate::client::amqp;
use crate::client::endpoint::queue_address;
use crate::client::operation::is_interrupted;
use crate::client::options::Amqp;
use crate::output::format::count;
use crate::output::message::Format;
use crate::{End, output};
use clap::Args;
use packhorse_client::{
    AckMode, Address, Confirm, Connection, Consumer, Delivery, ErrorKind, Outcome, Subscription,
};
use packhorse_runtime::parse_millis;
use sink::Sink;
use std::collections::VecDeque;
use std::io;
use std::pin::pin;
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};

/// Receives messages.
#[derive(Args)]
pub(crate) struct Receive {
    /// Name or address of the queue, such as orders or /queues/orders
    #[arg(value_parser = queue_address)]
    pub(crate) address: String,
    /// Receive from the topic through this durable subscription, which is created if necessary
    #[arg(long, value_name = "NAME")]
    pub(crate) subscription: Option<String>,
    /// Client id that the subscription belongs to
    #[arg(long, value_name = "ID", requires = "subscription")]
    pub(crate) client_id: Option<String>,
    /// Stop after N messages, and fail if fewer arrive
    #[arg(long, value_name = "N")]
    pub(crate) count: Option<u64>,
    /// Stop after this long without a message, in milliseconds or with a unit (30s) [default: 10s with --count]
    #[arg(long, value_name = "DURATION", value_parser = parse_millis)]
    pub(crate) timeout: Option<u64>,
    /// Keep waiting for new messages until Ctrl-C, or until --count or --timeout is reached
    #[arg(short, long)]
    pub(crate) follow: bool,
    /// Leave the messages in the queue
    #[arg(long)]
    pub(crate) no_ack: bool,
    /// Print each message with its properties, as one JSON object per line
    #[arg(long)]
    pub(crate) json: bool,
    /// Write each body byte for byte, without a trailing newline
    #[arg(long, conflicts_with = "json")]
    pub(crate) raw: bool,
    /// Receive only messages that match a JMS selector, such as "color = 'red' AND size > 2"
    #[arg(long)]
    pub(crate) selector: Option<String>,
    #[command(flatten)]
    pub(crate) amqp: Amqp,
}

/// Link credit, unless the reader of a pipe sets the pace.
const WINDOW: u64 = 500;
/// Default of `--timeout` with `--count`.
const COUNT_TIMEOUT_MS: u64 = 10_000;
/// Time for the broker to report that no message is ready.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(60);
/// Time for the broker to confirm an acknowledgement.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(30);
/// Longest wait for the broker before checking the reader, and the reverse.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Pause before `--follow` connects again.
const RECONNECT_INTERVAL: Duration = Duration::from_millis(500);

#[expect(
    clippy::disallowed_methods,
    reason = "nothing announces that a broker is back"
)]
pub(crate) fn run(args: &Receive) -> Result<(), End> {
    let client_id = if args.subscription.is_some() {
        args.client_id.clone()
    } else {
        Some(amqp::container_id("receive"))
    };
    let is_endless = args.follow && args.count.is_none() && args.timeout.is_none();
    let mut is_reconnecting = false;

    loop {
        let mut has_connected = false;
        let result = amqp::run(&args.amqp, client_id.clone(), async |connection| {
            has_connected = true;
            receive(connection, args).await
        });

        match result {
            Err(End::Unreachable(why)) if is_endless && has_connected => {
                errln!("packhorse: {}; reconnecting", output::escape(&why));
                is_reconnecting = true;
            }
            Err(End::Unreachable(_)) if is_reconnecting => {}
            result => return result,
        }

        std::thread::sleep(RECONNECT_INTERVAL);
        if is_interrupted() || Sink::new().is_closed() {
            return Ok(());
        }
    }
}

async fn receive(connection: &Connection, args: &Receive) -> Result<(), End> {
    let limit = timeout_ms(args).map_or(DRAIN_TIMEOUT, Duration::from_millis);
    let Ok(attached) = timeout(limit, Receiver::attach(connection, args)).await else {
        amqp::close(connection).await?;
        return too_few(args, 0).or_else(Stop::report);
    };

    let mut receiver = attached?;
    let result = receiver.print_all().await;
    // An orderly close returns the remaining messages without counting a delivery attempt.
    if !matches!(result, Err(Stop::Broker(_) | Stop::Dismissed(_))) {
        receiver.close().await?;
    }

    match result {
        Err(Stop::Dismissed(why)) if args.follow => Err(End::Unreachable(why)),
        result => result.or_else(Stop::report),
    }
}

/// Why receiving ended early.
enum Stop {
    Output(io::Error),
    TooFew(String),
    /// A signal has ended `--follow`.
    Interrupted,
    /// The broker has closed the connection, as it does when it stops.
    Dismissed(String),
    Broker(End),
}

impl Stop {
    fn report(self) -> Result<(), End> {
        match self {
            Stop::Output(error) => {
                output::record(Err(error));
                Ok(())
            }
            Stop::TooFew(why) | Stop::Dismissed(why) => Err(End::Refused(why)),
            Stop::Broker(end) => Err(end),
            Stop::Interrupted => Ok(()),
        }
    }
}

impl From<End> for Stop {
    fn from(end: End) -> Stop {
        Stop::Broker(end)
    }
}

impl From<packhorse_client::Error> for Stop {
    fn from(error: packhorse_client::Error) -> Stop {
        if error.condition() == Some("amqp:connection:forced") {
            Stop::Dismissed(error.to_string())
        } else {
            Stop::Broker(error.into())
        }
    }
}

struct Receiver<'a> {
    args: &'a Receive,
    format: Format,
    sink: Sink,
    /// Whether a message counts as printed only when the reader has taken it out of the pipe.
    paced: bool,
    connection: &'a Connection,
    consumer: Consumer,
    /// Deliveries printed with `--no-ack`. Returning them before the end would deliver them again.
    held: Vec<Delivery>,
    /// Acknowledgements that the broker has not yet confirmed as durable.
    unconfirmed: VecDeque<Confirm>,
    last_keep_alive: Instant,
}

impl<'a> Receiver<'a> {
    async fn attach(connection: &'a Connection, args: &'a Receive) -> Result<Receiver<'a>, End> {
        let session = connection.session_with(AckMode::Individual).await?;
        let options = amqp::consumer_options()
            .link_name("receive")
            .selector(args.selector.as_deref().unwrap_or_default());
        // Asking to share never takes a subscription away from its application.
        let options = match &args.subscription {
            Some(name) => options.subscription(Subscription::shared_durable(name).keep_existing()),
            None => options,
        };
        let consumer = session
            .consumer_with(Address::verbatim(&args.address), options)
            .await?;
        if consumer.status().has_created {
            errln!(
                "packhorse: {} did not exist and has been created",
                output::escape(&args.address)
            );
        }

        let sink = Sink::new();
        Ok(Receiver {
            args,
            format: Format::choose(args.json, args.raw),
            paced: sink.is_pipe() && args.count.is_none() && !args.no_ack,
            sink,
            connection,
            consumer,
            held: Vec::new(),
            unconfirmed: VecDeque::new(),
            last_keep_alive: Instant::now(),
        })
    }

    async fn print_all(&mut self) -> Result<(), Stop> {
        let wanted = self.args.count.unwrap_or(u64::MAX);
        let window = if self.paced { 1 } else { WINDOW };
        for printed in 0..wanted {
            match self.next(window.min(wanted - printed) as u32).await? {
                Some(delivery) => self.deliver(delivery).await?,
                None => return too_few(self.args, printed),
            }
        }
        Ok(())
    }

    /// Returns the next message, or `None` after the timeout. Without a timeout, `None` means that
    /// the queue is empty.
    async fn next(&self, credit: u32) -> Result<Option<Delivery>, Stop> {
        self.check_wanted()?;
        if let Some(delivery) = self.consumer.try_receive()? {
            return Ok(Some(delivery));
        }

        // Renew the credit when half of it is used, but not in the middle of a message.
        let status = self.consumer.status();
        if !status.is_receiving && status.credit < credit.div_ceil(2) {
            self.consumer.set_credit(credit)?;
        }

        match timeout_ms(self.args) {
            Some(ms) => Ok(self
                .wait(Duration::from_millis(ms), self.consumer.receive())
                .await?
                .transpose()?),
            None if self.args.follow => Ok(self
                .wait(Duration::MAX, self.consumer.receive())
                .await?
                .transpose()?),
            None => {
                self.wait(DRAIN_TIMEOUT, self.consumer.drain())
                    .await?
                    .transpose()?;
                Ok(self.consumer.try_receive()?)
            }
        }
    }

    /// Awaits `future` while watching the reader. Returns `None` if no message has been arriving
    /// for `limit`.
    async fn wait<T>(
        &self,
        limit: Duration,
        future: impl Future<Output = T>,
    ) -> Result<Option<T>, Stop> {
        let mut future = pin!(future);
        let mut last_progress = Instant::now();
        while let Some(left) = limit.checked_sub(last_progress.elapsed()) {
            if let Ok(output) = timeout(left.min(POLL_INTERVAL), &mut future).await {
                return Ok(Some(output));
            }
            self.check_wanted()?;
            if self.consumer.status().is_receiving {
                last_progress = Instant::now();
            }
        }
        Ok(None)
    }

    /// Fails if the reader has gone, or if the user has interrupted the command.
    fn check_wanted(&self) -> Result<(), Stop> {
        if self.sink.is_closed() {
            Err(Stop::Output(io::ErrorKind::BrokenPipe.into()))
        } else if self.args.follow && is_interrupted() {
            Err(Stop::Interrupted)
        } else {
            Ok(())
        }
    }

    /// Prints a message, then acknowledges it or holds it until the end.
    async fn deliver(&mut self, mut delivery: Delivery) -> Result<(), Stop> {
        let output = self.format.render(delivery.encoded());
        delivery.discard_content();
        let result = self.print(&output).await;
        if result.is_err() || self.args.no_ack {
            self.held.push(delivery);
            return result;
        }

        match delivery.settle_confirmed(Outcome::Accept) {
            // Some other brokers never confirm an acknowledgement.
            Err(error) if error.kind() == ErrorKind::Unsupported => delivery.ack()?,
            confirm => self.unconfirmed.push_back(confirm?),
        }

        while let Some(confirm) = self.unconfirmed.pop_front_if(|confirm| confirm.is_done()) {
            confirm.await?;
        }
        Ok(())
    }

    async fn print(&mut self, mut bytes: &[u8]) -> Result<(), Stop> {
        while !bytes.is_empty() {
            self.keep_alive().await?;
            let written = self
                .sink
                .write(bytes, POLL_INTERVAL)
                .map_err(Stop::Output)?;
            bytes = &bytes[written..];
        }

        if self.paced {
            self.wait_for_reader().await?;
        }
        Ok(())
    }

    /// Waits until the reader has emptied the pipe.
    async fn wait_for_reader(&mut self) -> Result<(), Stop> {
        let started = Instant::now();
        loop {
            // Pauses grow with the wait, so that a fast reader is not delayed and a slow one costs
            // no CPU time.
            let pause = (started.elapsed() / 4).min(POLL_INTERVAL);
            if self.sink.is_consumed(pause).map_err(Stop::Output)? {
                return Ok(());
            }
            self.keep_alive().await?;
        }
    }

    /// Exchanges heartbeats and acknowledgements while the reader is slow. Fails if the link has
    /// ended.
    async fn keep_alive(&mut self) -> Result<(), End> {
        if self.last_keep_alive.elapsed() >= POLL_INTERVAL {
            sleep(Duration::from_millis(1)).await;
            self.consumer.address().await?;
            self.last_keep_alive = Instant::now();
        }
        Ok(())
    }

    /// Waits until all acknowledgements are durable, returns the other messages and closes the
    /// connection.
    async fn close(mut self) -> Result<(), End> {
        self.consumer.set_credit(0)?;
        while let Some(confirm) = self.unconfirmed.pop_front() {
            timeout(CONFIRM_TIMEOUT, confirm).await.map_err(|_| {
                End::Refused(format!(
                    "the broker has not confirmed {} acknowledgements; these messages may be delivered again",
                    self.unconfirmed.len() + 1
                ))
            })??;
        }

        // They have been printed, so they return flagged, but without using an attempt.
        for delivery in &self.held {
            delivery.settle(Outcome::Modify {
                failed: false,
                undeliverable_here: false,
            })?;
        }
        amqp::close(self.connection).await
    }
}

/// Returns how long to wait for a message, if that time is limited.
fn timeout_ms(args: &Receive) -> Option<u64> {
    if args.follow {
        return args.timeout;
    }
    args.timeout.or(args.count.map(|_| COUNT_TIMEOUT_MS))
}

/// Running out of messages is an error only with `--count`.
fn too_few(args: &Receive, printed: u64) -> Result<(), Stop> {
    let Some((wanted, ms)) = args.count.zip(timeout_ms(args)) else {
        return Ok(());
    };
    Err(Stop::TooFew(format!(
        "received {printed} of {}, then timed out after {ms} ms",
        count(wanted)
    )))
}
