//! One large message over AMQP 0-9-1.

use super::{Result, Socket, compare};
use packhorse_amqp091::{Method, Table};
use packhorse_amqp091_client::{Client, Login, MAX_FRAME_BYTES, Publish};

/// Returns a client that has buffered its login and the declaration of the queue.
fn open(socket: &Socket, queue: &str) -> Result<Client> {
    let login = Login {
        frame_max: MAX_FRAME_BYTES as u32,
        ..Login::guest()
    };
    let mut client = Client::new(socket.get_ref().try_clone()?, &login);

    client.send(Method::QueueDeclare {
        queue,
        passive: false,
        durable: true,
        exclusive: false,
        auto_delete: false,
        no_wait: true,
        arguments: Table(&[]),
    });
    Ok(client)
}

pub(super) fn send(socket: &mut Socket, queue: &str, body: &[u8]) -> Result<()> {
    let mut client = open(socket, queue)?;
    client.send(Method::ConfirmSelect { no_wait: true });
    // The login must not wait while the body is encoded.
    client.flush()?;

    client.publish(&Publish {
        mandatory: true,
        ..Publish::persistent("", queue, body)
    });
    Ok(client.wait_for_confirms()?)
}

pub(super) fn receive(socket: &mut Socket, queue: &str, sent: &[u8]) -> Result<()> {
    let body = open(socket, queue)?.get(queue)?;
    compare(&body, sent)
}
