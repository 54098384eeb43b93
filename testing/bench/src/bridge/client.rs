//! Connects the AMQP 0-9-1 client to a node of Packhorse or RabbitMQ.

use packhorse_amqp091_client::{CHANNEL, Client, Login, MAX_FRAME_BYTES};
use std::io;
use std::net::TcpStream;
use std::time::Duration;

const REPLY_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) fn connect(address: &str) -> io::Result<Client> {
    let socket = TcpStream::connect(address)?;
    socket.set_nodelay(true)?;
    socket.set_read_timeout(Some(REPLY_TIMEOUT))?;

    let login = Login {
        channel_max: CHANNEL,
        frame_max: MAX_FRAME_BYTES as u32,
        ..Login::guest()
    };
    Ok(Client::log_in(socket, &login)?)
}
