//! The send queue of a TCP socket on Linux.

use rustix::ioctl::{Getter, Opcode, ioctl};
use std::ffi::c_int;
use std::os::fd::AsFd;

const SIOCOUTQNSD: Opcode = 0x894B;

/// Returns how many written bytes a TCP socket has never sent. The count outlasts a reset.
#[expect(unsafe_code, reason = "rustix has no wrapper for this request")]
pub fn unsent_bytes(socket: &impl AsFd) -> Option<usize> {
    // SAFETY: `SIOCOUTQNSD` has this number on all architectures, and yields one `int`.
    let request = unsafe { Getter::<SIOCOUTQNSD, c_int>::new() };
    // SAFETY: the request writes only that `int`, and fails on other kinds of descriptor.
    let count = unsafe { ioctl(socket, request) }.ok()?;

    count.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{ErrorKind, Read, Write};
    use std::net::{TcpListener, TcpStream};

    #[test]
    fn unsent_bytes_are_known_after_a_reset() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut sender = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (receiver, _) = listener.accept().unwrap();
        assert_eq!(unsent_bytes(&sender), Some(0));

        sender.set_nonblocking(true).unwrap();
        while sender.write(&[0; 8192]).is_ok() {}
        sender.set_nonblocking(false).unwrap();

        drop(receiver);
        let error = sender.read_exact(&mut [0]).unwrap_err();

        assert_eq!(error.kind(), ErrorKind::ConnectionReset);
        assert!(unsent_bytes(&sender).unwrap() > 0);
    }
}
