//! A link with a limited rate, a delay and a deep buffer. All connections over it share its rate,
//! in both directions, so the bytes of one wait behind those of the others.

use crate::wait::pause;
use std::io::Read;
use std::sync::mpsc::sync_channel;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

/// A chunk arrives as a whole, so a link with a rate takes small ones.
const PACED_CHUNK_BYTES: usize = 16 << 10;
const UNPACED_CHUNK_BYTES: usize = 256 << 10;
/// Chunks under way from one socket, which is up to 64 MiB on a link with a rate.
const MAX_CHUNKS: usize = 4096;

/// A handle of a link. The default has neither a rate nor a delay.
#[derive(Clone, Debug, Default)]
pub struct Link(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    megabits_per_second: Option<u32>,
    delay: Duration,
    /// When the link will have sent all that it has taken so far.
    idle_at: Option<Instant>,
    bytes: u64,
}

impl Link {
    /// Creates a link. `delay` applies in each direction.
    pub fn new(megabits_per_second: u32, delay: Duration) -> Link {
        let link = Link::default();
        link.set_rate(megabits_per_second);
        link.set_delay(delay);
        link
    }

    /// Limits the rate from now on.
    pub fn set_rate(&self, megabits_per_second: u32) {
        self.0.lock().unwrap().megabits_per_second = Some(megabits_per_second);
    }

    /// Sets the delay in each direction from now on.
    pub fn set_delay(&self, delay: Duration) {
        self.0.lock().unwrap().delay = delay;
    }

    /// Returns how many bytes the link has taken.
    pub fn bytes(&self) -> u64 {
        self.0.lock().unwrap().bytes
    }

    /// Reads `source` to its end in a thread, and yields each chunk when it has crossed the link.
    pub fn carry<R>(&self, mut source: R) -> impl Iterator<Item = Vec<u8>> + use<R>
    where
        R: Read + Send + 'static,
    {
        let (sender, chunks) = sync_channel(MAX_CHUNKS);
        let link = self.clone();
        thread::spawn(move || {
            let mut buffer = vec![0; UNPACED_CHUNK_BYTES];
            while let Ok(length @ 1..) = source.read(&mut buffer[..link.chunk_bytes()]) {
                let arrival = link.enqueue(length);
                if sender.send((arrival, buffer[..length].to_vec())).is_err() {
                    return;
                }
            }
        });

        chunks.into_iter().map(|(arrival, chunk)| {
            pause(arrival.saturating_duration_since(Instant::now()));
            chunk
        })
    }

    fn chunk_bytes(&self) -> usize {
        match self.0.lock().unwrap().megabits_per_second {
            Some(_) => PACED_CHUNK_BYTES,
            None => UNPACED_CHUNK_BYTES,
        }
    }

    /// Puts bytes into the link's buffer, and returns when they arrive.
    fn enqueue(&self, bytes: usize) -> Instant {
        let mut state = self.0.lock().unwrap();
        state.bytes += bytes as u64;

        let now = Instant::now();
        let mut sent_at = state.idle_at.map_or(now, |idle_at| idle_at.max(now));
        if let Some(rate) = state.megabits_per_second {
            sent_at += Duration::from_micros(bytes as u64 * 8) / rate;
        }
        state.idle_at = Some(sent_at);
        sent_at + state.delay
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::repeat;

    #[test]
    fn connections_share_the_rate_and_each_gets_the_delay() {
        let link = Link::new(8, Duration::from_millis(30));
        let start = Instant::now();

        let connections = [1, 2].map(|byte| link.carry(repeat(byte).take(50_000)));
        let bytes = connections.into_iter().flatten().flatten().count();

        assert_eq!(bytes, 100_000);
        assert_eq!(link.bytes(), 100_000);
        assert!(start.elapsed() >= Duration::from_millis(130));
    }
}
