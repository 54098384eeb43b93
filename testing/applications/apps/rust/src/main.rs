//! The ledger's application on the Rust client: a producer, or listeners with a session each.

mod instance;

use instance::Instance;
use packhorse_client::{
    AckMode, ConnectOptions, Connection, Consumer, ConsumerOptions, Delivery, Producer, Session,
    Subscription,
};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::sleep;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

const RETRY: Duration = Duration::from_millis(300);
const POLL: Duration = Duration::from_millis(50);

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let path = std::env::args()
        .nth(1)
        .ok_or("usage: packhorse-ledger-app SETTINGS")?;
    let instance = Arc::new(Instance::load(&path)?);
    let mut unsent = instance.number("first")..instance.number("end");

    while instance.is_running() {
        let result = match instance.text("role") {
            "producer" => produce(&instance, &mut unsent).await,
            _ => consume(&instance).await,
        };
        match result {
            Ok(()) => break,
            Err(error) => instance.record("error", error),
        }
        sleep(RETRY).await;
    }

    // The driver takes any exit for a crash, and ends the process itself.
    instance.record("stopped", instance.text("name"));
    std::io::stdin().read_line(&mut String::new())?;
    Ok(())
}

async fn produce(instance: &Instance, unsent: &mut Range<usize>) -> Result<()> {
    let connection = packhorse_client::connect(instance.text("url")).await?;
    let session = connection.session().await?;
    let mut producers = Vec::new();
    for name in instance.list("destinations") {
        producers.push(session.producer(instance.address(name).as_str()).await?);
    }

    while instance.is_running()
        && let Some(number) = unsent.next()
    {
        instance.sleep("pause_ms").await;
        instance.record("sending", number);
        let producer = &producers[number % producers.len()];
        producer.send(instance.body(number)).await?;
        instance.record("confirmed", number);
    }
    Ok(connection.close().await?)
}

async fn consume(instance: &Arc<Instance>) -> Result<()> {
    let mut options = ConnectOptions::new(instance.text("url"))?;
    if instance.flag("topic") {
        options = options.client_id(instance.text("client_id"));
    }
    let connection = options.connect().await?;

    let mut listeners = JoinSet::new();
    for source in instance.list("sources") {
        let worker = Worker::open(instance.clone(), &connection, source).await?;
        listeners.spawn(worker.listen());
    }
    instance.record("ready", instance.text("name"));

    while instance.is_running() {
        if let Some(result) = listeners.try_join_next() {
            return Err(format!("a listener has ended: {result:?}").into());
        }
        sleep(POLL).await;
    }
    Ok(connection.close().await?)
}

struct Worker {
    instance: Arc<Instance>,
    mode: AckMode,
    session: Session,
    consumer: Consumer,
    output: Producer,
}

impl Worker {
    async fn open(
        instance: Arc<Instance>,
        connection: &Connection,
        source: &str,
    ) -> Result<Worker> {
        let mode = match instance.text("mode") {
            "auto" => AckMode::Auto,
            "client" => AckMode::Client,
            "individual" => AckMode::Individual,
            "transacted" => AckMode::Transacted,
            other => return Err(format!("unknown mode {other}").into()),
        };
        let mut options = ConsumerOptions::new();
        if instance.flag("topic") {
            options = options.subscription(Subscription::durable(source));
        }

        let session = connection.session_with(mode).await?;
        let output = session.producer(instance.text("output")).await?;
        let address = instance.address(source);
        let consumer = session.consumer_with(address.as_str(), options).await?;
        Ok(Worker {
            instance,
            mode,
            session,
            consumer,
            output,
        })
    }

    async fn listen(self) -> packhorse_client::Result<()> {
        self.instance.sleep("late_ms").await;
        self.consumer.listen(|delivery| self.handle(delivery)).await
    }

    async fn handle(&self, delivery: Delivery) -> Result<()> {
        let body = delivery.text()?.to_owned();
        let number = self
            .instance
            .process(&body, delivery.is_redelivered())
            .await?;

        match self.mode {
            AckMode::Auto => Ok(()),
            AckMode::Transacted => self.commit(number, body).await,
            _ => Ok(delivery.ack()?),
        }
    }

    async fn commit(&self, number: usize, body: String) -> Result<()> {
        if self.instance.flag("moves") {
            self.output.send(body).await?;
        }

        // Unlike the others, this client tells a rollback from a commit in doubt.
        let result = self.session.commit().await;
        match &result {
            Ok(()) => self.instance.record("committed", number),
            Err(error) if error.is_retry_safe() => self.instance.record("rolled-back", number),
            Err(error) => self.instance.record("error", error),
        }
        Ok(result?)
    }
}
