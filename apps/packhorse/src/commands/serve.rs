//! `packhorse serve`, and how its flags become settings.

use crate::{CommandResult, End, input};
use clap::Args;
use packhorse_http::DefinitionsFile;
use packhorse_runtime::{Effective, Flags, Mistake, ServeConfig, Value};
use std::path::{Path, PathBuf};

/// The flags of `serve`: the settings, and two that only the command line can give.
#[derive(Args)]
pub(crate) struct Start {
    /// For tests: keep the data in a new directory below TMPDIR, and remove it when the broker stops
    #[arg(long)]
    temporary: bool,
    /// Import this TOML file or RabbitMQ's definitions.json before serving; a bad line stops the start
    #[arg(long, value_name = "FILE")]
    definitions: Option<PathBuf>,
    #[command(flatten)]
    settings: Serve,
}

/// Flags of the broker; each is a setting, see `packhorse config show`.
#[derive(Args, Default)]
pub(crate) struct Serve {
    /// Configuration file in TOML format
    #[arg(long, value_name = "FILE", env = "PACKHORSE_CONFIG")]
    pub(crate) config: Option<PathBuf>,
    /// Data directory [data.dir]
    #[arg(long, value_name = "DIR")]
    pub(crate) data: Option<PathBuf>,
    /// Use PostgreSQL instead of a data directory; a second process of the same --node is a standby [store.url]
    #[arg(long, value_name = "URL", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub(crate) store: Option<String>,
    /// AMQP listen address, such as localhost:5672; repeatable; port 0 picks a free port [amqp.listen]
    #[arg(long, value_name = "ADDR:PORT")]
    pub(crate) listen: Vec<String>,
    /// Listen address of the management API, such as localhost:8672 [http.listen]
    #[arg(long, value_name = "ADDR:PORT")]
    pub(crate) http: Option<String>,
    /// Listen address for AMQP over TLS, such as 0.0.0.0:5671; repeatable [amqp.listen_tls]
    #[arg(long, value_name = "ADDR:PORT")]
    pub(crate) listen_tls: Vec<String>,
    /// Listen address for AMQP over WebSocket; repeatable [amqp.listen_ws]
    #[arg(long, value_name = "ADDR:PORT")]
    pub(crate) listen_ws: Vec<String>,
    /// Listen address for AMQP over WebSocket with TLS; repeatable [amqp.listen_wss]
    #[arg(long, value_name = "ADDR:PORT")]
    pub(crate) listen_wss: Vec<String>,
    /// Listen address for OpenWire, such as localhost:61616; repeatable [openwire.listen]
    #[arg(long, value_name = "ADDR:PORT")]
    pub(crate) openwire: Vec<String>,
    /// Listen address for OpenWire over TLS, such as 0.0.0.0:61617; repeatable [openwire.listen_tls]
    #[arg(long, value_name = "ADDR:PORT")]
    pub(crate) openwire_tls: Vec<String>,
    /// Listen address for STOMP, also over WebSocket, such as localhost:61613; repeatable [stomp.listen]
    #[arg(long, value_name = "ADDR:PORT")]
    pub(crate) stomp: Vec<String>,
    /// Listen address for STOMP with TLS, also over WebSocket; repeatable [stomp.listen_tls]
    #[arg(long, value_name = "ADDR:PORT")]
    pub(crate) stomp_tls: Vec<String>,
    /// Listen address for all messaging protocols on one port; repeatable [auto.listen]
    #[arg(long, value_name = "ADDR:PORT")]
    pub(crate) listen_auto: Vec<String>,
    /// Listen address for all messaging protocols with TLS; repeatable [auto.listen_tls]
    #[arg(long, value_name = "ADDR:PORT")]
    pub(crate) listen_auto_tls: Vec<String>,
    /// Listen address of the management API over HTTPS, such as 0.0.0.0:8671 [http.listen_tls]
    #[arg(long, value_name = "ADDR:PORT")]
    pub(crate) https: Option<String>,
    /// PEM file with the broker's certificate and any intermediate certificates [tls.cert]
    #[arg(long, value_name = "FILE")]
    pub(crate) tls_cert: Option<String>,
    /// PEM file with the private key, unless that is in the certificate file [tls.key]
    #[arg(long, value_name = "FILE")]
    pub(crate) tls_key: Option<String>,
    /// PEM file with the issuers of client certificates [tls.client_ca]
    #[arg(long, value_name = "FILE")]
    pub(crate) tls_client_ca: Option<String>,
    /// File to write when the broker is ready [ready.file]
    #[arg(long, value_name = "FILE")]
    pub(crate) ready_file: Option<PathBuf>,
    /// Name of this broker, unique within its cluster [broker.name]
    #[arg(long, value_name = "NAME")]
    pub(crate) node: Option<String>,
    /// All members of this broker's replica set, separated by commas; repeatable; needs --node and replication.secret [replication.members]
    #[arg(long, value_name = "NAME=HOST:PORT", value_delimiter = ',')]
    pub(crate) replicas: Vec<String>,
    /// Cluster to belong to; needs cluster.secret, for example from PACKHORSE_CLUSTER__SECRET [cluster.name]
    #[arg(long, value_name = "NAME")]
    pub(crate) cluster: Option<String>,
    /// AMQP address of another node of the cluster; repeatable [cluster.join]
    #[arg(long, value_name = "HOST:PORT", num_args = 1..)]
    pub(crate) join: Vec<String>,
    /// Address at which other nodes, and clients that fail over, reach this one [cluster.advertise]
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) advertise: Option<String>,
    /// Number of threads that own queues and connections [broker.shards]
    #[arg(long, value_name = "N")]
    pub(crate) shards: Option<u64>,
    /// Log format: human or json [log.format]
    #[arg(long, value_name = "FORMAT")]
    pub(crate) log_format: Option<String>,
    /// Minimum log level: error, warn, info or debug [log.level]
    #[arg(long, value_name = "LEVEL")]
    pub(crate) log_level: Option<String>,
    /// Override any setting, such as limits.memory_bytes=1GiB; repeatable; `packhorse config show` lists them
    #[arg(long, value_name = "SECTION.KEY=VALUE")]
    pub(crate) set: Vec<String>,
}

pub(crate) fn serve(args: &Start) -> CommandResult {
    #[cfg(feature = "planted")]
    crate::planted::choose().map_err(Mistake)?;
    packhorse_os::disable_huge_pages();
    packhorse_runtime::keep_configuration();

    let mut settings = effective(&args.settings)?;
    if args.temporary {
        settings.make_temporary()?;
    }
    if let Some(file) = &args.definitions {
        settings.import_at_start(read_definitions(file)?)?;
    }

    let config = ServeConfig::new(settings)?;
    let exit = packhorse_runtime::serve(config);
    Err(End::Code(exit.code()))
}

/// Reads and checks the file. Like any mistake in the configuration, a bad one ends the start
/// before it has created anything.
fn read_definitions(file: &Path) -> Result<DefinitionsFile, End> {
    let text = match input::read_text(file, input::Limit::DEFINITIONS) {
        Err(End::Refused(why)) => return Err(Mistake(why).into()),
        result => result?,
    };
    let name = file.display().to_string();
    Ok(DefinitionsFile::parse(name, text).map_err(Mistake)?)
}

/// Returns the environment variables. Fails if the value of a setting is not UTF-8.
pub(crate) fn environment() -> Result<Vec<(String, String)>, Mistake> {
    let mut variables = Vec::new();
    for (name, value) in std::env::vars_os() {
        let name = name.to_string_lossy().into_owned();
        if name.starts_with("PACKHORSE_") && name.contains("__") && value.to_str().is_none() {
            return Err(Mistake(format!("environment {name}: must be UTF-8")));
        }
        variables.push((name, value.to_string_lossy().into_owned()));
    }
    Ok(variables)
}

/// Combines the flags with the configuration file and the environment.
pub(crate) fn effective(args: &Serve) -> Result<Effective, Mistake> {
    let mut flags = Flags {
        config: args.config.clone(),
        values: Vec::new(),
    };
    let path = |path: &Option<PathBuf>| {
        path.as_ref()
            .map(|path| path.to_string_lossy().into_owned())
    };
    for (name, flag, value) in [
        ("data.dir", "--data", &path(&args.data)),
        ("http.listen", "--http", &args.http),
        ("ready.file", "--ready-file", &path(&args.ready_file)),
        ("store.url", "--store", &args.store),
        ("broker.name", "--node", &args.node),
        ("cluster.name", "--cluster", &args.cluster),
        (
            "cluster.join",
            "--join",
            &(!args.join.is_empty()).then(|| args.join.join(" ")),
        ),
        ("cluster.advertise", "--advertise", &args.advertise),
        ("log.format", "--log-format", &args.log_format),
        ("log.level", "--log-level", &args.log_level),
        ("http.listen_tls", "--https", &args.https),
        ("tls.cert", "--tls-cert", &args.tls_cert),
        ("tls.key", "--tls-key", &args.tls_key),
        ("tls.client_ca", "--tls-client-ca", &args.tls_client_ca),
    ] {
        if let Some(value) = value {
            flags.set(name, Value::Text(value.clone()), &format!("{flag} {value}"));
        }
    }

    for (name, flag, addresses) in [
        ("amqp.listen", "--listen", &args.listen),
        ("amqp.listen_tls", "--listen-tls", &args.listen_tls),
        ("amqp.listen_ws", "--listen-ws", &args.listen_ws),
        ("amqp.listen_wss", "--listen-wss", &args.listen_wss),
        ("openwire.listen", "--openwire", &args.openwire),
        ("openwire.listen_tls", "--openwire-tls", &args.openwire_tls),
        ("stomp.listen", "--stomp", &args.stomp),
        ("stomp.listen_tls", "--stomp-tls", &args.stomp_tls),
        ("auto.listen", "--listen-auto", &args.listen_auto),
        (
            "auto.listen_tls",
            "--listen-auto-tls",
            &args.listen_auto_tls,
        ),
    ] {
        if !addresses.is_empty() {
            let written = addresses
                .iter()
                .map(|address| format!("{flag} {address}"))
                .collect::<Vec<_>>()
                .join(" ");
            flags.set(name, Value::List(addresses.clone()), &written);
        }
    }

    if !args.replicas.is_empty() {
        let written = format!("--replicas {}", args.replicas.join(","));
        let members = Value::List(args.replicas.clone());
        flags.set("replication.members", members, &written);
    }
    if let Some(shards) = args.shards {
        flags.set(
            "broker.shards",
            Value::Number(shards),
            &format!("--shards {shards}"),
        );
    }
    for assignment in &args.set {
        flags.set_text(assignment)?;
    }

    Effective::gather(&flags, environment()?)
}
