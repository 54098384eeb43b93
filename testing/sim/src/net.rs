//! Simulated byte streams between brokers and their clients or peers. Each direction is ordered and has a bounded
//! buffer. Bytes are delayed and split at random, and faults can break a stream. An end that has vanished neither reads
//! nor sends.
//!
//! This module owns the bytes in transit. It must not depend on brokers or clients.

use crate::draw::Draw;
use std::collections::VecDeque;

/// Bytes that one direction buffers before the sender has to wait.
const CAPACITY_BYTES: usize = 192 << 10;

/// The direction of traffic on a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Way {
    ToBroker = 0,
    ToClient = 1,
}

impl Way {
    pub(crate) fn other(self) -> Way {
        match self {
            Way::ToBroker => Way::ToClient,
            Way::ToClient => Way::ToBroker,
        }
    }
}

#[derive(Debug)]
enum Piece {
    Bytes(Vec<u8>),
    End,
}

#[derive(Debug, Default)]
struct Direction {
    /// Pieces in transit, in order of arrival time.
    in_transit: VecDeque<(u64, Piece)>,
    /// Bytes sent and not yet read.
    held: usize,
    /// Bytes that have arrived and wait to be read.
    inbox: Vec<u8>,
    ended: bool,
    last_at: u64,
    /// Nothing arrives before this time.
    hole_until: u64,
    slow_until: u64,
    slow_by: u64,
    /// Number of upcoming bytes that are delivered one at a time.
    single: usize,
    /// The reader has vanished, so arriving bytes are discarded.
    reader_gone: bool,
    /// The sender has vanished or has closed this direction.
    sender_gone: bool,
    /// The sender is waiting for buffer space.
    waiting: bool,
    /// Arrivals are held back until a script releases them.
    paused: bool,
}

/// Who is at the other end of a broker's stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Remote {
    Client(usize),
    /// Another broker, which knows the connection as stream `twin`. `token` identifies the connect request, and is set
    /// only at the end that dialed.
    Broker {
        twin: usize,
        token: Option<u64>,
    },
}

/// One connection, as one broker sees it.
#[derive(Debug)]
pub(crate) struct Stream {
    pub(crate) remote: Remote,
    pub(crate) host: usize,
    pub(crate) shard: u16,
    /// The broker process that owns the stream, identified by the host's start count.
    pub(crate) generation: u32,
    /// The broker has dropped the stream.
    pub(crate) forgotten: bool,
    /// The client has dropped the stream.
    pub(crate) left: bool,
    /// The broker has been notified of the connection.
    pub(crate) accepted: bool,
    /// The broker has paused reading.
    pub(crate) stopped: bool,
    /// The broker has asked to close the stream.
    pub(crate) closing: bool,
    /// The broker's machine lost power. The remote end sees the stream close only when the machine is back up.
    pub(crate) awaits_reset: bool,
    /// Indexes into `Net::directions`, by [`Way`]. A twin has the same two in the opposite order.
    ways: [usize; 2],
}

impl Stream {
    fn direction(&self, way: Way) -> usize {
        self.ways[way as usize]
    }

    pub(crate) fn client(&self) -> Option<usize> {
        match self.remote {
            Remote::Client(client) => Some(client),
            Remote::Broker { .. } => None,
        }
    }
}

/// A broker's end of a stream: host, shard and start count.
type End = (usize, u16, u32);

/// All streams of a world, by number. Numbers are never reused.
#[derive(Debug)]
pub(crate) struct Net {
    draw: Draw,
    streams: Vec<Stream>,
    directions: Vec<Direction>,
    spare: Vec<Vec<u8>>,
    /// Replaces the drawn latency of every piece.
    pub(crate) fixed_latency_us: Option<u64>,
}

impl Net {
    pub(crate) fn new(seed: u64) -> Net {
        Net {
            draw: Draw::new(seed, 1),
            streams: Vec::new(),
            directions: Vec::new(),
            spare: Vec::new(),
            fixed_latency_us: None,
        }
    }

    pub(crate) fn open(
        &mut self,
        client: usize,
        host: usize,
        shard: u16,
        generation: u32,
    ) -> usize {
        let ways = self.new_directions();
        self.add(Remote::Client(client), (host, shard, generation), ways)
    }

    /// Opens a connection between two brokers, and returns the stream of each.
    pub(crate) fn open_between(&mut self, token: u64, dialer: End, listener: End) -> [usize; 2] {
        let [there, back] = self.new_directions();
        let first = self.streams.len();
        [
            self.add(
                Remote::Broker {
                    twin: first + 1,
                    token: Some(token),
                },
                dialer,
                [back, there],
            ),
            self.add(
                Remote::Broker {
                    twin: first,
                    token: None,
                },
                listener,
                [there, back],
            ),
        ]
    }

    fn new_directions(&mut self) -> [usize; 2] {
        let first = self.directions.len();
        self.directions.resize_with(first + 2, Direction::default);
        [first, first + 1]
    }

    fn add(&mut self, remote: Remote, (host, shard, generation): End, ways: [usize; 2]) -> usize {
        let forgotten = false;
        let left = false;
        let accepted = false;
        let stopped = false;
        let closing = false;
        let awaits_reset = false;
        let stream = Stream {
            remote,
            host,
            shard,
            generation,
            forgotten,
            left,
            accepted,
            stopped,
            closing,
            awaits_reset,
            ways,
        };
        self.streams.push(stream);
        self.streams.len() - 1
    }

    pub(crate) fn get(&self, stream: usize) -> &Stream {
        &self.streams[stream]
    }

    pub(crate) fn get_mut(&mut self, stream: usize) -> &mut Stream {
        &mut self.streams[stream]
    }

    pub(crate) fn count(&self) -> usize {
        self.streams.len()
    }

    /// Returns a broker's open connections to other brokers, each as its stream and the peer's host.
    pub(crate) fn peer_streams(&self, host: usize) -> Vec<(usize, usize)> {
        let streams = (0..self.count()).map(|stream| (stream, self.get(stream)));
        let open = streams.filter(|(_, end)| end.host == host && !end.forgotten);
        open.filter_map(|(stream, end)| match end.remote {
            Remote::Broker { twin, .. } => Some((stream, self.get(twin).host)),
            Remote::Client(_) => None,
        })
        .collect()
    }

    /// Returns how many bytes can be sent now.
    pub(crate) fn free_bytes(&mut self, stream: usize, way: Way) -> usize {
        let direction = &mut self.directions[self.streams[stream].direction(way)];
        if direction.sender_gone {
            usize::MAX
        } else {
            CAPACITY_BYTES.saturating_sub(direction.held)
        }
    }

    /// Records that the sender is waiting for buffer space.
    pub(crate) fn wait(&mut self, stream: usize, way: Way) {
        self.directions[self.streams[stream].direction(way)].waiting = true;
    }

    /// Returns an empty buffer from the pool, to fill and pass to `send`.
    pub(crate) fn buffer(&mut self) -> Vec<u8> {
        self.spare.pop().unwrap_or_default()
    }

    fn keep(&mut self, mut buffer: Vec<u8>) {
        if self.spare.len() < 64 && buffer.capacity() <= 256 << 10 {
            buffer.clear();
            self.spare.push(buffer);
        }
    }

    /// Sends bytes. If nothing was in transit in that direction, returns the arrival time, which the caller must
    /// schedule.
    pub(crate) fn send(
        &mut self,
        now_us: u64,
        stream: usize,
        way: Way,
        bytes: Vec<u8>,
    ) -> Option<u64> {
        let direction = &mut self.directions[self.streams[stream].direction(way)];
        if direction.sender_gone || bytes.is_empty() {
            self.keep(bytes);
            return None;
        }

        direction.held += bytes.len();
        // Most writes arrive in one piece; some are split.
        let most = match direction.single {
            0 if self.draw.chance(6) => self.draw.range(1, 3000) as usize,
            0 => usize::MAX,
            _ => 1,
        };
        if most >= bytes.len() {
            return self.put(now_us, stream, way, Piece::Bytes(bytes));
        }

        let mut first = None;
        let mut rest = &bytes[..];
        while !rest.is_empty() {
            let single = &mut self.directions[self.streams[stream].direction(way)].single;
            let n = if most > 1 {
                self.draw.range(1, most as u64) as usize
            } else if *single > 0 {
                *single -= 1;
                1
            } else {
                usize::MAX
            };

            let (piece, others) = rest.split_at(n.min(rest.len()));
            rest = others;
            let mut copy = self.buffer();
            copy.extend_from_slice(piece);
            let at = self.put(now_us, stream, way, Piece::Bytes(copy));
            first = first.or(at);
        }

        self.keep(bytes);
        first
    }

    /// Closes a direction after the bytes already sent. Returns an arrival time to schedule, like `send`.
    pub(crate) fn end(&mut self, now_us: u64, stream: usize, way: Way) -> Option<u64> {
        if self.directions[self.streams[stream].direction(way)].sender_gone {
            return None;
        }
        let at = self.put(now_us, stream, way, Piece::End);
        self.directions[self.streams[stream].direction(way)].sender_gone = true;
        at
    }

    fn put(&mut self, now_us: u64, stream: usize, way: Way, piece: Piece) -> Option<u64> {
        let Net {
            draw,
            streams,
            directions,
            fixed_latency_us,
            ..
        } = self;

        let direction = &mut directions[streams[stream].direction(way)];
        let mut delay = fixed_latency_us.unwrap_or_else(|| {
            if draw.chance(4) {
                draw.range(500, 8_000)
            } else {
                draw.range(20, 250)
            }
        });
        if now_us < direction.slow_until {
            delay += direction.slow_by;
        }

        let at = (now_us + delay)
            .max(direction.last_at)
            .max(direction.hole_until);
        direction.last_at = at;
        let idle = direction.in_transit.is_empty();
        direction.in_transit.push_back((at, piece));
        idle.then_some(at)
    }

    /// Moves the pieces that are due into the inbox. Returns the next arrival time, and whether anything arrived.
    pub(crate) fn arrive(&mut self, now_us: u64, stream: usize, way: Way) -> (Option<u64>, bool) {
        let mut some = false;
        loop {
            let direction = &mut self.directions[self.streams[stream].direction(way)];
            let hole = direction.hole_until;
            match direction.in_transit.front() {
                _ if direction.paused => return (None, some),
                Some((at, _)) if (*at).max(hole) <= now_us => {}
                other => return (other.map(|(at, _)| (*at).max(hole)), some),
            }

            some = true;
            match direction.in_transit.pop_front() {
                Some((_, Piece::Bytes(bytes))) => {
                    if direction.reader_gone {
                        continue;
                    }
                    if direction.inbox.is_empty() {
                        let old = std::mem::replace(&mut direction.inbox, bytes);
                        self.keep(old);
                    } else {
                        direction.inbox.extend_from_slice(&bytes);
                        self.keep(bytes);
                    }
                }
                Some((_, Piece::End)) => direction.ended |= !direction.reader_gone,
                None => {}
            }
        }
    }

    /// Returns whether no arrival is pending in this direction.
    pub(crate) fn is_idle(&self, stream: usize, way: Way) -> bool {
        let direction = &self.directions[self.streams[stream].direction(way)];
        direction.paused || direction.in_transit.is_empty()
    }

    /// Returns the bytes that have arrived and are unread.
    pub(crate) fn inbox(&self, stream: usize, way: Way) -> &[u8] {
        &self.directions[self.streams[stream].direction(way)].inbox
    }

    /// Returns whether the end of the stream follows the bytes in the inbox.
    pub(crate) fn is_ended(&self, stream: usize, way: Way) -> bool {
        self.directions[self.streams[stream].direction(way)].ended
    }

    /// Empties the inbox. Returns whether the sender was waiting for the space that this frees.
    pub(crate) fn read(&mut self, stream: usize, way: Way) -> bool {
        let direction = &mut self.directions[self.streams[stream].direction(way)];
        direction.held -= direction.inbox.len();
        direction.inbox.clear();
        if direction.inbox.capacity() > 256 << 10 {
            direction.inbox = Vec::new();
        }
        std::mem::take(&mut direction.waiting)
    }

    /// Cuts a connection: the bytes in transit are lost, and both ends see the end of the stream.
    pub(crate) fn cut(&mut self, now_us: u64, stream: usize) -> [Option<u64>; 2] {
        [Way::ToBroker, Way::ToClient].map(|way| {
            let direction = &mut self.directions[self.streams[stream].direction(way)];
            direction.in_transit.clear();
            direction.sender_gone = false;
            direction.paused = false;
            direction.hole_until = direction.hole_until.min(now_us);
            self.end(now_us, stream, way)
        })
    }

    /// Makes the end that reads direction `reads` vanish without closing the stream: it no longer reads or sends. The
    /// bytes that it has already sent still arrive, unless `at_once` is set.
    pub(crate) fn vanish(&mut self, stream: usize, reads: Way, at_once: bool) {
        let reader_gone = &mut self.directions[self.streams[stream].direction(reads)];
        reader_gone.reader_gone = true;
        reader_gone.inbox.clear();
        let sender_gone = &mut self.directions[self.streams[stream].direction(reads.other())];
        sender_gone.sender_gone = true;
        if at_once {
            sender_gone.in_transit.clear();
        }
    }

    /// Makes the reader of this direction see the end of the stream immediately.
    pub(crate) fn signal_end(&mut self, stream: usize, way: Way) {
        self.directions[self.streams[stream].direction(way)].ended = true;
    }

    /// Adds `by_us` of latency in both directions until `until_us`.
    pub(crate) fn slow(&mut self, stream: usize, until_us: u64, by_us: u64) {
        for index in self.streams[stream].ways {
            let direction = &mut self.directions[index];
            direction.slow_until = until_us;
            direction.slow_by = by_us;
        }
    }

    /// Delays all arrivals in one direction until `until_us`.
    pub(crate) fn hole(&mut self, stream: usize, way: Way, until_us: u64) {
        let direction = &mut self.directions[self.streams[stream].direction(way)];
        direction.hole_until = direction.hole_until.max(until_us);
    }

    /// Stops or resumes arrivals in one direction.
    pub(crate) fn pause(&mut self, stream: usize, way: Way, paused: bool) {
        self.directions[self.streams[stream].direction(way)].paused = paused;
    }

    /// Delivers the next `bytes` bytes of each direction one at a time.
    pub(crate) fn single(&mut self, stream: usize, bytes: usize) {
        for index in self.streams[stream].ways {
            let direction = &mut self.directions[index];
            direction.single = bytes;
        }
    }
}
