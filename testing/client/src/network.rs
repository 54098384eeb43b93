//! A proxy between client and broker that can record, drop, change and reorder frames.

use packhorse_client_core::Limits;
use packhorse_client_core::codec::Performative;
use packhorse_crash::Random;
use std::cell::RefCell;
use std::io;
use std::rc::Rc;
use std::time::Duration;
use tokio::io::{
    AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader, DuplexStream, split,
};
use tokio::sync::watch;

/// The way that a frame travels.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// From the client.
    ToBroker,
    /// From the broker.
    ToClient,
}

/// The bytes of a frame or a protocol header.
#[derive(Clone, Debug)]
pub struct Frame(pub Vec<u8>);

impl Frame {
    /// Decodes an AMQP frame that is not a heartbeat.
    pub fn performative(&self) -> Option<Performative<'_>> {
        Performative::decode(&self.0[8..], &Limits::default())
            .ok()?
            .map(|(performative, _)| performative)
    }

    /// Returns the name of the performative, or an empty string.
    pub fn name(&self) -> &'static str {
        self.performative()
            .map_or("", |performative| performative.name())
    }

    /// Returns a frame on the same channel with another body.
    pub fn with_body(&self, encode: impl FnOnce(&mut Vec<u8>)) -> Frame {
        let mut bytes = self.0[..8].to_vec();
        encode(&mut bytes);
        let size = bytes.len() as u32;
        bytes[..4].copy_from_slice(&size.to_be_bytes());
        Frame(bytes)
    }

    /// Replaces the first occurrence of `old` by `new`, which has the same length.
    pub fn replace(mut self, old: &[u8], new: &[u8]) -> Frame {
        if let Some(at) = self.0.windows(old.len()).position(|window| window == old) {
            self.0[at..at + old.len()].copy_from_slice(new);
        }
        self
    }
}

type Filter = Box<dyn FnMut(Frame) -> Vec<Frame>>;

/// Controls the connections that pass through it.
pub struct Network {
    filters: RefCell<[Option<Filter>; 2]>,
    /// Each change ends all connections. True leaves them open at the broker.
    cuts: watch::Sender<bool>,
    /// Draws delays and the places where frames are split.
    jitter: RefCell<Option<Random>>,
}

impl Network {
    pub(crate) fn new(seed: Option<u64>) -> Rc<Network> {
        Rc::new(Network {
            filters: RefCell::default(),
            cuts: watch::Sender::new(false),
            jitter: seed.map(Random::new).into(),
        })
    }

    /// Replaces each frame in `direction` by what `filter` returns.
    pub fn intercept(
        &self,
        direction: Direction,
        filter: impl FnMut(Frame) -> Vec<Frame> + 'static,
    ) {
        self.filters.borrow_mut()[direction as usize] = Some(Box::new(filter));
    }

    /// Returns a growing list of the names of the performatives in `direction`.
    pub fn record(&self, direction: Direction) -> Rc<RefCell<Vec<&'static str>>> {
        self.observe(direction, true)
    }

    /// Like [`Network::record`], but drops those frames. Heartbeats still pass.
    pub fn swallow(&self, direction: Direction) -> Rc<RefCell<Vec<&'static str>>> {
        self.observe(direction, false)
    }

    fn observe(&self, direction: Direction, passes: bool) -> Rc<RefCell<Vec<&'static str>>> {
        let names = Rc::<RefCell<Vec<_>>>::default();
        let seen = names.clone();
        self.intercept(direction, move |frame| {
            seen.borrow_mut()
                .extend(Some(frame.name()).filter(|name| !name.is_empty()));
            if passes || frame.name().is_empty() {
                vec![frame]
            } else {
                Vec::new()
            }
        });
        names
    }

    /// Ends all connections and removes the filters.
    pub fn cut(&self) {
        self.filters.take();
        self.cuts.send_replace(false);
    }

    /// Like [`Network::cut`], but the broker does not notice.
    pub fn cut_half_open(&self) {
        self.filters.take();
        self.cuts.send_replace(true);
    }

    pub(crate) async fn relay(&self, client: DuplexStream, broker: impl AsyncRead + AsyncWrite) {
        let (from_client, to_client) = split(client);
        let (mut from_broker, mut to_broker) = split(broker);
        let mut cuts = self.cuts.subscribe();
        let is_cut = tokio::select! {
            biased;
            _ = cuts.changed() => true,
            _ = self.forward(Direction::ToBroker, from_client, &mut to_broker) => false,
            _ = self.forward(Direction::ToClient, &mut from_broker, to_client) => false,
        };
        if is_cut && *cuts.borrow() {
            let _ = tokio::io::copy(&mut from_broker, &mut tokio::io::sink()).await;
        }
    }

    async fn forward(
        &self,
        direction: Direction,
        from: impl AsyncRead + Unpin,
        mut to: impl AsyncWrite + Unpin,
    ) -> io::Result<()> {
        let mut from = BufReader::new(from);
        loop {
            let size = from.read_u32().await?;
            let mut frame = size.to_be_bytes().to_vec();
            frame.resize(if frame == b"AMQP" { 8 } else { size as usize }, 0);
            from.read_exact(&mut frame[4..]).await?;

            let frames = match &mut self.filters.borrow_mut()[direction as usize] {
                Some(filter) => filter(Frame(frame)),
                None => vec![Frame(frame)],
            };

            for Frame(bytes) in frames {
                let pause_at = self
                    .jitter
                    .borrow_mut()
                    .as_mut()
                    .map(|random| random.below(8 * bytes.len()));
                let (first, rest) = pause_at
                    .and_then(|at| bytes.split_at_checked(at))
                    .unwrap_or((&bytes, &[]));
                to.write_all(first).await?;
                if !rest.is_empty() {
                    tokio::time::sleep(Duration::from_millis(1)).await;
                    to.write_all(rest).await?;
                }
            }
        }
    }
}
