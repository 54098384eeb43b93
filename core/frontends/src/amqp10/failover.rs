//! The connection property `failover-server-list`, as Qpid JMS defines it.

use packhorse_amqp10::codec::{self, ValueWriter};
use packhorse_engine::options::FailoverServer;

/// An upper bound for the size of the `open` frame without the server list.
const OTHER_FIELDS_BYTES: usize = 512;
/// Peers may limit the size of the `open` more tightly than that of later frames.
const MAX_OPEN_BYTES: usize = 4096;
/// An upper bound for an entry without its host names, including a share of the list's own
/// overhead.
const ENTRY_BYTES: usize = 112;

/// Adds as many servers as fit. An empty list is omitted, because a client would replace its own
/// list with it.
pub(super) fn put_servers<'a>(
    map: &mut ValueWriter<'_>,
    servers: impl Iterator<Item = &'a FailoverServer>,
    max_frame_size: u32,
) {
    let mut size = OTHER_FIELDS_BYTES;
    let fits = |server: &&FailoverServer| {
        size += ENTRY_BYTES + 2 * server.address.host.len();
        size <= MAX_OPEN_BYTES.min(max_frame_size as usize)
    };
    let mut servers = servers.take_while(fits).peekable();

    if servers.peek().is_some() {
        codec::put_symbol(map.next(), "failover-server-list");
        ValueWriter::list(map.next(), |list| {
            for server in servers {
                put_server(list.next(), server);
            }
        });
    }
}

fn put_server(out: &mut Vec<u8>, FailoverServer { address, tls, .. }: &FailoverServer) {
    ValueWriter::map(out, |map| {
        let scheme = if *tls { "amqps" } else { "amqp" };
        for (key, value) in [
            ("network-host", &*address.host),
            ("hostname", &address.host),
            ("scheme", scheme),
        ] {
            codec::put_symbol(map.next(), key);
            codec::put_string(map.next(), value);
        }
        codec::put_symbol(map.next(), "port");
        codec::put_int(map.next(), address.port.into());
    });
}
