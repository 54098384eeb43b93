//! Names such as `DLQ.{queue}`, by which an address rule or a stored policy gives each queue its own
//! dead-letter or expiry queue.

use packhorse_model::{FullName, Policy, QueueName};

/// Stands for the name of the queue or topic that the messages come from.
pub(in crate::topology) const PLACEHOLDER: &str = "{queue}";

/// The name of a target, split at its placeholder.
#[derive(Clone, Copy)]
pub(in crate::topology) struct Template<'a> {
    before: &'a str,
    after: &'a str,
}

impl<'a> Template<'a> {
    /// Returns `None` for a plain name. That includes the bare placeholder, which would make each
    /// queue its own target.
    pub(in crate::topology) fn parse(target: &'a str) -> Option<Template<'a>> {
        if target == PLACEHOLDER {
            return None;
        }

        let (before, after) = FullName::parse(target).local().split_once(PLACEHOLDER)?;
        Some(Template { before, after })
    }

    /// Returns the full name of the target of `source`, which is in the same virtual host.
    pub(in crate::topology) fn target_of(self, source: &str) -> String {
        let source = FullName::parse(source);
        [
            source.host().prefix(),
            self.before,
            source.local(),
            self.after,
        ]
        .concat()
    }

    /// Returns the full name of the source whose target is `target`.
    pub(in crate::topology) fn source_of(self, target: &str) -> Option<String> {
        let target = FullName::parse(target);
        let local = target.local().strip_prefix(self.before)?;
        let local = local.strip_suffix(self.after)?;
        if local.is_empty() {
            return None;
        }
        Some(target.host().qualify(local))
    }
}

/// Replaces the template in one of a policy's targets, `dead_letter` or `expiry`, by the target of
/// `source`. If that name would be too long, the broker's default applies.
pub(super) fn expand(
    policy: &mut Policy,
    setting: &str,
    source: &str,
    default_expiry: Option<&QueueName>,
) {
    let (target, default) = match setting {
        "dead_letter" => (&mut policy.queue.dead_letter, None),
        _ => (&mut policy.expiry, default_expiry),
    };

    if let Some(name) = target
        && let Some(template) = Template::parse(name.as_str())
    {
        let expanded = QueueName::new(&template.target_of(source));
        *target = expanded.ok().or_else(|| default.cloned());
    }
}
