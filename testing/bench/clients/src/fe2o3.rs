//! `fe2o3-amqp` with pipelined sends and batched acknowledgements.

use crate::{Library, QUEUE, Receiver, Result, Sender, WINDOW, sequence};
use fe2o3_amqp::connection::{Connection, ConnectionHandle};
use fe2o3_amqp::link::delivery::{DeliveryFut, DeliveryInfo};
use fe2o3_amqp::link::{self, SendError, receiver::CreditMode};
use fe2o3_amqp::sasl_profile::SaslProfile;
use fe2o3_amqp::session::{Session, SessionHandle};
use fe2o3_amqp::types::messaging::{Data, Header, Message, Outcome};
use fe2o3_amqp::types::primitives::Binary;
use tokio::net::TcpStream;

/// Deliveries per disposition. The library renews credit as deliveries are settled, so this must be below the window.
const ACK_BATCH: usize = WINDOW as usize / 4;

pub struct Fe2o3 {
    /// Whether to set `TCP_NODELAY`, which the library does not do by itself.
    pub nodelay: bool,
}

struct Channel {
    connection: ConnectionHandle<()>,
    session: SessionHandle<()>,
}

impl Channel {
    async fn open(address: &str, name: &str, nodelay: bool) -> Result<Channel> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(nodelay)?;
        let builder = Connection::builder()
            .container_id(name)
            .sasl_profile(SaslProfile::Anonymous);
        let mut connection = builder.open_with_stream(stream).await?;
        Ok(Channel {
            session: Session::begin(&mut connection).await?,
            connection,
        })
    }

    async fn close(mut self) -> Result {
        self.session.end().await?;
        Ok(self.connection.close().await?)
    }
}

struct Outgoing {
    link: link::Sender,
    channel: Channel,
}

struct Incoming {
    link: link::Receiver,
    channel: Channel,
    unsettled: Vec<DeliveryInfo>,
}

impl Library for Fe2o3 {
    async fn sender(&self, address: &str) -> Result<impl Sender> {
        let mut channel = Channel::open(address, "sender", self.nodelay).await?;
        Ok(Outgoing {
            link: link::Sender::attach(&mut channel.session, "out", QUEUE).await?,
            channel,
        })
    }

    async fn receiver(&self, address: &str) -> Result<impl Receiver> {
        let mut channel = Channel::open(address, "receiver", self.nodelay).await?;
        let builder = link::Receiver::builder()
            .name("in")
            .source(QUEUE)
            .credit_mode(CreditMode::Auto(WINDOW));
        Ok(Incoming {
            link: builder.attach(&mut channel.session).await?,
            channel,
            unsettled: Vec::new(),
        })
    }
}

impl Sender for Outgoing {
    type Confirm = DeliveryFut<std::result::Result<Outcome, SendError>>;

    async fn send(&mut self, body: Vec<u8>) -> Result<Self::Confirm> {
        let header = Header {
            durable: true,
            ..Header::default()
        };
        Ok(self
            .link
            .send_batchable(
                Message::builder()
                    .header(header)
                    .data(Binary::from(body))
                    .build(),
            )
            .await?)
    }

    async fn wait(confirm: Self::Confirm) -> Result {
        match confirm.await? {
            Outcome::Accepted(_) => Ok(()),
            other => Err(format!("a message was not accepted: {other:?}").into()),
        }
    }

    async fn close(self) -> Result {
        self.link.close().await?;
        self.channel.close().await
    }
}

impl Receiver for Incoming {
    async fn receive(&mut self) -> Result<u64> {
        let (info, message) = self.link.recv::<Data>().await?.into_parts();
        self.unsettled.push(info);
        if self.unsettled.len() >= ACK_BATCH {
            self.link.accept_all(self.unsettled.drain(..)).await?;
        }
        sequence(&message.body.0)
    }

    async fn close(self) -> Result {
        if !self.unsettled.is_empty() {
            self.link.accept_all(self.unsettled).await?;
        }
        self.link.close().await?;
        self.channel.close().await
    }
}
