//! What an Artemis Core client learns about a standby.

use super::Site;
use packhorse_artemis::{
    CONTROL_CHANNEL, Frame, HANDSHAKE, NewSession, PING_CHANNEL, Packet, VERSION,
};
use packhorse_crash::postgres::Process;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

/// Logs in, and returns the port of the backup that the broker announces.
fn backup_port(broker: SocketAddr) -> Option<u16> {
    let subscribe = Packet::SubscribeTopology {
        is_server: false,
        version: VERSION,
    };
    let session = NewSession {
        name: "session".into(),
        channel: 10,
        version: VERSION,
        confirmation_window: -1,
        ..NewSession::default()
    };

    // The answer to the ping marks the end of the announcements.
    let mut request = HANDSHAKE.to_vec();
    subscribe.encode(PING_CHANNEL, &mut request);
    Packet::CreateSession { session }.encode(CONTROL_CHANNEL, &mut request);
    Packet::Ping { ttl_ms: 60_000 }.encode(PING_CHANNEL, &mut request);
    let mut socket = TcpStream::connect(broker).unwrap();
    socket.write_all(&request).unwrap();

    loop {
        let mut length = [0; 4];
        socket.read_exact(&mut length).unwrap();
        let mut bytes = length.to_vec();
        bytes.resize(4 + u32::from_be_bytes(length) as usize, 0);
        socket.read_exact(&mut bytes[4..]).unwrap();

        let frame = Frame::decode(&bytes, usize::MAX).unwrap().unwrap();
        match frame.packet {
            Packet::Topology { ref member } if let Some(backup) = &member.backup => {
                let port = backup
                    .parameters
                    .iter()
                    .find(|parameter| parameter.name == "port")?;
                return port.value.parse().ok();
            }
            Packet::Ping { .. } => return None,
            _ => {}
        }
    }
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_standby_that_advertises_nothing_is_a_core_backup_on_postgres() {
    let site = Site::new();
    let [holder, standby] = ["ready", "standby"].map(|state| {
        Process::unadvertised(site.dir.path(), &site.url, "a", site.lease_ms)
            .envs(&[("PGCONNECT_TIMEOUT", "60")])
            .started_as(state)
    });

    holder.until("the standby is announced", |broker| {
        backup_port(broker.amqp()) == Some(standby.amqp().port())
    });
}
