//! One large text over STOMP. It is sent without `content-length`, so the broker learns its length only at its end.

use super::{Result, Socket, compare};
use crate::scale::slow::STOMP_LOGIN;
use std::io::{BufRead, Write};

/// Returns the body of the next frame, which must have this command.
fn expect_frame(socket: &mut Socket, command: &str) -> Result<Vec<u8>> {
    let mut frame = Vec::new();
    socket.read_until(0, &mut frame)?;
    frame.pop();

    let head_length = frame
        .windows(2)
        .position(|pair| pair == b"\n\n")
        .ok_or("the broker closed the connection")?;
    let head = String::from_utf8_lossy(&frame[..head_length]);
    if !head.trim_start().starts_with(command) {
        return Err(format!("expected {command}, got {head}").into());
    }
    Ok(frame.split_off(head_length + 2))
}

pub(super) fn send(socket: &mut Socket, queue: &str, letters: &[u8]) -> Result<()> {
    write!(
        socket.get_mut(),
        "{STOMP_LOGIN}SEND\ndestination:{queue}\npersistent:true\nreceipt:1\n\n"
    )?;
    socket.get_mut().write_all(letters)?;
    socket.get_mut().write_all(b"\0")?;

    expect_frame(socket, "CONNECTED")?;
    expect_frame(socket, "RECEIPT").map(drop)
}

pub(super) fn receive(socket: &mut Socket, queue: &str, letters: &[u8]) -> Result<()> {
    write!(
        socket.get_mut(),
        "{STOMP_LOGIN}SUBSCRIBE\nid:1\ndestination:{queue}\n\n\0"
    )?;

    expect_frame(socket, "CONNECTED")?;
    compare(&expect_frame(socket, "MESSAGE")?, letters)
}
