//! The typed configuration of `serve`, and the rules that involve several settings.

use crate::endpoint::Endpoint;
use crate::load::{Effective, Mistake, Origin};
use crate::network::{self, Reachable};
use crate::{addresses, paths};
use packhorse_broker::{Config, IdBounds, Options, TransactionConfig};
use packhorse_journal::Checkpoints;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

/// The journal writes in units of this size.
const SEGMENT_ALIGNMENT: u64 = 4096;
/// The longest `broker.name`. It is part of the AMQP open frame, which must fit in 512 bytes.
const MAX_NAME_BYTES: usize = 255;

/// The format of log lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// Plain text.
    Human,
    /// One JSON object per line.
    Json,
}

/// The validated configuration of `serve`.
#[derive(Clone, Debug)]
pub struct ServeConfig {
    /// The broker's own settings.
    pub broker: Config,
    /// The data directory.
    pub data: PathBuf,
    /// Size of a journal segment, bytes.
    pub segment_bytes: u64,
    /// When checkpoints are taken.
    pub checkpoints: Checkpoints,
    /// AMQP listeners.
    pub amqp: Vec<SocketAddr>,
    /// Whether `amqp` is the default. If so, an address family that the machine lacks is skipped.
    pub amqp_by_default: bool,
    /// Maximum concurrent messaging connections.
    pub max_connections: usize,
    /// The HTTP listener.
    pub http: SocketAddr,
    /// Maximum concurrent HTTP connections.
    pub http_max_connections: usize,
    /// The file to write when the broker is ready.
    pub ready_file: Option<PathBuf>,
    /// The format of log lines.
    pub log_format: LogFormat,
    /// The minimum log level.
    pub log_level: tracing::Level,
    /// Every value with its origin.
    pub effective: Effective,
}

impl ServeConfig {
    /// Checks only that each number is within its range.
    ///
    /// # Errors
    /// Names the first setting that is not.
    pub fn check_ranges(effective: &Effective) -> Result<(), Mistake> {
        check_ranges(effective)
    }

    /// Validates the settings. An error names the setting, the rule and the value.
    pub fn new(effective: Effective) -> Result<ServeConfig, Mistake> {
        check_ranges(&effective)?;
        crate::temporary::check_settings(&effective)?;
        addresses::target(effective.text("queues.expiry"))
            .map_err(|why| invalid(&effective, "queues.expiry", why))?;
        let broker = broker(&effective);
        check_broker(&effective, &broker)?;
        crate::replica::check_settings(&effective)?;

        let amqp = crate::listeners::amqp_addresses(&effective)?;
        let http = listen_addresses(
            &effective,
            "http.listen",
            &[effective.text("http.listen").into()],
            8672,
        )?[0];
        if http.port() != 0 && amqp.contains(&http) {
            let rule = format!(
                "must differ from amqp.listen ({})",
                effective.origin("amqp.listen")
            );
            return Err(invalid(&effective, "http.listen", rule));
        }
        crate::listeners::check(&effective, &amqp, http)?;

        // These options are built again when they are needed. Here only their errors matter.
        crate::tls::options(&effective)?;
        crate::users::policy(&effective)?;
        crate::monitoring::options(&effective)?;
        network::options(
            &effective,
            &Reachable {
                plain: amqp.clone(),
                tls: crate::listeners::AMQPS.addresses(&effective)?,
            },
        )?;

        let data = PathBuf::from(effective.text("data.dir"));
        if data.as_os_str().is_empty() {
            return Err(invalid(&effective, "data.dir", "must name a directory"));
        }
        let ready_file = effective.optional_text("ready.file").map(PathBuf::from);
        if let Some(file) = &ready_file {
            paths::check_replaceable(file, &data)
                .map_err(|error| invalid(&effective, "ready.file", error))?;
        }

        Ok(ServeConfig {
            data,
            segment_bytes: effective.number("data.segment_bytes") / SEGMENT_ALIGNMENT
                * SEGMENT_ALIGNMENT,
            checkpoints: Checkpoints {
                every_bytes: effective.number("data.checkpoint_bytes"),
                every_us: effective.number("data.checkpoint_interval_ms") * 1000,
                ..Checkpoints::default()
            },
            amqp,
            amqp_by_default: *effective.origin("amqp.listen") == Origin::Default,
            max_connections: effective.number("amqp.max_connections") as usize,
            http,
            http_max_connections: effective.number("http.max_connections") as usize,
            ready_file,
            log_format: if effective.text("log.format") == "json" {
                LogFormat::Json
            } else {
                LogFormat::Human
            },
            log_level: effective
                .text("log.level")
                .parse()
                .expect("the table has tracing's words"),
            broker,
            effective,
        })
    }

    /// Checks that this user can load the certificate, and create the data directory and ready
    /// file. Creates nothing.
    pub fn check_paths(&self) -> Result<(), Mistake> {
        if !crate::postgres::is_configured(&self.effective) {
            paths::check_data_dir(&self.data)
                .map_err(|error| invalid(&self.effective, "data.dir", error))?;
        }
        crate::tls::load(&self.effective)?;
        crate::users::check_files(&self.effective)?;

        let Some(file) = &self.ready_file else {
            return Ok(());
        };
        paths::check_creatable(file, &self.data)
            .map_err(|error| invalid(&self.effective, "ready.file", error))
    }

    /// Returns the limit for busy polling. It is zero on a single core, where a polling thread
    /// would only delay the one that it waits for.
    pub(crate) fn busy_poll(&self) -> Duration {
        let has_cores = std::thread::available_parallelism().is_ok_and(|cores| cores.get() > 1);
        if has_cores {
            Duration::from_micros(self.effective.number("broker.busy_poll_us"))
        } else {
            Duration::ZERO
        }
    }

    pub(crate) fn shutdown_timeout(&self) -> Duration {
        Duration::from_millis(self.effective.number("broker.shutdown_timeout_ms"))
    }
}

pub(crate) fn invalid(effective: &Effective, name: &str, rule: impl std::fmt::Display) -> Mistake {
    let (value, origin) = effective.get(name);
    Mistake(format!("{origin}: {name} = {value}: {rule}"))
}

fn check_broker(effective: &Effective, broker: &Config) -> Result<(), Mistake> {
    if crate::postgres::database(effective)?.is_some() && broker.broker_name.trim().is_empty() {
        let rule = "must not be empty, because it names the node in the database";
        return Err(invalid(effective, "broker.name", rule));
    }
    if broker.broker_name.len() > MAX_NAME_BYTES {
        let origin = effective.origin("broker.name");
        let length = broker.broker_name.len();
        return Err(Mistake(format!(
            "{origin}: broker.name must be at most {MAX_NAME_BYTES} bytes, got {length}"
        )));
    }

    broker
        .check()
        .and_then(|()| broker_options(effective).check())
        .map_err(|error| Mistake(format!("{}: {error}", effective.origin(error.setting))))
}

fn check_ranges(effective: &Effective) -> Result<(), Mistake> {
    for (setting, value, _) in effective.iter() {
        if let Some((min, max)) = setting.kind.range()
            && !setting.kind.admits(value)
        {
            // A maximum that only reflects the width of an integer does not help with a value that
            // is too small.
            let only_minimum =
                effective.number(setting.name) < min && [u32::MAX.into(), u64::MAX].contains(&max);
            let rule = if only_minimum {
                format!("must be at least {min}")
            } else {
                format!("must be {min} to {max}")
            };
            return Err(invalid(effective, setting.name, rule));
        }
    }
    Ok(())
}

pub(crate) fn broker_options(effective: &Effective) -> Options {
    let mut options = Options {
        block_timeout_ms: effective.number("limits.block_timeout_ms"),
        overflow_bytes: effective.number("limits.overflow_bytes"),
        javax_exceptions: effective.flag("openwire.javax_exceptions"),
        populates_user_id: effective.flag("auth.populate_user_id"),
        classic_cron: effective.flag("queues.classic_cron"),
        stomp_rabbitmq_topics: effective.flag("stomp.rabbitmq_topics"),
        stomp_bare_topics: effective.flag("stomp.bare_topics"),
        is_unoptimized: crate::IS_UNOPTIMIZED,
        amqp_rabbitmq_outcomes: effective.flag("amqp.rabbitmq_outcomes"),
        artemis_addresses: effective.flag("queues.artemis_addresses"),
        tracing: crate::monitoring::is_tracing(effective),
        moved_connections_per_queue: effective.number("broker.moved_connections_per_queue") as u32,
        max_queues: effective.number("limits.max_queues") as u32,
        ..Options::default()
    };
    options.prefixes.anycast = effective.list("queues.anycast_prefixes").to_vec();
    options.prefixes.multicast = effective.list("queues.multicast_prefixes").to_vec();
    options.expiry_queue =
        addresses::target(effective.text("queues.expiry")).unwrap_or(options.expiry_queue);
    options.discard_expired = effective.flag("queues.discard_expired");
    options.addresses = addresses::rules(effective);
    options
}

fn broker(effective: &Effective) -> Config {
    let narrow = |name: &str| effective.number(name) as u32;
    Config {
        broker_name: effective.text("broker.name").into(),
        shards: effective.number("broker.shards") as u16,
        max_message_bytes: effective.number("limits.max_message_bytes"),
        max_frame_bytes: narrow("limits.max_frame_bytes"),
        max_frame_before_open_bytes: narrow("limits.max_frame_before_open_bytes"),
        max_links: narrow("limits.max_links"),
        max_sessions: effective.number("limits.max_sessions") as u16,
        link_credit_max: narrow("limits.link_credit_max"),
        link_credit_bytes: effective.number("limits.link_credit_bytes"),
        memory_bytes: effective.number("limits.memory_bytes"),
        max_output_bytes: effective.number("limits.max_output_bytes") as usize,
        idle_timeout_ms: narrow("limits.idle_timeout_ms"),
        first_byte_timeout_ms: narrow("limits.first_byte_timeout_ms"),
        sasl_timeout_ms: narrow("limits.sasl_timeout_ms"),
        open_timeout_ms: narrow("limits.open_timeout_ms"),
        delivery_limit: narrow("queues.delivery_limit"),
        dead_letter_queue: effective.text("queues.dead_letter").into(),
        auto_create: effective.flag("queues.auto_create"),
        duplicate_ids: IdBounds {
            max: narrow("queues.duplicate_ids"),
            keep_ms: effective.number("queues.duplicate_ids_keep_ms"),
        },
        all_duplicate_ids: Config::default().all_duplicate_ids,
        transactions: TransactionConfig {
            max_staged_bytes: effective.number("transactions.max_staged_bytes"),
            max_memory_bytes: effective.number("transactions.max_memory_bytes"),
            max_open_per_connection: narrow("transactions.max_open_per_connection"),
            max_branches: narrow("transactions.max_branches"),
            local_timeout_ms: effective.number("transactions.local_timeout_ms"),
            branch_timeout_ms: effective.number("transactions.branch_timeout_ms"),
            max_branch_timeout_ms: effective.number("transactions.max_branch_timeout_ms"),
            remember_ms: effective.number("transactions.remember_ms"),
            max_remembered: narrow("transactions.max_remembered"),
            in_doubt_alarm_ms: effective.number("transactions.in_doubt_alarm_ms"),
        },
    }
}

/// Resolves the entries of a listen setting to at least one address, without duplicates.
pub(crate) fn listen_addresses(
    effective: &Effective,
    name: &str,
    entries: &[String],
    default_port: u16,
) -> Result<Vec<SocketAddr>, Mistake> {
    let mut addresses = Vec::new();
    for entry in entries {
        let refuse = |rule: &str| {
            Mistake(format!(
                "{}: {name} = {entry}: {rule}",
                effective.origin(name)
            ))
        };

        let endpoint = Endpoint::parse(entry).expect("checked by the setting's kind");
        let resolved = endpoint
            .resolve(default_port)
            .map_err(|error| refuse(&format!("cannot resolve the host: {error}")))?;
        for address in resolved {
            if !address.ip().is_loopback() {
                crate::users::require_user(effective).map_err(|rule| refuse(&rule))?;
            }
            // Addresses with port 0 are no duplicates, because each gets its own port.
            if address.port() == 0 || !addresses.contains(&address) {
                addresses.push(address);
            }
        }
    }
    Ok(addresses)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::load::Flags;

    fn with(assignment: &str) -> Result<ServeConfig, Mistake> {
        let mut flags = Flags::default();
        flags.set_text(assignment)?;
        ServeConfig::new(Effective::gather(&flags, [])?)
    }

    #[test]
    fn defaults_are_those_of_the_specification() {
        let config = ServeConfig::new(Effective::defaults()).unwrap();
        assert_eq!(config.data, PathBuf::from("./packhorse-data"));
        assert_eq!(
            config.amqp,
            [
                "127.0.0.1:5672".parse().unwrap(),
                "[::1]:5672".parse::<SocketAddr>().unwrap()
            ]
        );
        assert!(config.amqp_by_default);
        assert_eq!(config.http, "127.0.0.1:8672".parse().unwrap());
        assert_eq!(
            Config {
                shards: 1,
                ..config.broker
            },
            Config::default()
        );
        assert_eq!(config.log_level, tracing::Level::INFO);
        assert_eq!(config.checkpoints, Checkpoints::default());
        assert_eq!(
            (config.checkpoints.every_bytes, config.checkpoints.every_us),
            (256 << 20, 60_000_000)
        );
    }

    #[test]
    fn listening_beyond_loopback_is_refused_with_the_reason() {
        for assignment in [
            "amqp.listen=0.0.0.0:5672",
            "http.listen=[::]:0",
            "amqp.listen=127.0.0.1:1,10.1.2.3:2",
        ] {
            let sentence = with(assignment).unwrap_err().0;
            assert!(sentence.contains("needs a configured user"), "{sentence}");
        }
        assert!(with("amqp.listen=127.9.9.9:0").is_ok());
        assert!(with("amqp.listen=[::ffff:127.0.0.1]:0").is_ok());
    }

    #[test]
    fn openwire_and_stomp_listeners_follow_the_rules_of_amqp() {
        for section in ["openwire", "stomp"] {
            for (assignment, rule) in [
                ("listen=0.0.0.0:0", "needs a configured user"),
                ("listen=5672", "another port than amqp.listen"),
                ("listen_tls=0", "needs a certificate"),
            ] {
                let sentence = with(&format!("{section}.{assignment}")).unwrap_err().0;
                assert!(sentence.contains(rule), "{sentence}");
            }
            assert!(with(&format!("{section}.listen=tcp://localhost")).is_ok());
        }
    }

    #[test]
    fn bounds_name_origin_setting_and_rule() {
        assert_eq!(
            with("broker.shards=65").unwrap_err().0,
            "flag --set broker.shards=65: broker.shards = 65: must be 1 to 64"
        );
        assert_eq!(
            with("http.max_connections=0").unwrap_err().0,
            "flag --set http.max_connections=0: http.max_connections = 0: must be at least 1"
        );
        assert!(
            with("data.checkpoint_bytes=65535")
                .unwrap_err()
                .0
                .ends_with("must be at least 65536")
        );
        assert_eq!(
            with("data.checkpoint_interval_ms=10")
                .unwrap()
                .checkpoints
                .every_us,
            10_000
        );
        assert!(
            with("queues.dead_letter=")
                .unwrap_err()
                .0
                .contains("queues.dead_letter")
        );
        assert!(with("data.dir=").is_err());
        assert_eq!(
            with("transactions.remember_ms=999").unwrap_err().0,
            "flag --set transactions.remember_ms=999: transactions.remember_ms = 999: must be 1000 to 604800000"
        );
        let config = with("transactions.in_doubt_alarm_ms=5")
            .unwrap()
            .broker
            .transactions;
        assert_eq!(
            config,
            TransactionConfig {
                in_doubt_alarm_ms: 5,
                ..TransactionConfig::default()
            }
        );
    }

    #[test]
    fn the_journal_accepts_every_valid_segment_size() {
        let (min, max) = crate::settings::find("data.segment_bytes")
            .unwrap()
            .kind
            .range()
            .unwrap();
        for bytes in [min, min + 1, 10_000_000, max - 1, max] {
            let config = with(&format!("data.segment_bytes={bytes}")).unwrap();
            assert_eq!(
                packhorse_disk::check_segment_bytes(config.segment_bytes),
                Ok(())
            );
        }
    }

    #[test]
    fn every_setting_that_the_broker_checks_is_in_the_table() {
        // `Config::check` names settings; each is looked up for its origin.
        let bad = Config {
            shards: 0,
            ..Config::default()
        };
        assert!(crate::settings::find(bad.check().unwrap_err().setting).is_some());
    }
}
