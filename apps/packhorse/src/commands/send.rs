//! `packhorse send`: sends messages, and waits until the broker has confirmed or refused each one.

pub(crate) mod arguments;
mod stall;

use crate::End;
use crate::client::amqp;
use crate::commands::parsers::pairs;
use crate::input::{self, Limit};
use crate::output::escape;
use crate::output::format::count_is;
use arguments::Send;
use packhorse_client::{
    Address, Confirm, Connection, Error, ErrorKind, Message, Producer, ProducerOptions,
};
use packhorse_client_core::{Body, Draft};
use stall::{Status, Watcher};
use std::collections::VecDeque;
use std::path::Path;
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};

/// How the broker's description starts when it rejects a message for lack of disk space.
const DISK_FULL: &str = "the data disk is full";
/// Pause before such a message is sent again.
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// Bytes that may wait for the socket. They are still sent during that pause.
const QUEUED_BYTES: usize = 8 << 20;
/// Longest time between two updates of the stall watcher.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Default)]
struct Progress {
    pending: VecDeque<Confirm>,
    accepted: u64,
    refused: u64,
    last_refusal: Option<Error>,
    /// Why the broker rejected a message that will be sent again. All messages are equal, so order
    /// does not matter.
    deferred: Option<String>,
    /// No new message starts before this time.
    retry_at: Option<Instant>,
}

pub(crate) fn run(args: &Send) -> Result<(), End> {
    let message = message(args)?;
    let mut progress = Progress::default();
    amqp::run(
        &args.amqp,
        Some(amqp::container_id("send")),
        async |connection| {
            let result = progress.send_all(connection, args, &message).await;
            match result.map_err(|error| connection.status().last_error.unwrap_or(error)) {
                Ok(()) => amqp::close(connection).await,
                Err(error) if error.kind() == ErrorKind::Timeout => Err(End::Refused(format!(
                    "{} not confirmed, and the broker has been silent for {} s",
                    count_is(args.count - progress.answered()),
                    amqp::IDLE_TIMEOUT.as_secs()
                ))),
                Err(error) => Err(error.into()),
            }
        },
    )?;

    let Progress {
        accepted,
        refused,
        last_refusal,
        ..
    } = progress;
    if args.json {
        outln!(
            "{}",
            serde_json::json!({ "address": args.address, "accepted": accepted, "refused": refused })
        );
    } else {
        outln!("{accepted} sent to {}, confirmed", escape(&args.address));
    }

    match last_refusal {
        Some(why) => Err(End::Refused(format!(
            "{refused} refused, the last one: {why}"
        ))),
        None => Ok(()),
    }
}

impl Progress {
    fn answered(&self) -> u64 {
        self.accepted + self.refused
    }

    async fn send_all(
        &mut self,
        connection: &Connection,
        args: &Send,
        message: &Message,
    ) -> Result<(), Error> {
        let mut watcher = Watcher::start(args);
        // All copies share one body, and the broker's credit limits their number.
        let options = ProducerOptions::new()
            .link_name("send")
            .send_timeout(Duration::MAX)
            .buffer_bytes(usize::MAX);
        let producer = connection
            .session()
            .await?
            .producer_with(Address::verbatim(&args.address), options)
            .await?;

        while self.answered() < args.count {
            let unsent = args.count - self.answered() - self.pending.len() as u64;
            if self.retry_at.is_some_and(|at| at <= Instant::now()) {
                self.retry_at = None;
            }
            for _ in 0..unsent.min(self.capacity(&producer, message) as u64) {
                self.pending
                    .push_back(producer.send_pipelined(message).await?);
            }

            self.await_confirms(&producer).await?;
            watcher.update(self.status(&producer));
        }
        Ok(())
    }

    /// Returns how many more messages to queue. One waits beyond the credit, so that it leaves as
    /// soon as there is some.
    fn capacity(&self, producer: &Producer, message: &Message) -> usize {
        if self.retry_at.is_some() {
            return 0;
        }

        let status = producer.status();
        let fitting = QUEUED_BYTES / message.body().len().max(1024);
        let limit = 1 + fitting.min(status.credit as usize);
        limit.saturating_sub(status.queued)
    }

    async fn await_confirms(&mut self, producer: &Producer) -> Result<(), Error> {
        let Some(oldest) = self.pending.front_mut() else {
            sleep(POLL_INTERVAL).await;
            return Ok(());
        };

        if let Ok(result) = timeout(POLL_INTERVAL, oldest).await {
            self.pending.pop_front();
            self.count(result, producer)?;
        }
        while let Some(confirm) = self.pending.pop_front_if(|confirm| confirm.is_done()) {
            self.count(confirm.await, producer)?;
        }
        Ok(())
    }

    /// Counts the outcome of one message. Fails if no other could succeed either.
    fn count(&mut self, result: Result<(), Error>, producer: &Producer) -> Result<(), Error> {
        let Err(error) = result else {
            self.accepted += 1;
            if self.retry_at.is_none() {
                self.deferred = None;
            }
            return Ok(());
        };

        let is_too_large = error.kind() == ErrorKind::TooLarge && error.condition().is_none();
        if !producer.status().is_attached || is_too_large {
            return Err(error);
        }

        if let Some(description) = error.broker_description()
            && description.starts_with(DISK_FULL)
        {
            self.deferred = Some(description.into());
            self.retry_at = Some(Instant::now() + RETRY_DELAY);
        } else {
            self.refused += 1;
            self.last_refusal = Some(error);
        }
        Ok(())
    }

    fn status(&self, producer: &Producer) -> Status {
        let status = producer.status();
        Status {
            accepted: self.accepted,
            bytes_written: status.bytes_written,
            lacks_credit: status.credit == 0 && status.in_flight == 0,
            deferred: self.deferred.clone(),
        }
    }
}

/// Returns the content of a file, of standard input or of the argument itself.
pub(crate) fn read_body(text: Option<&str>, file: Option<&Path>) -> Result<Vec<u8>, End> {
    let read = |path: &Path| {
        let limit = if input::file_length(path).is_some() {
            Limit::BODY_FILE
        } else {
            Limit::BODY
        };
        input::read(path, limit)
    };
    match (text, file) {
        (_, Some(file)) => read(file),
        (Some("-"), _) => read(Path::new("-")),
        (Some(text), _) => Ok(text.into()),
        (None, None) => Err(End::Usage(
            "a message body is required: a TEXT, - for standard input, --file PATH or --size BYTES"
                .into(),
        )),
    }
}

/// Begins a message whose body is text if it can be, unless it is `raw`.
pub(crate) fn draft(body: &[u8], raw: bool) -> Draft<'_> {
    match str::from_utf8(body) {
        Ok(text) if !raw => Draft::new(Body::Text(text)),
        _ => Draft::new(Body::Data(body)),
    }
}

fn message(args: &Send) -> Result<Message, End> {
    let properties = pairs("property", "KEY=VALUE", &args.property)?;
    let body = match args.size {
        Some(size) => vec![b'x'; size],
        None => read_body(args.text.as_deref(), args.file.as_deref())?,
    };

    let mut draft = draft(&body, args.raw || args.size.is_some());
    draft.properties.reply_to = args.reply_to.as_deref();
    draft.properties.content_type = args.content_type.as_deref();
    draft.durable = Some(args.durable);
    draft.priority = args.priority;
    draft.ttl_ms = args.ttl;
    draft.properties.group_id = args.group.as_deref();
    draft.properties.correlation_id = args
        .correlation_id
        .as_deref()
        .map(packhorse_client_core::MessageId::String);
    draft.properties.message_id = args
        .message_id
        .as_deref()
        .map(packhorse_client_core::MessageId::String);
    draft.application = &properties;
    let message = amqp::encode(&draft)?;

    // Unlike a delivery time, a delay does not depend on this machine's clock.
    Ok(match args.delay {
        Some(delay_ms) => message.with_annotation(
            "x-opt-delivery-delay",
            i64::try_from(delay_ms).unwrap_or(i64::MAX),
        ),
        None => message,
    })
}
