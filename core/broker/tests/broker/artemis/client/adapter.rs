//! The requests with which the JMS client and the resource adapter attach to a durable
//! subscription.
//!
//! Both compare the broker's description with what the application asks for, and delete a
//! subscription that differs.

use super::*;

/// Attaches as `createDurableSubscriber` does. The client has already translated the selector to
/// `filter`.
pub(crate) fn subscribe(world: &mut World, spec: QueueSpec<'_>) -> Core {
    let mut core = Core::connect(world);
    core.announce_jms(world);
    attach(world, core, spec, true)
}

/// Attaches as a message-driven bean does. The adapter passes its selector on unchanged.
pub(crate) fn deploy(world: &mut World, spec: QueueSpec<'_>) -> Core {
    let mut core = Core::connect(world);
    let metadata = Packet::Metadata {
        key: "resource-adapter".into(),
        value: "inbound".into(),
        responds: true,
    };
    core.call(world, metadata).ok();
    core.announce_jms(world);
    attach(world, core, spec, false)
}

fn attach(world: &mut World, mut core: Core, spec: QueueSpec<'_>, spares_configured: bool) -> Core {
    let found = core.query_queue(world, spec.name);
    let differs = found.address != spec.address || found.filter.as_deref() != spec.filter;
    let is_spared = found.configured && spares_configured;

    if !found.exists {
        core.create_queue(world, spec).ok();
    } else if differs && !is_spared {
        core.delete_queue(world, spec.name).ok();
        core.create_queue(world, spec).ok();
    }

    core.consume(world, spec.name);
    core
}

/// Returns what a subscriber has received, and closes it without an acknowledgement.
pub(crate) fn leave(world: &mut World, mut core: Core) -> String {
    let received = core.events(world);
    core.close(world);
    received
}
