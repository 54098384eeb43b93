//! The shell's part in moving connections. Unless a test allows moves, connections stay where they
//! were accepted, so that their messages cross shards.

use super::{Driver, World};
use packhorse_broker::{Options, Shard};

impl World {
    pub(crate) fn allow_moves(&mut self, per_queue: u32) {
        let options = Options {
            moved_connections_per_queue: per_queue,
            ..Options::default()
        };
        self.set_options(&options);
    }

    pub(super) fn follow_moves(&mut self) {
        let moves = match &mut self.driver {
            Driver::Node(node) => node.take_moves(),
            Driver::Shards(shards) => shards.iter_mut().flat_map(Shard::take_moves).collect(),
        };
        for moved in moves {
            self.pipe_at(moved.connection).shard = moved.to.0.into();
        }
    }

    /// Runs until a connection leaves for shard 0, and delays its arrival until after `meanwhile`.
    pub(crate) fn while_in_transit(&mut self, pipe: usize, meanwhile: impl FnOnce(&mut World)) {
        assert_ne!(self.pipes[pipe].shard, 0);
        let has_left = (0..100).any(|_| {
            self.turn();
            self.pipes[pipe].shard == 0
        });
        assert!(has_left, "the connection moves");

        let held = std::mem::take(&mut self.feeds[0]);
        meanwhile(self);
        self.run();

        self.feeds[0] = held;
        self.run();
    }
}
