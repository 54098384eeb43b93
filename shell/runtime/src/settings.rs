//! The table of all settings, with their names, types, defaults and descriptions.
//!
//! The configuration file, the environment variables, `config show`, the HTTP API and the reference
//! are all derived from it.

use crate::value::{Kind, Value};
use packhorse_broker::LaneOptions;
use packhorse_journal::Checkpoints;
use strsim::levenshtein as distance;

/// One setting.
#[derive(Clone, Copy, Debug)]
pub struct Setting {
    /// `section.key`, as in files; `PACKHORSE_SECTION__KEY` in the environment.
    pub name: &'static str,
    /// The type and range of its values.
    pub kind: Kind,
    /// The default value.
    pub default: fn() -> Value,
    /// A one-line description.
    pub help: &'static str,
}

const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;
const YEAR_MS: u64 = 365 * DAY_MS;
const U32: u64 = u32::MAX as u64;
const USIZE: u64 = usize::MAX as u64;

fn broker() -> packhorse_broker::Config {
    packhorse_broker::Config::default()
}

fn transactions() -> packhorse_broker::TransactionConfig {
    packhorse_broker::TransactionConfig::default()
}

fn text(value: &str) -> Value {
    Value::Text(value.into())
}

fn default_shards() -> Value {
    let cores = std::thread::available_parallelism().map_or(1, |n| n.get() as u64);
    Value::Number(shards_for(cores, packhorse_os::memory_limit()))
}

/// Returns half of the cores, which leaves the rest to flushes, HTTP and the kernel's networking.
/// Each shard has its own buffers and directory of queues, so the cgroup's limit may allow fewer.
fn shards_for(cores: u64, memory_limit: Option<u64>) -> u64 {
    const BYTES_PER_SHARD: u64 = 512 << 20;

    let by_memory = memory_limit.unwrap_or(u64::MAX) / BYTES_PER_SHARD;
    (cores / 2).min(by_memory).clamp(1, 16)
}

/// Returns the default of a memory budget: `usual`, or a quarter of the cgroup's `limit` if that is
/// less. There are two such budgets, so half of the limit stays in reserve.
fn memory_budget(usual: u64, limit: Option<u64>) -> Value {
    Value::Number(limit.map_or(usual, |limit| (limit / 4).clamp(16 << 20, usual)))
}

macro_rules! settings {
    ($($name:literal, $kind:expr, $default:expr, $help:literal;)*) => {
        &[$(Setting { name: $name, kind: $kind, default: || $default, help: $help }),*]
    };
}

/// All settings, in the order in which they are shown.
pub const SETTINGS: &[Setting] = settings! {
    "broker.name", Kind::Text, Value::Text(broker().broker_name), "Name of this broker, sent to AMQP peers as the container id; at most 255 bytes";
    "broker.shards", Kind::Count(1, 64), default_shards(), "Number of threads that own queues and connections";
    "broker.moved_connections_per_queue", Kind::Count(0, 10_000), Value::Number(12), "How many connections may move to the shard of one queue, which saves CPU time but puts them on one core; 0 leaves each on the shard that accepted it";
    "broker.busy_poll_us", Kind::Count(0, 10_000), Value::Number(0), "Microseconds that a busy thread polls before it sleeps, which trades CPU time for latency; 0 turns it off, as does a single core";
    "broker.shutdown_timeout_ms", Kind::Millis(100, HOUR_MS), Value::Number(25_000), "Time allowed for a graceful shutdown before the broker exits anyway; a node of a cluster takes longer while it stores non-persistent messages";
    "broker.watch_files_ms", Kind::Millis(0, DAY_MS), Value::Number(0), "How often to look for changes to the configuration file, certificates and the secret files of a cluster or replica set, and reload; 0 turns it off";
    "data.dir", Kind::Text, text("./packhorse-data"), "Data directory; only one broker can use it at a time";
    "data.io", Kind::Choice(&["auto", "io_uring", "threads", "buffered"]), text("auto"), "How small journal blocks are flushed; auto means io_uring with direct I/O on ext4 and XFS if the system allows it, else threads; buffered means threads without direct I/O";
    "data.segment_bytes", Kind::Bytes(1 << 20, (4 << 30) - 4096), Value::Number(64 << 20), "Size of one journal file, rounded down to a multiple of 4096; reduced automatically on a small volume";
    "data.min_free_bytes", Kind::Bytes(0, USIZE), Value::Number(0), "Free disk space below which producers are paused; 0 means a tenth of the volume, at most 1 GiB";
    "data.allow_damaged_messages", Kind::Flag, Value::Flag(false), "Start even if files of large messages are missing or damaged; those messages are not delivered";
    "data.checkpoint_bytes", Kind::Bytes(64 << 10, USIZE), Value::Number(Checkpoints::default().every_bytes), "Journal bytes written between checkpoints, roughly what a restart must replay";
    "data.checkpoint_interval_ms", Kind::Millis(10, U32), Value::Number(Checkpoints::default().every_us / 1000), "Time between checkpoints while data is changing";
    "data.scrub_bytes_per_second", Kind::Bytes(0, USIZE), Value::Number(4 << 20), "Read rate of the scrub, which checks stored messages in the background; 0 turns it off";
    "data.scrub_interval_ms", Kind::Millis(100, YEAR_MS), Value::Number(HOUR_MS), "Minimum time between the beginnings of two passes of the scrub";
    "store.url", Kind::Secret, text(""), "PostgreSQL URL of the store, instead of the journal in data.dir; never shown";
    "store.url_file", Kind::Text, text(""), "File that holds the URL, instead of store.url; read for each connection";
    "store.replication", Kind::Choice(&["auto", "sync", "external", "async"]), text("auto"), "How the database is replicated; auto means sync from the moment at which the database has a replica";
    "store.max_bytes", Kind::Bytes(4 << 20, 1 << 60), Value::Number(2 << 30), "Space that the messages of all nodes may take in the database before producers are paused; its volume needs twice this, plus the write-ahead log";
    "store.lease_ms", Kind::Millis(500, HOUR_MS), Value::Number(10_000), "How long a standby waits for a silent holder before it takes over";
    "store.session_grace_ms", Kind::Millis(0, HOUR_MS), Value::Number(500), "How long a standby waits for a holder whose database sessions have all ended; 0 always waits for the lease";
    "store.adopt_after_ms", Kind::Millis(0, YEAR_MS), Value::Number(30_000), "How long another node's lease must be free before this node adopts it; 0 disables adoption";
    "store.start_timeout_ms", Kind::Millis(0, YEAR_MS), Value::Number(5000), "How long a start waits for an unreachable database; a running broker waits without limit";
    "replication.members", Kind::List, Value::List(Vec::new()), "Members of a replica set as NAME=HOST:PORT, including this one, whose name is broker.name; empty for none";
    "replication.listen", Kind::Listeners("tcp"), Value::List(Vec::new()), "Listen address for the other members; empty means this member's port on all interfaces, or its address if that is loopback";
    "replication.secret", Kind::Secret, text(""), "Secret of at least 16 bytes that all members share; it is never sent or shown";
    "replication.secret_file", Kind::Text, text(""), "File that holds the secret, instead of replication.secret";
    "replication.previous_secret", Kind::Secret, text(""), "Secret that is accepted too, while the members change to a new one";
    "replication.previous_secret_file", Kind::Text, text(""), "File that holds the previous secret, instead of replication.previous_secret";
    "replication.always_tls", Kind::Flag, Value::Flag(false), "Use TLS between members on loopback too";
    "replication.time_scale", Kind::Count(1, 10), Value::Number(1), "Factor for election timeouts, leases and the waits that depend on them; it must be the same on all members";
    "replication.log_bytes", Kind::Bytes(4 << 20, 1 << 40), Value::Number(512 << 20), "Size of the replicated log, from which a member catches up without copying files; reduced automatically on a small volume";
    "replication.copy_bytes_per_second", Kind::Bytes(1 << 20, USIZE), Value::Number(128 << 20), "Rate at which a member copies files from another; what clients write meanwhile is copied at full speed";
    "amqp.listen", Kind::Endpoints, Value::List(vec!["127.0.0.1:5672".into(), "[::1]:5672".into()]), "AMQP listen addresses; port 0 picks a free port";
    "amqp.listen_tls", Kind::Listeners("amqps"), Value::List(Vec::new()), "Listen addresses for AMQP over TLS; the default port is 5671";
    "amqp.listen_ws", Kind::Listeners("ws"), Value::List(Vec::new()), "Listen addresses for AMQP over WebSocket; the default port is 5680";
    "amqp.listen_wss", Kind::Listeners("wss"), Value::List(Vec::new()), "Listen addresses for AMQP over WebSocket with TLS; the default port is 5681";
    "amqp.rabbitmq_outcomes", Kind::Flag, Value::Flag(false), "Treat AMQP 1.0 clients of the virtual host / as RabbitMQ does: undeliverable-here rejects a message of a classic or quorum queue";
    "amqp.max_connections", Kind::Count(1, U32), Value::Number(16_384), "Maximum concurrent AMQP, OpenWire and STOMP connections across all listeners";
    "openwire.listen", Kind::Listeners("nio"), Value::List(Vec::new()), "Listen addresses for OpenWire; the default port is 61616";
    "openwire.listen_tls", Kind::Listeners("ssl"), Value::List(Vec::new()), "Listen addresses for OpenWire over TLS; the default port is 61617";
    "openwire.javax_exceptions", Kind::Flag, Value::Flag(false), "Send exceptions of javax.jms instead of jakarta.jms to ActiveMQ clients 5.18.0 to 5.18.3, which do not reveal their package";
    "stomp.listen", Kind::Listeners("stomp"), Value::List(Vec::new()), "Listen addresses for STOMP, also over WebSocket; the default port is 61613";
    "stomp.listen_tls", Kind::Listeners("stomp+ssl"), Value::List(Vec::new()), "Listen addresses for STOMP with TLS, also over WebSocket; the default port is 61612";
    "stomp.rabbitmq_topics", Kind::Flag, Value::Flag(false), "Treat STOMP clients of the virtual host / as RabbitMQ does: /topic/KEY goes to amq.topic, /queue/NAME declares its queue, and reply-to subscribes to a temporary queue";
    "stomp.bare_topics", Kind::Flag, Value::Flag(false), "Read a STOMP destination without a prefix as a topic if only a topic has that name, as Artemis does";
    "auto.listen", Kind::Listeners("auto"), Value::List(Vec::new()), "Listen addresses for all messaging protocols, also over WebSocket; the default port is 61616";
    "auto.listen_tls", Kind::Listeners("auto+ssl"), Value::List(Vec::new()), "Listen addresses for all messaging protocols with TLS; the default port is 61617";
    "proxy.trusted", Kind::List, Value::List(Vec::new()), "IP addresses or networks of load balancers that may send a PROXY protocol header on messaging ports";
    "http.listen", Kind::Endpoint, text("127.0.0.1:8672"), "Listen address of the management API; port 0 picks a free port";
    "http.listen_tls", Kind::Listeners("https"), Value::List(Vec::new()), "Listen address of the management API over HTTPS; the default port is 8671";
    "http.max_connections", Kind::Count(1, U32), Value::Number(256), "Maximum concurrent HTTP connections";
    "http.allowed_origins", Kind::List, Value::List(Vec::new()), "Origins that the management API accepts besides its own, for reverse proxies; it sends no CORS headers";
    "auth.anonymous", Kind::Choice(&["off", "loopback"]), text("off"), "Where messaging clients need no account although users are configured";
    "auth.allow_plaintext", Kind::Flag, Value::Flag(false), "Accept SASL PLAIN, HTTP Basic and bearer tokens without TLS from beyond loopback";
    "auth.mechanisms", Kind::List, Value::List(["EXTERNAL", "SCRAM-SHA-256", "PLAIN"].map(String::from).into()), "SASL mechanisms that users may log in with";
    "auth.populate_user_id", Kind::Flag, Value::Flag(false), "Set JMSXUserID to the sender's name in OpenWire, Core and STOMP messages";
    "auth.failure_delay_ms", Kind::Millis(0, 5000), Value::Number(500), "Time before a failed login is answered";
    "auth.admin_user", Kind::Text, text("admin"), "Name of the first administrator";
    "auth.admin_password", Kind::Secret, text(""), "Password of the first administrator, who is added at startup if there is none; never shown";
    "auth.admin_password_file", Kind::Text, text(""), "File that holds that password, instead of auth.admin_password";
    "oidc.issuer", Kind::Text, text(""), "URL of an OpenID Connect provider whose tokens are accepted; empty for none";
    "oidc.audience", Kind::List, Value::List(Vec::new()), "Values of the audience claim, one of which a token must have";
    "oidc.audience_claim", Kind::Text, text("aud"), "Claim that names the audience of an access token, such as client_id";
    "oidc.algorithms", Kind::List, Value::List(["RS256", "PS256", "ES256", "EdDSA"].map(String::from).into()), "Signature algorithms that a token may use";
    "oidc.name_claim", Kind::Text, text("sub"), "Claim that names the user; it must be unique, and not editable by users";
    "oidc.group_claims", Kind::List, Value::List(["groups"].map(String::from).into()), "Claims whose values are matched with [[group]] tables, such as scope or realm_access.roles";
    "oidc.key_cache_ms", Kind::Millis(0, DAY_MS), Value::Number(1000), "How long downloaded keys are used for new logins without asking the provider again";
    "oidc.ca_file", Kind::Text, text(""), "Authorities that sign the provider's certificate; empty for those of the system";
    "oidc.discovery_token", Kind::Secret, text(""), "Bearer token for downloading the provider's metadata and keys; never shown";
    "oidc.discovery_token_file", Kind::Text, text(""), "File that holds that token, instead of oidc.discovery_token; read for each download";
    "oidc.client_id", Kind::Text, text(""), "Client id of the console at the provider; empty turns its single sign-on off";
    "oidc.client_secret", Kind::Secret, text(""), "Secret of that client; empty for a public client; never shown";
    "oidc.client_secret_file", Kind::Text, text(""), "File that holds the secret, instead of oidc.client_secret; read for each login";
    "oidc.scopes", Kind::List, Value::List(["profile"].map(String::from).into()), "Scopes that the console requests besides openid";
    "oidc.redirect_url", Kind::Text, text(""), "Public URL of /console/oidc/callback; empty derives it from the request";
    "ldap.url", Kind::List, Value::List(Vec::new()), "LDAP servers that check the passwords of users without an account, such as ldaps://ldap.example.com; empty for none";
    "ldap.ca_file", Kind::Text, text(""), "Authorities that sign the servers' certificates; empty for those of the system";
    "ldap.allow_plaintext", Kind::Flag, Value::Flag(false), "Use ldap:// without StartTLS beyond loopback";
    "ldap.bind_dn", Kind::Text, text(""), "DN with which the broker searches; empty searches anonymously";
    "ldap.bind_password", Kind::Secret, text(""), "Password of ldap.bind_dn; never shown";
    "ldap.bind_password_file", Kind::Text, text(""), "File that holds the password, instead of ldap.bind_password; read for each login";
    "ldap.base_dn", Kind::Text, text(""), "Subtree in which users are searched";
    "ldap.user_filter", Kind::Text, text("(uid={user})"), "Filter that finds exactly one user; {user} is the name that the client gave";
    "ldap.name_attribute", Kind::Text, text("uid"), "Attribute that names the user";
    "ldap.group_base_dn", Kind::Text, text(""), "Subtree in which groups are searched; empty for ldap.base_dn";
    "ldap.group_filter", Kind::Text, text("(member={dn})"), "Filter that finds a user's groups, with its {dn} or its name as {user}";
    "tls.cert", Kind::Text, text(""), "PEM file with the broker's certificate and any intermediate certificates";
    "tls.key", Kind::Text, text(""), "PEM file with the private key, unless that is in tls.cert";
    "tls.client_ca", Kind::Text, text(""), "PEM file with the issuers of client certificates; without it, clients are not asked for one";
    "tls.client_auth", Kind::Choice(&["optional", "required"]), text("optional"), "Whether a client certificate is optional or required, on every TLS listener";
    "websocket.allowed_origins", Kind::List, Value::List(Vec::new()), "Origins of web pages that may connect, such as https://app.example.com, or * for all";
    "websocket.max_message_bytes", Kind::Bytes(64 << 10, 1 << 30), Value::Number(16 << 20), "Maximum size of an incoming WebSocket message; an AMQP message can span several";
    "ready.file", Kind::Text, text(""), "File that is written when the broker is ready and removed when it stops; empty for none";
    "metrics.max_queues", Kind::Number(100_000), Value::Number(packhorse_http::Monitoring::default().max_queues as u64), "Maximum queues with metrics of their own; queues with dead letters and stuck queues come first";
    "traces.endpoint", Kind::Text, text(""), "OTLP/HTTP URL of an OpenTelemetry collector, such as http://localhost:4318; empty disables tracing";
    "traces.headers", Kind::Secret, text(""), "Headers for the collector as NAME=VALUE pairs, separated by commas; never shown";
    "traces.headers_file", Kind::Text, text(""), "File that holds those headers, instead of traces.headers";
    "traces.ca_file", Kind::Text, text(""), "Authorities that sign the collector's certificate; empty for those of the system";
    "log.format", Kind::Choice(&["human", "json"]), text("human"), "Log format: human or json";
    "log.level", Kind::Choice(&["error", "warn", "info", "debug"]), text("info"), "Minimum log level: error, warn, info or debug";
    "queues.auto_create", Kind::Flag, Value::Flag(broker().auto_create), "Create a queue when a client attaches to an unknown name";
    "queues.delivery_limit", Kind::Number(U32), Value::Number(broker().delivery_limit.into()), "Delivery attempts before a message is dead-lettered; 0 for no limit";
    "queues.dead_letter", Kind::Text, Value::Text(broker().dead_letter_queue), "Default dead-letter queue, created when first needed";
    "queues.expiry", Kind::Text, text(packhorse_broker::Options::default().expiry_queue.as_str()), "Default expiry queue, created when first needed";
    "queues.artemis_addresses", Kind::Flag, Value::Flag(false), "Read new names as Artemis does: ADDRESS::QUEUE is never a literal name, and a sender cannot create a queue with the name of a topic, or the reverse";
    "queues.anycast_prefixes", Kind::List, Value::List(Vec::new()), "Prefixes that mark a client's address as a queue and are removed, such as jms.queue.";
    "queues.multicast_prefixes", Kind::List, Value::List(Vec::new()), "Prefixes that mark a client's address as a topic and are removed, such as jms.topic.";
    "queues.classic_cron", Kind::Flag, Value::Flag(false), "Read the cron entries of new schedules as ActiveMQ Classic does";
    "queues.discard_expired", Kind::Flag, Value::Flag(false), "Delete expired messages instead of moving them to the expiry queue";
    "queues.count_kills_as_crashes", Kind::Flag, Value::Flag(false), "Count kills, power cuts and all aborts, like crashes during a delivery, towards dead-lettering a message as broker-crash";
    "queues.duplicate_ids", Kind::Number(500_000), Value::Number(broker().duplicate_ids.max.into()), "Number of duplicate ids (_AMQ_DUPL_ID) that each queue remembers; 0 disables detection";
    "queues.duplicate_ids_keep_ms", Kind::Millis(1000, DAY_MS), Value::Number(broker().duplicate_ids.keep_ms), "How long a duplicate id is remembered";
    "limits.max_message_bytes", Kind::Bytes(1, 1 << 40), Value::Number(broker().max_message_bytes), "Maximum message size";
    "limits.max_frame_bytes", Kind::Bytes(512, 16 << 20), Value::Number(broker().max_frame_bytes.into()), "Maximum AMQP frame size";
    "limits.max_frame_before_open_bytes", Kind::Bytes(512, 1 << 20), Value::Number(broker().max_frame_before_open_bytes.into()), "Maximum AMQP frame size up to and including the open frame";
    "limits.block_timeout_ms", Kind::Millis(100, HOUR_MS), Value::Number(packhorse_broker::Options::default().block_timeout_ms), "How long a message from a producer without an address waits for a full queue before it is rejected";
    "limits.overflow_bytes", Kind::Bytes(0, 1 << 40), Value::Number(packhorse_broker::Options::default().overflow_bytes), "How much a full queue stores above its limits for OpenWire and STOMP producers, so that their other queues keep working";
    "limits.max_queues", Kind::Count(1, U32), Value::Number(packhorse_broker::Options::default().max_queues.into()), "Maximum number of queues; existing queues always load, and a dead-letter queue can always be created";
    "limits.max_links", Kind::Count(1, 1 << 20), Value::Number(broker().max_links.into()), "Maximum links per connection";
    "limits.max_sessions", Kind::Count(1, 65_535), Value::Number(broker().max_sessions.into()), "Maximum sessions per connection";
    "limits.link_credit_max", Kind::Count(1, 1 << 20), Value::Number(broker().link_credit_max.into()), "Maximum credit of a producer link, in messages";
    "limits.link_credit_bytes", Kind::Bytes(1, 1 << 40), Value::Number(broker().link_credit_bytes), "Maximum credit of a producer link, in bytes at its average message size";
    "limits.memory_bytes", Kind::Bytes(16 << 20, 1 << 50), memory_budget(broker().memory_bytes, packhorse_os::memory_limit()), "Memory for cached messages, queues and connections across all shards";
    "limits.max_output_bytes", Kind::Bytes(64 << 10, 1 << 30), Value::Number(broker().max_output_bytes as u64), "Output buffered for a connection before deliveries to it pause";
    "limits.idle_timeout_ms", Kind::Millis(0, DAY_MS), Value::Number(broker().idle_timeout_ms.into()), "Time without traffic before an AMQP connection is closed; 0 for no timeout";
    "limits.max_handshakes", Kind::Count(1, 1 << 16), Value::Number(4096), "Maximum unfinished TLS and WebSocket handshakes; a new one evicts the oldest of the busiest address";
    "limits.handshake_timeout_ms", Kind::Millis(10, HOUR_MS), Value::Number(10_000), "Time allowed for the TLS and WebSocket handshakes of a messaging connection";
    "limits.first_byte_timeout_ms", Kind::Millis(10, HOUR_MS), Value::Number(broker().first_byte_timeout_ms.into()), "Time allowed for a new connection to send its first byte";
    "limits.sasl_timeout_ms", Kind::Millis(10, HOUR_MS), Value::Number(broker().sasl_timeout_ms.into()), "Time allowed for the SASL login, or for the open frame of a client that skips SASL";
    "limits.open_timeout_ms", Kind::Millis(0, HOUR_MS), Value::Number(broker().open_timeout_ms.into()), "Time allowed between the login and the open frame; 0 for no timeout";
    "transactions.max_staged_bytes", Kind::Bytes(64 << 10, 1 << 40), Value::Number(transactions().max_staged_bytes), "Maximum total size of the messages sent in one transaction";
    "transactions.max_memory_bytes", Kind::Bytes(1 << 20, 1 << 40), memory_budget(transactions().max_memory_bytes, packhorse_os::memory_limit()), "Memory for message bodies in all open transactions; at least 1 MiB per shard";
    "transactions.max_open_per_connection", Kind::Count(1, 1 << 20), Value::Number(transactions().max_open_per_connection.into()), "Maximum open local transactions and XA branches per connection";
    "transactions.max_branches", Kind::Count(1, 1 << 24), Value::Number(transactions().max_branches.into()), "Maximum XA branches, including those in doubt";
    "transactions.local_timeout_ms", Kind::Millis(0, YEAR_MS), Value::Number(transactions().local_timeout_ms), "Time from the first work of a local transaction until it is rolled back; 0 for no timeout";
    "transactions.branch_timeout_ms", Kind::Millis(0, YEAR_MS), Value::Number(transactions().branch_timeout_ms), "Default time before an unprepared XA branch is rolled back; 0 for no timeout";
    "transactions.max_branch_timeout_ms", Kind::Millis(0, YEAR_MS), Value::Number(transactions().max_branch_timeout_ms), "Maximum timeout that an XA branch can request; 0 for no limit";
    "transactions.remember_ms", Kind::Millis(1000, 7 * DAY_MS), Value::Number(transactions().remember_ms), "How long the outcome of a completed XA branch is kept for retries by the transaction manager";
    "transactions.max_remembered", Kind::Count(1, 1 << 24), Value::Number(transactions().max_remembered.into()), "Maximum number of XA outcomes that are kept";
    "transactions.in_doubt_alarm_ms", Kind::Millis(0, YEAR_MS), Value::Number(transactions().in_doubt_alarm_ms), "Time in doubt before an XA branch raises an alarm; 0 disables the alarm";
    "cluster.name", Kind::Text, text(""), "Name of the cluster that this node belongs to; empty for none";
    "cluster.join", Kind::Nodes, Value::List(Vec::new()), "AMQP addresses of nodes to contact first; the list may include this node";
    "cluster.advertise", Kind::Node, text(""), "Address at which other nodes, and clients that fail over, reach this one; empty for that of the AMQP listener";
    "cluster.secret", Kind::Secret, text(""), "Secret of at least 16 bytes that all nodes share; it is never sent or shown";
    "cluster.secret_file", Kind::Text, text(""), "File that holds the secret, instead of cluster.secret";
    "cluster.always_tls", Kind::Flag, Value::Flag(false), "Use TLS between nodes on loopback too";
    "cluster.tls", Kind::Flag, Value::Flag(false), "Connect to the TLS listeners of other nodes, and check their certificates; implied by an amqps:// address and by cluster.ca_file";
    "cluster.ca_file", Kind::Text, text(""), "Authorities that sign the certificates of the nodes; empty for those of the system";
    "cluster.cert_file", Kind::Text, text(""), "Client certificate, for nodes whose listeners require one";
    "cluster.key_file", Kind::Text, text(""), "Key of cluster.cert_file";
    "cluster.rejoin", Kind::Text, text(""), "Lets a restored node rejoin from another machine or address; the alarm `restored` shows the value";
    "cluster.redistribute", Kind::Flag, Value::Flag(true), "Give queues a home, and send messages to consumers on other nodes";
    "cluster.redistribution_delay_ms", Kind::Millis(0, DAY_MS), Value::Number(100), "How long a spread queue keeps its messages after its last local consumer has left; above 100, a home prefers its own consumers too";
    "cluster.core_failover", Kind::Flag, Value::Flag(true), "Tell Artemis Core clients the addresses of the other nodes, and any client those of a replica set's members; turn it off behind a balancer that ends TLS";
    "cluster.time_scale", Kind::Count(1, 10), Value::Number(1), "Factor for election timeouts, leases and the waits that depend on them; a change needs a restart";
    "cluster.silent_node_grace_ms", Kind::Millis(0, DAY_MS), Value::Number(60_000), "How long expiring messages and exclusive, auto-delete and expiring queues wait for a node that has fallen silent and may have their consumers";
    "cluster.allow_quorum_queues", Kind::Flag, Value::Flag(false), "Let journal nodes create quorum queues, although each message has only one copy";
    "lanes.return_delay_ms", Kind::Millis(0, DAY_MS), Value::Number(LaneOptions::default().return_delay_ms), "Time without a local consumer before messages may return to a broker that they came from";
    "lanes.max_bounces", Kind::Count(1, 200), Value::Number(LaneOptions::default().max_bounces.into()), "Transfers after which a message moves only to consumers that have stayed for a while";
    "lanes.reclaim_after_ms", Kind::Millis(0, YEAR_MS), Value::Number(LaneOptions::default().reclaim_after_ms), "Time before messages that an absent peer has not confirmed are delivered here, possibly twice; 0 waits for an operator";
};

/// Names that people try, and the settings that they mean.
const SYNONYMS: &[(&str, &str)] = &[
    ("disk.watermark_bytes", "data.min_free_bytes"),
    ("cluster.peers", "cluster.join"),
];

/// The setting of this name.
pub(crate) fn find(name: &str) -> Option<&'static Setting> {
    SETTINGS.iter().find(|setting| setting.name == name)
}

/// Returns the setting that the user probably meant by a mistyped `name`.
pub(crate) fn near(name: &str) -> Option<&'static str> {
    if let Some((_, meant)) = SYNONYMS.iter().find(|(synonym, _)| *synonym == name) {
        return Some(meant);
    }

    let key = |full: &'static str| full.split_once('.').map_or(full, |(_, key)| key);
    let typed = name.rsplit('.').next().unwrap_or(name);
    let candidates = SETTINGS.iter().map(|setting| {
        // A missing or wrong section counts as one edit.
        let by_key = distance(typed, key(setting.name)) + 1;
        (distance(name, setting.name).min(by_key), setting.name)
    });

    let (edits, nearest) = candidates.min()?;
    if edits <= 1 + name.len() / 4 {
        Some(nearest)
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_number_of_shards_follows_cores_and_memory() {
        assert_eq!(shards_for(64, None), 16);
        assert_eq!(shards_for(64, Some(1 << 30)), 2);
        assert_eq!(shards_for(64, Some(128 << 20)), 1);
        assert_eq!(shards_for(8, Some(64 << 30)), 4);
    }

    #[test]
    fn every_default_is_of_its_kind_and_every_name_is_a_section_and_a_key() {
        for setting in SETTINGS {
            let value = (setting.default)();
            assert!(setting.kind.admits(&value), "{}: {value}", setting.name);
            assert_eq!(setting.name.split('.').count(), 2, "{}", setting.name);
            assert_eq!(setting.name, setting.name.to_lowercase());
            assert_eq!(
                SETTINGS.iter().filter(|s| s.name == setting.name).count(),
                1,
                "{} twice",
                setting.name
            );
            assert!(
                SYNONYMS.iter().all(|(synonym, _)| *synonym != setting.name),
                "{} is there",
                setting.name
            );
        }
    }

    #[test]
    fn default_memory_budgets_follow_the_cgroup_limit() {
        for (limit_mib, budget_mib) in [
            (None, 256),
            (Some(8192), 256),
            (Some(256), 64),
            (Some(32), 16),
        ] {
            assert_eq!(
                memory_budget(256 << 20, limit_mib.map(|mib| mib << 20)),
                Value::Number(budget_mib << 20)
            );
        }
    }

    #[test]
    fn a_wrong_name_is_answered_by_the_nearest() {
        assert_eq!(
            near("limits.max_frame_byte"),
            Some("limits.max_frame_bytes")
        );
        assert_eq!(near("limit.max_links"), Some("limits.max_links"));
        assert_eq!(near("amqp.max_links"), Some("limits.max_links"));
        assert_eq!(near("data.directory"), None);
        assert_eq!(near("zzzzzzzzz"), None);
    }
}
