//! A transacted pipeline: each order becomes exactly one invoice, in order, even if the broker or this program is killed.
//!
//! ```sh
//! packhorse send orders anvil --count 250
//! cargo run -p packhorse-client --example pipeline -- amqp://localhost
//! packhorse receive invoices
//! ```

use packhorse_client::{AckMode, ErrorKind, Result};

/// Orders per transaction. Each commit waits for the broker's disk once.
const BATCH: usize = 100;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let url = std::env::args().nth(1).unwrap_or("amqp://localhost".into());
    let connection = packhorse_client::connect(url).await?;
    let session = connection.session_with(AckMode::Transacted).await?;
    let orders = session.consumer("orders").await?;
    let invoices = session.producer("invoices").await?;

    loop {
        let mut count = 0;
        while count < BATCH
            && let Some(order) = orders.receive_available().await?
        {
            // The confirm need not be awaited, because a failed send fails the commit.
            invoices
                .send_pipelined(format!("invoice for {}", order.text()?))
                .await?;
            count += 1;
        }
        if count == 0 {
            return connection.close().await;
        }
        match session.commit().await {
            Ok(()) => println!("committed {count} invoices"),
            // No invoice was sent, and the same orders come again.
            Err(error) if error.kind() == ErrorKind::TransactionRolledBack => eprintln!("{error}"),
            Err(error) => return Err(error),
        }
    }
}
