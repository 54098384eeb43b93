//! The clients, the features, and the cells that a client's API cannot express. To add a feature, add a row here and a
//! function in `rows/`. To add a client, add a variant of `Kind` and a program in `clients/`.

use crate::{
    cell::{Cell, Check},
    rows::{
        branches, browse, cluster, content, exchange, faults, fixtures, flow, guide, jms, outcomes,
        scripted, security, transactions,
    },
};

/// The clients, a column each.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    Proton,
    Rhea,
    QpidJms,
    GoAmqp,
    Fe2o3,
}

/// All columns in the order of the printed matrix.
pub(crate) const CLIENTS: [Kind; 5] = [
    Kind::Proton,
    Kind::Rhea,
    Kind::QpidJms,
    Kind::GoAmqp,
    Kind::Fe2o3,
];

impl Kind {
    /// Returns the client's name on the command line and in the output.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Kind::Proton => "proton",
            Kind::Rhea => "rhea",
            Kind::QpidJms => "qpid-jms",
            Kind::GoAmqp => "go-amqp",
            Kind::Fe2o3 => "fe2o3",
        }
    }

    /// Returns the folder of the client's program below `clients/`.
    pub(crate) fn folder(self) -> &'static str {
        match self {
            Kind::Proton => "python",
            Kind::Rhea => "node",
            Kind::QpidJms => "java",
            Kind::GoAmqp => "go",
            Kind::Fe2o3 => "rust",
        }
    }

    /// Returns the tools that the client needs on the machine.
    pub(crate) fn tools(self) -> &'static [&'static str] {
        match self {
            Kind::Proton => &["python3"],
            Kind::Rhea => &["node", "npm"],
            Kind::QpidJms => &["java", "javac", "mvn"],
            Kind::GoAmqp => &["go"],
            Kind::Fe2o3 => &["cargo"],
        }
    }

    /// Returns whether the application controls the link's credit. JMS has only a prefetch.
    pub(crate) fn grants_credit(self) -> bool {
        self != Kind::QpidJms
    }

    /// Returns whether the client encodes `durable` as false, instead of omitting the default.
    pub(crate) fn says_not_durable(self) -> bool {
        !matches!(self, Kind::Proton | Kind::Fe2o3)
    }

    /// Returns whether the client's drain also sets the credit to 0, which stops messages that are not yet in transit.
    pub(crate) fn takes_credit_back_to_drain(self) -> bool {
        self == Kind::GoAmqp
    }

    /// Returns whether the application can see the source in the broker's attach. JMS hides the protocol, and go-amqp
    /// shows only the address and the filters.
    pub(crate) fn shows_the_answer_to_an_attach(self) -> bool {
        !matches!(self, Kind::QpidJms | Kind::GoAmqp)
    }

    /// Returns whether the client can send in a transaction. rhea writes no state on a transfer.
    pub(crate) fn sends_in_transactions(self) -> bool {
        self != Kind::Rhea
    }

    /// Returns whether the client can discharge any id, and not only that of an open transaction.
    pub(crate) fn discharges_any_id(self) -> bool {
        self != Kind::Fe2o3
    }

    /// Returns the client's error for a transactional send whose outcome is not transactional, as when the transaction
    /// does not exist. `None` means that the client reports the outcome itself.
    pub(crate) fn reads_no_outcome_outside_a_transaction(self) -> Option<&'static str> {
        (self == Kind::Fe2o3).then_some("IllegalDeliveryState")
    }

    /// Returns whether transactions belong to a session, one at a time.
    pub(crate) fn transactions_are_of_one_session(self) -> bool {
        self == Kind::QpidJms
    }

    /// Returns whether messages that the application has not asked for use up the prefetch. rhea hands each over at
    /// once.
    pub(crate) fn prefetch_waits_for_the_application(self) -> bool {
        self != Kind::Rhea
    }
}

/// One row.
pub(crate) struct Feature {
    pub(crate) name: &'static str,
    pub(crate) run: fn(&mut Cell<'_>) -> Check,
    /// Kills the broker, or needs one that is ours alone: gets one of its own.
    pub(crate) own_broker: bool,
}

const fn row(name: &'static str, run: fn(&mut Cell<'_>) -> Check) -> Feature {
    Feature {
        name,
        run,
        own_broker: false,
    }
}

const fn killing(name: &'static str, run: fn(&mut Cell<'_>) -> Check) -> Feature {
    Feature {
        name,
        run,
        own_broker: true,
    }
}

/// All rows in the order of the printed matrix.
pub(crate) const FEATURES: &[Feature] = &[
    row("auto-created", exchange::auto_created),
    row("durable", exchange::durable),
    row("non-durable", exchange::non_durable),
    row("pre-settled-send", exchange::pre_settled_send),
    row("pre-settled-receive", exchange::pre_settled_receive),
    row("unsettled", exchange::unsettled),
    row("in-flight-5000", exchange::in_flight),
    row("login-anonymous", exchange::login_anonymous),
    row("login-plain", exchange::login_plain),
    row("body-0", exchange::body_empty),
    row("body-1KiB", exchange::body_1_kib),
    row("body-64KiB", exchange::body_64_kib),
    row("body-1MiB", exchange::body_1_mib),
    row("body-10MiB", exchange::body_10_mib),
    row("body-100MiB", exchange::body_100_mib),
    row("sections", content::sections),
    row("types", content::types),
    row("accept", outcomes::accept),
    row("reject", outcomes::reject),
    row("release", outcomes::release),
    row("modify-failed", outcomes::modify_failed),
    row("modify-undeliverable", outcomes::modify_undeliverable),
    row("credit", flow::credit),
    row("drain", flow::drain),
    row("prefetch", flow::prefetch),
    row("receive-timeout", flow::receive_timeout),
    row("browse", browse::browse),
    row("links-50", flow::many_links),
    row("sessions-50", flow::many_sessions),
    row("detach-unseen", faults::detach_unseen),
    row("disconnect", faults::disconnect),
    killing("kill-confirmed", faults::kill_confirmed),
    killing("kill-duplicate-id", faults::kill_duplicate_id),
    killing("kill-sending", faults::kill_sending),
    killing("kill-unsettled", faults::kill_unsettled),
    row("tx-send", transactions::send),
    row("tx-send-abort", transactions::send_abort),
    row("tx-send-large", transactions::send_large),
    row("tx-send-pre-settled", transactions::send_pre_settled),
    row("tx-accept", transactions::accept),
    row("tx-outcomes", transactions::outcomes),
    row("tx-acquire", transactions::acquire),
    row("tx-rollback-order", transactions::rollback_order),
    row("tx-both", transactions::both),
    row("tx-two", transactions::two),
    row("tx-link-closed", transactions::link_closed),
    row("tx-session-closed", transactions::session_closed),
    row("tx-unknown-id", transactions::unknown_id),
    killing("tx-kill", transactions::kill),
    killing("tx-kill-committing", transactions::kill_committing),
    killing("tx-kill-outcomes", transactions::kill_outcomes),
    killing("tx-kill-failover", transactions::kill_failover),
    killing("xa-two-phase", branches::two_phase),
    killing("xa-kill-deciding", branches::kill_deciding),
    row("xa-one-phase", branches::one_phase),
    row("xa-rollback", branches::rollback),
    killing("xa-join", branches::join),
    row("xa-names", branches::names),
    row("xa-timeout", branches::timeout),
    killing("xa-heuristic", branches::heuristic),
    killing("tls-password", security::tls_password),
    killing("tls-scram", security::tls_scram),
    killing("tls-negotiated", security::tls_negotiated),
    killing("tls-external", security::tls_external),
    killing("websocket", security::websocket),
    killing("websocket-tls", security::websocket_tls),
    killing("stomp-tcp", |cell| scripted::check(cell, "stomp", false)),
    killing("stomp-tls", |cell| {
        scripted::check(cell, "stomp_tls", false)
    }),
    killing("stomp-websocket", |cell| {
        scripted::check(cell, "stomp", true)
    }),
    killing("stomp-websocket-tls", |cell| {
        scripted::check(cell, "stomp_tls", true)
    }),
    killing("pika-tcp", |cell| scripted::check(cell, "amqp", false)),
    killing("pika-tls", |cell| scripted::check(cell, "amqps", false)),
    killing("cluster-polling", cluster::polling),
    killing("jms-login", jms::login),
    row("jms-destinations", |cell| jms::check(cell, "destinations")),
    row("jms-temporary", |cell| jms::check(cell, "temporary")),
    row("jms-client-id", |cell| jms::check(cell, "client-id")),
    row("jms-selectors", |cell| jms::check(cell, "selectors")),
    row("jms-no-local", |cell| jms::check(cell, "no-local")),
    row("jms-durable", |cell| jms::check(cell, "durable")),
    row("jms-shared", |cell| jms::check(cell, "shared")),
    row("jms-transactions", |cell| jms::check(cell, "transactions")),
    row("jms-redelivery", |cell| jms::check(cell, "redelivery")),
    row("jms-time", |cell| jms::check(cell, "time")),
    row("jms-headers", |cell| jms::check(cell, "headers")),
    killing("guide", guide::example),
    row("fixture", fixtures::example),
];

const STOMP_CLIENTS: &str =
    "these rows run stomp.py in the column of Proton, and stompit in that of rhea";
const PIKA: &str = "these rows run pika in the column of Proton";
const FIXTURES: &str = "the manual has fixtures for pytest, JUnit and Node";
const JMS_API: &str = "the row tests the JMS API";
const NO_POLL: &str = "the row tests JMS receiveNoWait";
const NO_STATE_SENT: &str =
    "rhea writes no state on a transfer, so that nothing can be sent in a transaction";
const ONE_AT_A_TIME: &str =
    "a JMS session has one transaction at any time, and hides its coordinator and its id";
const NO_FLOW_PROPERTIES: &str =
    "no call puts properties on a flow, which would say that its credit is for a transaction";
const NO_PREFETCH: &str = "what came before a rollback and was not looked at stays with the application: the order is its own";
const ONE_RESOURCE: &str = "XA is our extension of AMQP: one resource for it is written, in Java over Proton-J, on which Qpid JMS stands";
const ONLY_ACCEPTED: &str = "what a transacted session of JMS receives is accepted";
const NO_FAILOVER: &str = "its transactions end with their connection: that is row tx-kill";

/// The cells that a client's API cannot express, each with the reason to print. A name that ends in `*` matches all
/// rows with that prefix. A cell that is merely laborious does not belong here.
pub(crate) const NOT_APPLICABLE: &[(Kind, &str, &str)] = &[
    (
        Kind::QpidJms,
        "credit",
        "JMS has a prefetch, no call grants a number of messages",
    ),
    (Kind::Rhea, "tx-send*", NO_STATE_SENT),
    (Kind::Rhea, "tx-both", NO_STATE_SENT),
    (Kind::QpidJms, "tx-outcomes", ONLY_ACCEPTED),
    (Kind::QpidJms, "tx-kill-outcomes", ONLY_ACCEPTED),
    (Kind::Proton, "tx-acquire", NO_FLOW_PROPERTIES),
    (Kind::Rhea, "tx-acquire", NO_FLOW_PROPERTIES),
    (Kind::QpidJms, "tx-acquire", NO_FLOW_PROPERTIES),
    (Kind::QpidJms, "tx-two", ONE_AT_A_TIME),
    (Kind::QpidJms, "tx-link-closed", ONE_AT_A_TIME),
    (Kind::QpidJms, "tx-unknown-id", ONE_AT_A_TIME),
    (
        Kind::GoAmqp,
        "tx-*",
        "go-amqp has no transactions: its targets are no coordinators, its outcomes not transactional",
    ),
    (Kind::Proton, "tx-rollback-order", NO_PREFETCH),
    (Kind::Rhea, "tx-rollback-order", NO_PREFETCH),
    (Kind::Proton, "tx-kill-failover", NO_FAILOVER),
    (Kind::Rhea, "tx-kill-failover", NO_FAILOVER),
    (Kind::Fe2o3, "tx-rollback-order", NO_PREFETCH),
    (
        Kind::Fe2o3,
        "tx-link-closed",
        "its transactions borrow their controller, which cannot be closed before they end",
    ),
    (Kind::Fe2o3, "tx-kill-failover", NO_FAILOVER),
    (Kind::Proton, "xa-*", ONE_RESOURCE),
    (Kind::Rhea, "xa-*", ONE_RESOURCE),
    (Kind::GoAmqp, "xa-*", ONE_RESOURCE),
    (Kind::Fe2o3, "xa-*", ONE_RESOURCE),
    (Kind::Proton, "cluster-polling", NO_POLL),
    (Kind::Rhea, "cluster-polling", NO_POLL),
    (Kind::GoAmqp, "cluster-polling", NO_POLL),
    (Kind::Fe2o3, "cluster-polling", NO_POLL),
    (Kind::Proton, "jms-*", JMS_API),
    (Kind::Rhea, "jms-*", JMS_API),
    (Kind::GoAmqp, "jms-*", JMS_API),
    (Kind::Fe2o3, "jms-*", JMS_API),
    (Kind::QpidJms, "stomp-*", STOMP_CLIENTS),
    (Kind::GoAmqp, "stomp-*", STOMP_CLIENTS),
    (Kind::Fe2o3, "stomp-*", STOMP_CLIENTS),
    (Kind::QpidJms, "pika-*", PIKA),
    (Kind::Rhea, "pika-*", PIKA),
    (Kind::GoAmqp, "pika-*", PIKA),
    (Kind::Fe2o3, "pika-*", PIKA),
    (
        Kind::Fe2o3,
        "guide",
        "the guide for Rust uses packhorse-client",
    ),
    (Kind::GoAmqp, "fixture", FIXTURES),
    (Kind::Fe2o3, "fixture", FIXTURES),
    (Kind::Rhea, "tls-scram", "rhea has no SCRAM"),
    (Kind::GoAmqp, "tls-scram", "go-amqp has no SCRAM"),
    (
        Kind::GoAmqp,
        "tls-negotiated",
        "the application chooses the mechanism",
    ),
    (
        Kind::Fe2o3,
        "tls-negotiated",
        "the application chooses the mechanism",
    ),
    (
        Kind::Proton,
        "websocket*",
        "Proton has no WebSocket transport",
    ),
    (
        Kind::GoAmqp,
        "websocket*",
        "go-amqp has no WebSocket transport",
    ),
];

/// Returns the reason why a cell is not applicable, if it is not.
pub(crate) fn not_applicable(kind: Kind, feature: &str) -> Option<&'static str> {
    let fits = |name: &str| {
        name.strip_suffix('*')
            .map_or(name == feature, |start| feature.starts_with(start))
    };
    NOT_APPLICABLE
        .iter()
        .find(|(client, name, _)| *client == kind && fits(name))
        .map(|(_, _, reason)| *reason)
}

/// Returns whether a cell belongs to the sample. Each row runs with two of the clients that support it, in rotation.
pub(crate) fn in_sample(kind: Kind, feature: &str) -> bool {
    // The slowest row by far runs only with the fastest client.
    if feature == "body-100MiB" {
        return kind == Kind::GoAmqp;
    }

    // Each client has another TLS implementation, and its own examples.
    if matches!(feature, "tls-password" | "guide" | "fixture") {
        return true;
    }

    let row = FEATURES
        .iter()
        .position(|known| known.name == feature)
        .unwrap_or(0);
    let able = CLIENTS
        .into_iter()
        .filter(|client| not_applicable(*client, feature).is_none());
    able.cycle().skip(row).take(2).any(|client| client == kind)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn names_are_unique_and_exceptions_name_real_rows() {
        let names: BTreeSet<&str> = FEATURES.iter().map(|feature| feature.name).collect();
        assert_eq!(names.len(), FEATURES.len());
        for (kind, feature, _) in NOT_APPLICABLE {
            let (start, exact) = feature
                .strip_suffix('*')
                .map_or((*feature, true), |start| (start, false));
            assert!(
                names.iter().any(|name| if exact {
                    *name == start
                } else {
                    name.starts_with(start)
                }),
                "{kind:?} {feature}"
            );
        }
    }

    #[test]
    fn the_sample_covers_every_row_and_gives_every_client_a_crash() {
        for feature in FEATURES {
            assert!(
                CLIENTS.iter().any(|kind| in_sample(*kind, feature.name)),
                "{}",
                feature.name
            );
        }

        for kind in CLIENTS {
            assert!(
                FEATURES
                    .iter()
                    .any(|feature| feature.own_broker && in_sample(kind, feature.name)),
                "{kind:?}"
            );
        }
    }

    #[test]
    fn every_client_has_its_program() {
        for kind in CLIENTS {
            let folder = std::path::Path::new(env!("CARGO_MANIFEST_DIR"))
                .join("clients")
                .join(kind.folder());
            assert!(folder.is_dir(), "{}", folder.display());
        }
    }
}
