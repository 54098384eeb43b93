//! The bytes of a relayed client, on their way to the leader.
//!
//! Each piece is preceded by its length, and a length of 0 says that the client has ended. So the leader
//! can tell a lost client, which uses a delivery attempt, from a lost member, which must not.

use super::{BUFFER_BYTES, Pacer};
use std::io;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};

const LENGTH_BYTES: usize = 2;

async fn write(to: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> io::Result<()> {
    to.write_all(bytes).await?;
    to.flush().await
}

/// Passes a client's bytes on, and then its end.
pub(super) async fn send(
    client: &mut (impl AsyncRead + Unpin),
    leader: &mut (impl AsyncWrite + Unpin),
    pacer: &Pacer,
) -> io::Result<()> {
    let mut buffer = vec![0; LENGTH_BYTES + BUFFER_BYTES];
    loop {
        // To the leader, an error is an end too.
        let length = client.read(&mut buffer[LENGTH_BYTES..]).await.unwrap_or(0);
        buffer[..LENGTH_BYTES].copy_from_slice(&(length as u16).to_le_bytes());
        pacer.admit(length).await;
        write(leader, &buffer[..LENGTH_BYTES + length]).await?;

        if length == 0 {
            return Ok(());
        }
    }
}

/// Passes a client's bytes to the broker until the client has ended. Fails if the member does first.
pub(super) async fn receive(
    member: &mut (impl AsyncRead + Unpin),
    broker: &mut (impl AsyncWrite + Unpin),
) -> io::Result<()> {
    let mut member = BufReader::with_capacity(LENGTH_BYTES + BUFFER_BYTES, member);
    loop {
        let length = u64::from(member.read_u16_le().await?);
        if length == 0 {
            return Ok(());
        }

        let mut piece = (&mut member).take(length);
        if tokio::io::copy_buf(&mut piece, broker).await? < length {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
}

/// Passes the broker's bytes on until their end. Once the receiver has failed they are discarded,
/// because closing a socket with unread bytes would reset it, and so hide why the relay has ended.
/// There is a `pacer` if the receiver is a member.
pub(super) async fn pass_back(
    from: &mut (impl AsyncRead + Unpin),
    to: &mut (impl AsyncWrite + Unpin),
    pacer: Option<&Pacer>,
) {
    let mut buffer = vec![0; BUFFER_BYTES];
    let mut is_open = true;
    while let Ok(length @ 1..) = from.read(&mut buffer).await {
        if !is_open {
            continue;
        }

        if let Some(pacer) = pacer {
            pacer.admit(length).await;
        }
        is_open = write(to, &buffer[..length]).await.is_ok();
    }

    // The receiver may be gone.
    let _ = to.shutdown().await;
}

/// Passes the responses of the management API on, until they end or the member fails.
pub(super) async fn pass_responses(
    broker: &mut (impl AsyncRead + Unpin),
    member: &mut (impl AsyncWrite + Unpin),
    pacer: &Pacer,
) -> io::Result<()> {
    let mut buffer = vec![0; BUFFER_BYTES];
    loop {
        let length = broker.read(&mut buffer).await?;
        if length == 0 {
            return member.shutdown().await;
        }

        pacer.admit(length).await;
        write(member, &buffer[..length]).await?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_a_complete_stream_counts_as_the_end_of_the_client() {
        let bytes = Vec::from_iter((0..100_000u32).map(|number| number as u8));
        let mut framed = Vec::new();
        send(&mut &bytes[..], &mut framed, &Pacer::unlimited())
            .await
            .unwrap();

        let mut received = Vec::new();
        receive(&mut &framed[..], &mut received).await.unwrap();
        assert!(received == bytes);

        for length in [0, 1, 500, framed.len() - 2, framed.len() - 1] {
            let result = receive(&mut &framed[..length], &mut Vec::new()).await;
            assert!(result.is_err(), "{length}");
        }
    }
}
