//! Finds out which member has dialed a connection. The handshake of members does not name the
//! dialer, and all of them have the same IP address, so this asks the kernel.

use std::fs;
use std::net::TcpStream;
use std::path::PathBuf;

/// The columns of `/proc/PID/net/tcp`.
const LOCAL_ADDRESS: usize = 1;
const REMOTE_ADDRESS: usize = 2;
const INODE: usize = 9;

/// Returns whether the process `pid` holds the other end of an accepted loopback connection.
pub(super) fn has_dialed(pid: u32, accepted: &TcpStream) -> bool {
    let Some(socket) = other_end(pid, accepted) else {
        return false;
    };
    let Ok(descriptors) = fs::read_dir(format!("/proc/{pid}/fd")) else {
        return false;
    };

    descriptors
        .flatten()
        .filter_map(|descriptor| fs::read_link(descriptor.path()).ok())
        .any(|target| target == socket)
}

/// Returns what a descriptor of the connection's other end links to.
fn other_end(pid: u32, accepted: &TcpStream) -> Option<PathBuf> {
    let dialing_port = format!(":{:04X}", accepted.peer_addr().ok()?.port());
    let listening_port = format!(":{:04X}", accepted.local_addr().ok()?.port());
    let table = fs::read_to_string(format!("/proc/{pid}/net/tcp")).ok()?;

    for line in table.lines() {
        let columns = Vec::from_iter(line.split_whitespace());
        if columns.len() > INODE
            && columns[LOCAL_ADDRESS].ends_with(&dialing_port)
            && columns[REMOTE_ADDRESS].ends_with(&listening_port)
        {
            return Some(format!("socket:[{}]", columns[INODE]).into());
        }
    }
    None
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;
    use std::net::TcpListener;

    #[test]
    fn the_dialing_process_is_recognized() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let _dialed = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (accepted, _) = listener.accept().unwrap();

        assert!(has_dialed(std::process::id(), &accepted));
    }
}
