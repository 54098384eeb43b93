//! Loopback ports for a server whose address must be known in advance or survive a restart.

use socket2::{Domain, Socket, Type};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::ops::Range;

/// Lies below the ports that the system assigns by itself.
const FIXED_PORTS: Range<u16> = 12_000..30_000;

/// A loopback port that is bound but not listening. A server can bind it too, and the system gives
/// it to nobody else.
pub struct ReservedPort(Socket);

impl ReservedPort {
    /// Reserves a free port until the result is dropped.
    pub fn any() -> ReservedPort {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        socket.set_reuse_address(true).unwrap();
        socket
            .bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into())
            .unwrap();
        ReservedPort(socket)
    }

    /// Returns the address to listen on.
    pub fn address(&self) -> SocketAddr {
        self.0.local_addr().unwrap().as_socket().unwrap()
    }
}

/// Returns the first of `count` consecutive free ports below the ephemeral range. There no outgoing
/// connection takes them during a restart, and a client that dials a stopped server cannot be
/// connected to itself.
///
/// The ports are not reserved. The search starts at a place that depends on the process id and on
/// `seed`, so concurrent callers in one process must pass different seeds.
pub fn free_ports(count: u16, seed: u64) -> Result<u16, String> {
    let is_free = |port| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok();
    let candidates = u64::from(FIXED_PORTS.end - FIXED_PORTS.start - count);
    let start = seed % candidates * 7_919 + u64::from(std::process::id()) * 31;

    for step in 0..candidates {
        let first = FIXED_PORTS.start + ((start + step) % candidates) as u16;
        if (first..first + count).all(is_free) {
            return Ok(first);
        }
    }
    Err(format!(
        "found no {count} consecutive free ports in {FIXED_PORTS:?}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_with_a_port_in_use_is_skipped() {
        let taken = free_ports(3, u64::MAX).unwrap() + 2;
        let _listener = TcpListener::bind((Ipv4Addr::LOCALHOST, taken)).unwrap();

        let first = free_ports(3, u64::MAX).unwrap();
        assert!(FIXED_PORTS.contains(&first));
        assert!(!(first..first + 3).contains(&taken));
    }
}
