//! Clients that stop in the middle of a large message.

use crate::world::World;
use packhorse_broker::Config;

/// Two stalled messages are more than half of this memory.
pub(crate) const SMALL_MEMORY: fn(&mut Config) = |config| config.memory_bytes = 16 << 20;

/// Lets the first 5 MiB of what a client has written arrive, and returns the rest.
pub(crate) fn stall(world: &mut World, pipe: usize) -> Vec<u8> {
    let rest = world.pipes[pipe].to_broker.split_off(5 << 20);
    world.run();
    rest
}
