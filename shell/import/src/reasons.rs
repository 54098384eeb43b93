//! Why an element, attribute or option is not translated.

pub(crate) const TLS: &str = "Java key stores are not read; export PEM files, and set tls.cert, tls.key and a listen_tls setting";

/// Parts of names in lower case and without dashes, and their reason. The first match applies.
const REASONS: &[(&str, &str)] = &[
    (
        "import include",
        "other files are not read; copy their elements into this one",
    ),
    ("ssl keystore truststore clientauth", TLS),
    (
        "security authentication authorization",
        "create users and rights with `packhorse user add` and `packhorse permission grant`",
    ),
    (
        "virtual mirrored",
        "virtual topics have only their default names; for other copies, use `packhorse forward create`",
    ),
    (
        "hapolicy jdbc locker database",
        "for high availability, set store.url to a PostgreSQL database",
    ),
    (
        "cluster broadcast discovery network bridge federation connectors brokerconnection",
        "join nodes with cluster.join, or define a bridge",
    ),
    (
        "directory kahadb persisten journal",
        "the store has its own format and always flushes; set data.dir to a new directory",
    ),
    (
        "pendingmessagelimit",
        "it discards only for non-durable subscribers, while drop-oldest would also discard for durable ones",
    ),
    (
        "disk storeusage tempusage pagelimit",
        "the disk is limited by data.min_free_bytes, and a queue by max_bytes or max_messages",
    ),
    (
        "memory heap page paging cursor globalmax",
        "all queues share limits.memory_bytes, and page to the store by themselves",
    ),
    (
        "jmx management counter metrics",
        "the console, the API and the metrics are on http.listen",
    ),
    (
        "maximumconnections connectionsallowed",
        "amqp.max_connections is one limit for all listeners",
    ),
    (
        "framesize",
        "limits.max_message_bytes is one limit for all listeners",
    ),
    (
        "autodeleteaddresses",
        "topics follow auto_delete of their pattern",
    ),
    (
        "subscriptionrecovery retroactive",
        "set retroactive_messages, which counts messages; consumers must ask for them",
    ),
    (
        "sendtodlaonnoroute",
        "dead_letter_unrouted keeps these messages, but only where a divert ends, and in DLQ if there is no dead-letter address; those of an anycast address lack _AMQ_ORIG_ properties, and go to DLQ instead of a multicast address",
    ),
    (
        "defaultringsize",
        "set max_messages with full = \"drop-oldest\", which dead-letters what it drops",
    ),
    ("schedulersupport", "delivery delays always work"),
    ("advisorysupport", "advisories are always on"),
    (
        "plugin bean interceptor hooks transformer",
        "Java code cannot run in this broker",
    ),
    (
        "critical thread epoll buffer credits largemessagesize",
        "it tunes the old broker's implementation, and is not needed",
    ),
];

pub(crate) fn of(name: &str) -> &'static str {
    let name = name.to_ascii_lowercase().replace('-', "");
    let found = REASONS
        .iter()
        .find(|(parts, _)| parts.split(' ').any(|part| name.contains(part)));
    found.map_or("there is no such setting", |(_, reason)| reason)
}
