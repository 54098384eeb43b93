//! Two-phase commit across Packhorse and PostgreSQL.
//!
//! Each message in the queue `payments` becomes one row in the table `payments` and one message in `receipts`, whatever
//! crashes. PostgreSQL must run with `max_prepared_transactions` above 0.
//!
//! ```sh
//! packhorse send payments '20 EUR'
//! cargo run -p packhorse-client --example xa_postgres -- amqp://localhost postgres://USER@localhost/DATABASE --step
//! ```
//!
//! With `--step` the program waits for Enter after each step. Kill it at any of them, and run it again.
//!
//! The database prepares last and commits last, so its prepared transaction serves as the record of the decision to
//! commit. That saves a log of our own:
//!
//! | Prepared at the broker | Prepared in the database | Recovery |
//! |---|---|---|
//! | yes | no | roll back the broker |
//! | yes | yes | commit the broker, then the database |
//! | no | yes | commit the database; the broker has committed |

use packhorse_client::{ConsumerOptions, XaSession, Xid};
use tokio_postgres::{Client, NoTls};
use uuid::Uuid;

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error>>;

/// Marks this program's transactions, so that recovery leaves all others alone.
const PREFIX: &str = "payments-";

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result {
    let [_, broker_url, database_url, ..] = &std::env::args().collect::<Vec<_>>()[..] else {
        return Err("usage: xa_postgres AMQP_URL POSTGRES_URL [--step]".into());
    };
    let (database, io) = tokio_postgres::connect(database_url, NoTls).await?;
    tokio::spawn(io);
    // Recovery must not overlap with another instance, or with the last statement of one that was killed.
    database
        .execute("SELECT pg_advisory_lock(hashtext($1))", &[&PREFIX])
        .await?;
    database
        .batch_execute("CREATE TABLE IF NOT EXISTS payments (id bigserial PRIMARY KEY, body text)")
        .await?;

    let connection = packhorse_client::connect(broker_url).await?;
    let broker = connection.xa_session().await?;
    recover(&broker, &database).await?;
    book_payments(&broker, &database).await?;
    Ok(connection.close().await?)
}

/// Works until the queue is empty. Any error ends the program, and the next start recovers.
async fn book_payments(broker: &XaSession, database: &Client) -> Result {
    let payments = broker
        .consumer_with("payments", ConsumerOptions::new().prefetch(0))
        .await?;
    let receipts = broker.producer("receipts").await?;
    loop {
        let id = format!("{PREFIX}{}", Uuid::new_v4());
        let xid = Xid::new(1, &id, "broker")?;
        broker.start(&xid).await?;
        let Some(payment) = payments.receive_available().await? else {
            broker.end(&xid).await?;
            return Ok(broker.rollback(&xid).await?);
        };
        database.batch_execute("BEGIN").await?;
        database
            .execute(
                "INSERT INTO payments (body) VALUES ($1)",
                &[&payment.text()?],
            )
            .await?;
        receipts
            .send(format!("received {}", payment.text()?))
            .await?;
        broker.end(&xid).await?;
        step("work done").await?;

        broker.prepare(&xid).await?;
        step("broker prepared").await?;
        database
            .batch_execute(&format!("PREPARE TRANSACTION '{id}'"))
            .await?;
        step("database prepared").await?;

        broker.commit(&xid).await?;
        step("broker committed").await?;
        database
            .batch_execute(&format!("COMMIT PREPARED '{id}'"))
            .await?;
        step("database committed").await?;
    }
}

/// Finishes the transactions that an earlier run left in doubt.
///
/// A prepare that is still on its way to the broker is rolled back by the next recovery, so a service that keeps
/// running should also call this now and then between transactions.
async fn recover(broker: &XaSession, database: &Client) -> Result {
    let query = "SELECT gid, quote_literal(gid) FROM pg_prepared_xacts \
                 WHERE database = current_database() AND starts_with(gid, $1)";
    let decided = database.query(query, &[&PREFIX]).await?;
    for xid in broker
        .recover()
        .await?
        .iter()
        .filter(|xid| xid.global_id().starts_with(PREFIX.as_bytes()))
    {
        if decided
            .iter()
            .any(|row| row.get::<_, &str>(0).as_bytes() == xid.global_id())
        {
            broker.commit(xid).await?;
            step("recovery: broker committed").await?;
        } else {
            broker.rollback(xid).await?;
            step("recovery: broker rolled back").await?;
        }
    }
    for row in decided {
        database
            .batch_execute(&format!("COMMIT PREPARED {}", row.get::<_, &str>(1)))
            .await?;
        step("recovery: database committed").await?;
    }
    Ok(())
}

async fn step(name: &str) -> Result {
    println!("{name}");
    if std::env::args().any(|argument| argument == "--step") {
        tokio::task::spawn_blocking(|| std::io::stdin().read_line(&mut String::new())).await??;
    }
    Ok(())
}
