//! Compares the definitions of a joining broker with those of its cluster.

use super::own_definitions::is_plain;
use crate::peers::frames::{Conflict, Offer};
use crate::peers::users;
use bytes::Bytes;
use packhorse_catalog::{Command, DeclaredQueue, Disposal, Exchange, Key, Kind};
use packhorse_engine::command::PolicyDefinition;
use packhorse_engine::context::Context;
use packhorse_engine::topology::{
    Record, find_hazard, have_same_host_settings, merge_host_records,
};
use packhorse_lane::wire::Wire;
use packhorse_model::{PolicyPatch, SortedSet};

/// Which of a joining broker's definitions the cluster takes in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Contribution {
    All,
    /// The joining broker was a node before. Its users may have been removed since.
    AllButUsers,
    /// The joining broker replaces a lost node, and has served the cluster's clients without its
    /// users and settings. It adds no users. What clients have created by use takes the cluster's
    /// settings. If the cluster has users, other additions need an administrator's consent.
    Replacement,
    /// The joining broker is a former node that was restored from a backup.
    Nothing,
}

/// How two values of one name differ in their effect.
struct Difference {
    text: &'static str,
    is_resolvable: bool,
}

/// Returns the one command that adds a joining broker's definitions, or all conflicts. `preferred`
/// has the names for which an operator has chosen the joining broker's version.
pub(super) fn compare(
    cx: &Context,
    offers: &[Offer],
    contribution: Contribution,
    preferred: &SortedSet<Key>,
) -> Result<Command, Vec<Conflict>> {
    let mut command = Command::new();
    let mut conflicts = Vec::new();
    let lacking = lacking_policies(cx, offers, contribution);
    for offer in offers.iter().chain(&lacking) {
        let Key { kind, name } = &offer.key;
        if *kind == Kind::User && contribution != Contribution::All {
            continue;
        }

        // A declaration on only one side counts too, because it could make the other's queue
        // exclusive, transient or short-lived.
        let present = cx.catalog.value(*kind, name);
        let is_shared = present.is_some()
            || (*kind == Kind::DeclaredQueue && cx.catalog.get(Kind::Queue, name).is_some());
        let is_replacement = contribution == Contribution::Replacement;
        let is_implicit = offer
            .value
            .as_ref()
            .is_none_or(|value| is_plain(&offer.key, value));

        let found = if is_shared {
            difference(offer, present)
        } else if is_replacement && !is_implicit && !cx.access.is_open() {
            Some(Difference {
                text: "was defined while the node lacked the cluster's users",
                is_resolvable: true,
            })
        } else if contribution != Contribution::Nothing && endangers_cluster(cx, offer) {
            Some(Difference {
                text: "could remove messages in the cluster, which lacks it",
                is_resolvable: true,
            })
        } else {
            None
        };

        let takes_offer = match found {
            None => present.is_none() && contribution != Contribution::Nothing,
            Some(found) if found.is_resolvable && offer.gives_way => false,
            Some(found) if found.is_resolvable && preferred.contains(&offer.key) => true,
            Some(found) if found.is_resolvable && is_replacement && is_implicit => false,
            Some(found) => {
                conflicts.push(conflict(offer, present, &found));
                continue;
            }
        };
        command = add_outcome(command, offer, present, takes_offer);
    }

    if conflicts.is_empty() {
        Ok(command)
    } else {
        Err(conflicts)
    }
}

fn endangers_cluster(cx: &Context, offer: &Offer) -> bool {
    let (Kind::Policy, Some(value)) = (offer.key.kind, &offer.value) else {
        return false;
    };

    let destinations = [Kind::Queue, Kind::Topic]
        .into_iter()
        .flat_map(|kind| cx.catalog.list(kind, ""));
    PolicyDefinition::endangers(&offer.key.name, value, destinations.map(|(name, _)| name))
}

/// Returns an empty offer for each policy of the cluster that a new broker lacks, and that could
/// remove its messages.
fn lacking_policies(cx: &Context, offers: &[Offer], contribution: Contribution) -> Vec<Offer> {
    let mut lacking = Vec::new();
    if contribution != Contribution::All {
        return lacking;
    }

    let offered = SortedSet::from_iter(offers.iter().map(|offer| &offer.key));
    for (name, record) in cx.catalog.state().list(Kind::Policy, "") {
        let key = Key::new(Kind::Policy, name);
        let destinations = offered
            .iter()
            .filter(|key| matches!(key.kind, Kind::Queue | Kind::Topic))
            .map(|key| key.name.as_str());
        if !offered.contains(&&key)
            && PolicyDefinition::endangers(name, &record.value, destinations)
        {
            lacking.push(Offer {
                key,
                value: None,
                gives_way: false,
            });
        }
    }
    lacking
}

fn conflict(offer: &Offer, present: Option<&Bytes>, difference: &Difference) -> Conflict {
    let offered = offer.value.as_deref().unwrap_or_default();
    let present = present.map_or(&[][..], |value| value);
    Conflict {
        key: offer.key.clone(),
        difference: difference.text.into(),
        is_resolvable: difference.is_resolvable,
        hazard_to_joiner: find_hazard(offer.key.kind, offered, present),
        hazard_to_cluster: find_hazard(offer.key.kind, present, offered),
    }
}

/// Adds the condition that a record is still as it was compared, and its change if there is one.
fn add_outcome(
    command: Command,
    offer: &Offer,
    present: Option<&Bytes>,
    takes_offer: bool,
) -> Command {
    let Key { kind, name } = &offer.key;
    let command = match present {
        Some(value) => command.if_value(*kind, name, value.clone()),
        None => command.if_absent(*kind, name),
    };

    let offered = offer.value.as_ref();
    let (winner, loser) = if takes_offer {
        (offered, present)
    } else {
        (present, offered)
    };
    let value = match (winner, loser) {
        // The waiting messages of both sides name their own generation of the host.
        (Some(winner), Some(loser)) if *kind == Kind::VirtualHost => {
            Some(merge_host_records(winner, loser).into())
        }
        _ => winner.cloned(),
    };

    match value {
        _ if value.as_ref() == present => command,
        Some(value) => command.put(*kind, name, value),
        None => command.delete(*kind, name, Disposal::Keep),
    }
}

fn difference(offer: &Offer, present: Option<&Bytes>) -> Option<Difference> {
    let offered = offer.value.as_deref().unwrap_or_default();
    let present = present.map_or(&[][..], |value| value);
    let mut is_resolvable = true;

    let (is_same, text) = match offer.key.kind {
        Kind::Queue | Kind::Topic | Kind::Subscription => {
            let offered = Record::decode(offered).unwrap_or_default();
            let present = Record::decode(present).unwrap_or_default();
            // Another filter means another subscription, so one side's messages would have to go.
            is_resolvable = offered
                .binding
                .as_ref()
                .is_none_or(|binding| present.has_filters_of(binding));
            if is_resolvable {
                (
                    settings(&offered) == settings(&present),
                    "has other settings in the cluster",
                )
            } else {
                (false, "has another topic or filter in the cluster")
            }
        }
        Kind::DeclaredQueue => {
            let offered = declaration(offered);
            let present = declaration(present);
            is_resolvable = offered.owner.is_none() && present.owner.is_none();
            (
                offered == present,
                "has other flags or arguments in the cluster",
            )
        }
        Kind::Exchange => (
            exchange(offered) == exchange(present),
            "has another type or other arguments in the cluster",
        ),
        Kind::User => (
            offer.key.name.starts_with(':') || users::is_equivalent(offered, present),
            "has other credentials or rights in the cluster",
        ),
        Kind::VirtualHost => (
            have_same_host_settings(offered, present),
            "has other settings in the cluster",
        ),
        Kind::Policy if offer.value.is_none() => (
            false,
            "of the cluster could remove messages of the joining broker, which lacks it",
        ),
        Kind::Policy => {
            let definition = |value| PolicyDefinition::decode(&offer.key.name, value);
            (
                definition(offered) == definition(present),
                "is defined differently in the cluster",
            )
        }
        _ => (offered == present, "is defined differently in the cluster"),
    };
    (!is_same).then_some(Difference {
        text,
        is_resolvable,
    })
}

/// Returns a declaration without its creator and ignored arguments. A queue that has none counts as
/// durable and without arguments.
fn declaration(value: &[u8]) -> DeclaredQueue {
    match DeclaredQueue::decode(value) {
        Ok(declared) => DeclaredQueue {
            arguments: declared.applied_arguments().cloned().collect(),
            creator: None,
            ..declared
        },
        Err(_) => DeclaredQueue {
            durable: true,
            ..DeclaredQueue::default()
        },
    }
}

/// Returns an exchange without its creator and ignored arguments.
fn exchange(value: &[u8]) -> Option<Exchange> {
    let exchange = Exchange::decode(value).ok()?;
    Some(Exchange {
        ignored_arguments: Default::default(),
        creator: None,
        ..exchange
    })
}

fn settings(record: &Record) -> PolicyPatch {
    record.settings().map(|(own, _)| own).unwrap_or_default()
}
