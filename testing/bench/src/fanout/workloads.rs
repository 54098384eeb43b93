//! The loads that are compared between brokers. All use persistent messages of 1 KiB and verify what arrives.

use super::{Broker, Result, TIMEOUT};
use packhorse_client::{
    Address, Consumer, ConsumerOptions, Message, Producer, Requester, Session, Subscription,
};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::time::Instant;
use tokio::task::JoinSet;

const BODY_BYTES: usize = 1024;

pub(super) enum Workload {
    /// Sends a batch of numbered messages `repeats` times. Each consumer must get exactly its list of numbers each time.
    Deliveries {
        producer: Producer,
        batch: Vec<Message>,
        repeats: usize,
        consumers: Vec<(Consumer, Vec<i32>)>,
    },
    Requests(Vec<Requester>),
}

impl Workload {
    pub(super) async fn topic(broker: &Broker) -> Result<Workload> {
        const BATCH: i32 = 2000;
        let topic = Address::topic("prices");
        let mut consumers = Vec::new();
        for key in 0..50 {
            let session = broker
                .connect(&format!("subscriber-{key}"))
                .await?
                .session()
                .await?;
            let options = ConsumerOptions::new().subscription(Subscription::durable("prices"));
            let (options, numbers) = match key {
                ..10 => (
                    options.selector(format!("key = {key}")),
                    (key..BATCH).step_by(10).collect(),
                ),
                _ => (options, (0..BATCH).collect()),
            };
            consumers.push((
                session.consumer_with(topic.clone(), options).await?,
                numbers,
            ));
        }

        let producer = broker
            .connect("publisher")
            .await?
            .session()
            .await?
            .producer(topic)
            .await?;

        let batch = (0..BATCH)
            .map(|number| numbered(number).with_property("key", number % 10))
            .collect();
        Ok(Workload::Deliveries {
            producer,
            batch,
            repeats: 1,
            consumers,
        })
    }

    pub(super) async fn selectors(broker: &Broker) -> Result<Workload> {
        // Keys in the order of the consumers would let a round-robin broker find each match at its first try.
        let mut keys: Vec<i32> = (0..1000).collect();
        keys.sort_by_cached_key(|key| BuildHasherDefault::<DefaultHasher>::default().hash_one(key));
        let mut consumers = Vec::new();

        for first in (0..1000).step_by(100) {
            let session = broker
                .connect(&format!("consumers-{first}"))
                .await?
                .session()
                .await?;
            for key in first..first + 100 {
                let options = ConsumerOptions::new().selector(format!("key = {key}"));
                consumers.push((session.consumer_with("orders", options).await?, vec![key]));
            }
        }

        let producer = broker
            .connect("producer")
            .await?
            .session()
            .await?
            .producer("orders")
            .await?;

        let batch = keys
            .into_iter()
            .map(|key| numbered(key).with_property("key", key))
            .collect();
        Ok(Workload::Deliveries {
            producer,
            batch,
            repeats: 20,
            consumers,
        })
    }

    pub(super) async fn requests(broker: &Broker) -> Result<Workload> {
        let mut requesters = Vec::new();
        for number in 0..8 {
            let server = broker.connect(&format!("server-{number}")).await?;
            let client = broker.connect(&format!("client-{number}")).await?;
            for _ in 0..8 {
                // A responder that fails shows as a request that times out.
                tokio::spawn(echo(server.session().await?));
                requesters.push(client.requester("requests").await?);
            }
        }
        Ok(Workload::Requests(requesters))
    }

    /// Runs whole batches, so that the broker is idle afterwards. Returns the number of deliveries or replies.
    pub(super) async fn run_for(&self, seconds: f64) -> Result<u64> {
        let started = Instant::now();
        let mut count = 0;
        while started.elapsed().as_secs_f64() < seconds {
            count += tokio::time::timeout(TIMEOUT, self.run_batch())
                .await
                .map_err(|_| "messages are missing")??;
        }
        Ok(count)
    }

    async fn run_batch(&self) -> Result<u64> {
        let tasks: JoinSet<Result<u64>> = match self {
            Workload::Deliveries {
                producer,
                batch,
                repeats,
                consumers,
            } => {
                let tasks = consumers
                    .iter()
                    .map(|(consumer, numbers)| receive(consumer.clone(), numbers.repeat(*repeats)))
                    .collect();
                producer
                    .send_all(std::iter::repeat_n(batch, *repeats).flatten())
                    .await?;
                tasks
            }
            Workload::Requests(requesters) => requesters.iter().cloned().map(request).collect(),
        };
        tasks.join_all().await.into_iter().sum()
    }
}

fn numbered(number: i32) -> Message {
    Message::new(number.to_be_bytes().repeat(BODY_BYTES / 4))
}

fn verify(message: &Message, number: i32) -> Result<()> {
    let is_right =
        message.body().len() == BODY_BYTES && message.body().starts_with(&number.to_be_bytes());
    if is_right {
        Ok(())
    } else {
        Err(format!("expected message {number}, received {message:?}").into())
    }
}

async fn receive(consumer: Consumer, numbers: Vec<i32>) -> Result<u64> {
    for &number in &numbers {
        verify(&*consumer.receive().await?, number)?;
    }
    Ok(numbers.len() as u64)
}

async fn request(requester: Requester) -> Result<u64> {
    const BATCH: u8 = 50;
    for number in 0..BATCH.into() {
        verify(&requester.request(numbered(number), TIMEOUT).await?, number)?;
    }
    Ok(BATCH.into())
}

async fn echo(session: Session) -> Result<()> {
    let requests = session.consumer("requests").await?;
    let mut responder = session.responder();
    loop {
        let request = requests.receive().await?;
        responder.reply(&request, request.body().clone()).await?;
    }
}
