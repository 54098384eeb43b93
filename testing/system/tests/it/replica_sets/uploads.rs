//! A large message that never arrives whole leaves nothing behind.

use super::fixture::{FOUNDERS, Name, ReplicaSet, await_that};
use packhorse_amqp091_client::{CHANNEL, Client, Login, MAX_FRAME_BYTES, Publish};
use std::fs;
use std::io::Write;
use std::net::TcpStream;
use std::time::Duration;

const FILL: u8 = b'U';

/// A message to the queue `uploads` that is sent in parts. Dropping it closes the connection.
pub(super) struct Upload {
    socket: TcpStream,
    frames: Vec<u8>,
    sent: usize,
}

impl Upload {
    pub(super) fn begin(set: &ReplicaSet, via: Name, body_bytes: usize) -> Upload {
        let socket = TcpStream::connect(set.ports[via].amqp.address()).unwrap();
        let mut client = Client::log_in(socket.try_clone().unwrap(), &Login::guest()).unwrap();
        client.declare_durable("uploads").unwrap();
        socket
            .set_write_timeout(Some(Duration::from_secs(2)))
            .unwrap();

        let mut frames = Vec::new();
        let body = vec![FILL; body_bytes];
        Publish::persistent("", "uploads", &body).encode(CHANNEL, MAX_FRAME_BYTES, &mut frames);
        Upload {
            socket,
            frames,
            sent: 0,
        }
    }

    /// Sends the next `bytes`, or fewer if the broker stops taking them.
    pub(super) fn send(&mut self, bytes: usize) {
        let end = self.sent + bytes;
        while self.sent < end
            && let Ok(written) = self.socket.write(&self.frames[self.sent..end])
        {
            self.sent += written;
        }
    }

    /// Returns whether a member's copy of the journal has a part of an upload.
    pub(super) fn is_stored_by(set: &ReplicaSet, name: Name) -> bool {
        let entries = fs::read_dir(set.data(name).join("replica")).unwrap();
        entries.map(Result::unwrap).any(|entry| {
            if !entry.file_name().to_string_lossy().starts_with("file.") {
                return false;
            }
            // The member may have deleted the file.
            let content = fs::read(entry.path()).unwrap_or_default();
            content.chunks(4096).any(|page| page == [FILL; 4096])
        })
    }
}

/// Returns an upload of which all members have stored a part.
fn begin_stored(set: &ReplicaSet, via: Name) -> Upload {
    let mut upload = Upload::begin(set, via, 8 << 20);
    upload.send(4 << 20);
    await_that("the stored part", || {
        FOUNDERS.iter().all(|name| Upload::is_stored_by(set, name))
    });
    upload
}

#[track_caller]
fn await_removal(set: &ReplicaSet, cause: &str) {
    await_that(&format!("the removal of an upload after {cause}"), || {
        !FOUNDERS.iter().any(|name| Upload::is_stored_by(set, name))
    });
}

#[test]
fn the_space_of_an_interrupted_upload_is_freed() {
    let mut set = ReplicaSet::new();
    let leader = set.start_all();
    let follower = set.others(leader)[0];
    let blob = set.send_blob(leader, 2 << 20, 1);

    drop(begin_stored(&set, follower));
    await_removal(&set, "the end of its client");

    let _upload = begin_stored(&set, leader);
    set.hand_over_to(follower);
    await_removal(&set, "a hand-over");

    let _upload = begin_stored(&set, leader);
    set.kill(follower);
    set.await_leader();
    set.start(follower);
    set.await_healthy();
    await_removal(&set, "a take-over");

    set.assert_blobs(leader, &[blob]);
}
