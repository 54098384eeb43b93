//! Opens and cuts the connections of clients and peers.

use super::{C, Client, Feed, P, Peer, Pipe, World};
use packhorse_broker::{Endpoint, Lost};
use packhorse_model::ConnectionId;

impl World {
    pub(crate) fn pipe(&mut self, shard: usize, loopback: bool) -> usize {
        self.connections += 1;
        let id = ConnectionId(self.connections as u64);
        let endpoint = Endpoint {
            peer: format!("peer:{}", id.0),
            local: "here:5672".into(),
            loopback,
            binding: None,
        };
        self.feeds[shard].push_back(Feed::Accepted(id, endpoint));
        self.pipes.push(Pipe {
            id,
            shard,
            to_broker: Vec::new(),
            carried: 0,
            from_broker: Vec::new(),
            closed: false,
            gone: false,
            paused: false,
            room: usize::MAX,
        });
        self.pipes.len() - 1
    }

    /// The shard that the next connection goes to.
    pub(crate) fn next_shard(&self) -> usize {
        (self.kind.first + self.connections) % usize::from(self.kind.shards)
    }

    /// Makes the next connection go to this shard (of those that there are).
    pub(crate) fn set_next_shard(&mut self, shard: usize) {
        while self.next_shard() != shard % usize::from(self.kind.shards) {
            self.connections += 1;
        }
    }

    /// A client, open, with one session.
    pub(crate) fn client(&mut self, container: &str) -> C {
        let shard = self.next_shard();
        self.client_at(shard, container)
    }

    /// The same at this shard (of those that there are).
    pub(crate) fn client_at(&mut self, shard: usize, container: &str) -> C {
        self.client_as(shard, container, None)
    }

    /// The same, logged in by PLAIN.
    pub(crate) fn client_as(&mut self, shard: usize, container: &str, user: Option<&str>) -> C {
        let pipe = self.pipe(shard % usize::from(self.kind.shards), true);
        self.clients.push(Client::new(
            pipe,
            container,
            user,
            self.now.mono_ms(),
            packhorse_amqp10::Limits::default(),
            2048,
        ));
        let c = C(self.clients.len() - 1);
        self.open(c)
    }

    /// Connects many clients at once.
    pub(crate) fn clients(&mut self, containers: impl Iterator<Item = String>) -> Vec<C> {
        let first = self.clients.len();
        for container in containers {
            let pipe = self.pipe(self.next_shard(), true);
            self.clients.push(Client::new(
                pipe,
                &container,
                None,
                self.now.mono_ms(),
                Default::default(),
                2048,
            ));
        }
        self.run();
        self.clients[first..]
            .iter_mut()
            .for_each(|client| _ = client.begin());
        (first..self.clients.len()).map(C).collect()
    }

    /// A client whose session takes few frames, which are small.
    pub(crate) fn narrow_client(&mut self, container: &str, window: u32, frame_bytes: u32) -> C {
        let shard = self.next_shard();
        let pipe = self.pipe(shard, true);
        let limits = packhorse_amqp10::Limits {
            frame_bytes,
            ..packhorse_amqp10::Limits::default()
        };
        self.clients.push(Client::new(
            pipe,
            container,
            None,
            self.now.mono_ms(),
            limits,
            window,
        ));
        let c = C(self.clients.len() - 1);
        self.open(c)
    }

    pub(super) fn open(&mut self, c: C) -> C {
        self.run();
        assert!(
            self[c].opened,
            "a client's connection opens: {:?}",
            self.logs
        );
        self[c].begin();
        self.run();
        c
    }

    /// A peer that writes frames byte by byte as told.
    pub(crate) fn peer(&mut self) -> P {
        let shard = self.next_shard();
        self.peer_at(shard, true)
    }

    pub(crate) fn peer_at(&mut self, shard: usize, loopback: bool) -> P {
        let pipe = self.pipe(shard % usize::from(self.kind.shards), loopback);
        self.peers.push(Peer::new(pipe));
        P(self.peers.len() - 1)
    }

    /// A raw peer past `open` and `begin`, what was said about those dropped.
    pub(crate) fn peer_open(&mut self, container: &str) -> P {
        let p = self.peer();
        self[p].hello(container);
        self.run();
        let said = self[p].said();
        assert!(said.iter().any(|s| s.starts_with("begin")), "{said:?}");
        p
    }

    /// The client is gone from one moment to the next.
    pub(crate) fn kill(&mut self, c: C) {
        let pipe = self.clients[c.0].pipe;
        self.cut_pipe(pipe, Lost::Error("connection reset by peer".into()));
    }

    pub(crate) fn cut_pipe(&mut self, pipe: usize, how: Lost) {
        let pipe = &mut self.pipes[pipe];
        if !pipe.gone {
            pipe.gone = true;
            pipe.to_broker.clear();
            pipe.carried = 0;
            self.feeds[pipe.shard].push_back(Feed::Lost(pipe.id, how));
        }
    }

    /// The peer closes its socket in order: what it wrote is read first.
    pub(crate) fn fin(&mut self, p: P) {
        let pipe = &mut self.pipes[self.peers[p.0].pipe];
        let bytes = pipe.to_broker.split_off(pipe.carried);
        pipe.gone = true;
        self.feeds[pipe.shard].push_back(Feed::Bytes(pipe.id, bytes));
        self.feeds[pipe.shard].push_back(Feed::Lost(pipe.id, Lost::Eof));
    }

    pub(crate) fn pipe_of(&mut self, c: C) -> &mut Pipe {
        &mut self.pipes[self.clients[c.0].pipe]
    }

    pub(crate) fn peer_pipe(&mut self, p: P) -> &mut Pipe {
        &mut self.pipes[self.peers[p.0].pipe]
    }
}
