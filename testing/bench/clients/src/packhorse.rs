//! `packhorse-client` with its defaults, which include producer numbers and a copy of each unconfirmed message.

use crate::{Library, QUEUE, Receiver, Result, Sender, WINDOW, sequence};
use packhorse_client::{
    AckMode, Confirm, Connection, Consumer, ConsumerOptions, Producer, connect,
};

pub struct Packhorse;

struct Link<L> {
    link: L,
    connection: Connection,
}

impl Library for Packhorse {
    async fn sender(&self, address: &str) -> Result<impl Sender> {
        let connection = connect(address).await?;
        Ok(Link {
            link: connection.session().await?.producer(QUEUE).await?,
            connection,
        })
    }

    async fn receiver(&self, address: &str) -> Result<impl Receiver> {
        let connection = connect(address).await?;
        let session = connection.session_with(AckMode::Individual).await?;
        Ok(Link {
            link: session
                .consumer_with(QUEUE, ConsumerOptions::new().prefetch(WINDOW))
                .await?,
            connection,
        })
    }
}

impl Sender for Link<Producer> {
    type Confirm = Confirm;

    async fn send(&mut self, body: Vec<u8>) -> Result<Confirm> {
        Ok(self.link.send_pipelined(body).await?)
    }

    async fn wait(confirm: Confirm) -> Result {
        Ok(confirm.await?)
    }

    async fn close(self) -> Result {
        Ok(self.connection.close().await?)
    }
}

impl Receiver for Link<Consumer> {
    async fn receive(&mut self) -> Result<u64> {
        let delivery = self.link.receive().await?;
        delivery.ack()?;
        sequence(delivery.body())
    }

    async fn close(self) -> Result {
        Ok(self.connection.close().await?)
    }
}
