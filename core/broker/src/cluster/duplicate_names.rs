//! The alarm for two running nodes with one name. A newcomer with such a name is refused, but a
//! member may hold messages.

use packhorse_engine::command::Alarm;
use packhorse_engine::context::Context;
use packhorse_engine::mail::REGISTRY;
use packhorse_model::SortedSet;

/// Returns an alarm if two of the connected nodes and this one have the same name.
pub(super) fn alarm(cx: &Context) -> Option<Alarm> {
    if cx.shard() != REGISTRY {
        return None;
    }

    let mut names = SortedSet::from_iter([&cx.config.broker_name]);
    let mut connected = cx
        .members
        .others
        .values()
        .filter(|member| member.path.is_some());
    let second = connected.find(|member| !names.insert(&member.name))?;
    Some(Alarm {
        code: "duplicate-name",
        text: format!(
            "two running nodes are named \"{}\"; restart one of them with another --node",
            second.name
        ),
    })
}
