//! The coordinator's commands to a client, sent as one word per line on the client's standard input.

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use std::os::fd::BorrowedFd;
use std::time::Duration;

/// A command from the coordinator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Order {
    /// Close all links gracefully, and wait.
    Hold,
    /// Accept every message that arrives.
    Finish,
    /// Finish the work in progress, and exit.
    End,
}

impl Order {
    /// Returns the command's text.
    pub(super) fn word(self) -> &'static str {
        match self {
            Order::Hold => "hold",
            Order::Finish => "finish",
            Order::End => "end",
        }
    }

    fn read(word: &str) -> Result<Order, String> {
        let all = [Order::Hold, Order::Finish, Order::End];
        all.into_iter()
            .find(|order| order.word() == word)
            .ok_or_else(|| format!("`{word}` is no order"))
    }
}

/// A non-blocking reader of commands from standard input.
#[derive(Debug, Default)]
pub(super) struct Orders {
    held: Vec<u8>,
}

impl Orders {
    /// Returns the next command if one has arrived. Fails if the coordinator has exited or the command is unknown.
    pub(super) fn next(&mut self) -> Result<Option<Order>, String> {
        if let Some(order) = self.held_order()? {
            return Ok(Some(order));
        }
        let mut stdin = [PollFd::from_borrowed_fd(input(), PollFlags::IN)];
        if !matches!(poll(&mut stdin, Some(&Timespec::default())), Ok(1)) {
            return Ok(None);
        }

        let mut bytes = [0; 64];
        match rustix::io::read(input(), &mut bytes) {
            Ok(0) => Err("the coordinator is gone".into()),
            Ok(count) => {
                self.held.extend_from_slice(&bytes[..count]);
                self.held_order()
            }
            Err(Errno::INTR | Errno::AGAIN) => Ok(None),
            Err(e) => Err(format!("cannot read orders: {e}")),
        }
    }

    fn held_order(&mut self) -> Result<Option<Order>, String> {
        let Some(end) = self.held.iter().position(|byte| *byte == b'\n') else {
            return Ok(None);
        };
        let line: Vec<u8> = self.held.drain(..=end).collect();
        Order::read(String::from_utf8_lossy(&line).trim()).map(Some)
    }
}

/// Returns standard input as a descriptor that can be polled.
fn input() -> BorrowedFd<'static> {
    rustix::stdio::stdin()
}

/// Waits until a command arrives, or for at most `most`.
pub(super) fn wait(most: Duration) {
    let mut stdin = [PollFd::from_borrowed_fd(input(), PollFlags::IN)];
    let timeout = Timespec {
        tv_sec: most.as_secs() as i64,
        tv_nsec: most.subsec_nanos().into(),
    };
    // An interrupted wait is harmless, because the caller polls again.
    let _ = poll(&mut stdin, Some(&timeout));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_may_arrive_in_pieces() {
        let mut orders = Orders {
            held: b"hold\nfin".to_vec(),
        };
        assert_eq!(orders.held_order(), Ok(Some(Order::Hold)));
        assert_eq!(orders.held_order(), Ok(None));
        orders.held.extend_from_slice(b"ish\nnonsense\n");
        assert_eq!(orders.held_order(), Ok(Some(Order::Finish)));
        assert!(orders.held_order().is_err());
    }
}
