//! `/metrics`: the statistics of `/api/v1/status` in the Prometheus text format.
//!
//! Every label has a bounded number of values, so that clients cannot increase the number of series
//! at will.

mod network;
mod nodes;
mod queues;
mod redundancy;
mod replicas;
mod retention;
mod topics;

use crate::{CompactionStatus, DiskStatus, ProcessStatus, ScrubStatus};
pub(crate) use network::Network;
pub(crate) use nodes::NodeSeries;
use packhorse_api::retention::RetainedSpace;
use packhorse_api::status::Redundancy;
use packhorse_broker::{Alarm, DiscardReason, QueueInDoubt, ShardReport, Survey};
use packhorse_model::SortedSet;
use prometheus_client::collector::Collector;
pub(crate) use prometheus_client::encoding::prometheus_text::CONTENT_TYPE;
use prometheus_client::encoding::{
    DescriptorEncoder, EncodeCounterValue, EncodeGaugeValue, NoLabelSet, prometheus_text,
};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;
pub(crate) use replicas::ReplicaSeries;
use std::fmt;
pub(crate) use topics::Topics;

/// Facts about the process that no shard reports.
#[derive(Debug, Default)]
pub(crate) struct ProcessInfo {
    pub(crate) version: &'static str,
    pub(crate) uptime_ms: u64,
    pub(crate) shards: u16,
    /// When the TLS certificate expires, in seconds since the Unix epoch.
    pub(crate) certificate_expiry: Option<u64>,
    /// The replication mode, and the standbys and replicas.
    pub(crate) redundancy: Option<(String, Redundancy)>,
    pub(crate) replicas: Option<ReplicaSeries>,
    /// What all shards retain.
    pub(crate) retention: Option<RetainedSpace>,
    pub(crate) disk: Option<DiskStatus>,
    pub(crate) process: ProcessStatus,
    pub(crate) compaction: Option<CompactionStatus>,
    pub(crate) scrub: Option<ScrubStatus>,
}

pub(crate) fn render(
    about: ProcessInfo,
    mut report: ShardReport,
    network: Option<Network>,
    topics: Option<Topics>,
    survey: Option<Survey>,
    nodes: Option<NodeSeries>,
) -> String {
    // Counters must not fall when a queue is deleted.
    if let Some(survey) = &survey {
        report.totals.add(&survey.deleted);
    }

    encode(Snapshot {
        about,
        alarms: codes(&report.alarms),
        report: Some(report),
        survey,
        network,
        topics,
        nodes,
    })
}

/// A standby has no shards to ask, and reports only on its process.
pub(crate) fn render_standby(about: ProcessInfo, alarms: &[Alarm]) -> String {
    encode(Snapshot {
        about,
        alarms: codes(alarms),
        ..Snapshot::default()
    })
}

fn codes(alarms: &[Alarm]) -> SortedSet<&'static str> {
    alarms.iter().map(|alarm| alarm.code).collect()
}

fn encode(snapshot: Snapshot) -> String {
    let mut registry = Registry::with_prefix("packhorse");
    let mut text = String::new();
    registry.register_collector(Box::new(snapshot));
    prometheus_text::encode(&mut text, &registry).expect("writing to a string cannot fail");
    text
}

/// Returns a scrape of an empty broker, which has the `HELP` and `TYPE` lines of every metric.
pub fn describe_metrics() -> String {
    let redundancy = Redundancy {
        replication_lag_bytes: Some(0),
        ..Redundancy::default()
    };
    let process = ProcessStatus {
        resident_bytes: Some(0),
        memory_limit_bytes: Some(0),
        open_descriptors: Some(0),
        descriptor_limit: Some(0),
    };

    let about = ProcessInfo {
        process,
        redundancy: Some(("sync".into(), redundancy)),
        version: packhorse_model::broker_version!(),
        replicas: Some(ReplicaSeries::default()),
        certificate_expiry: Some(0),
        retention: Some(RetainedSpace::default()),
        disk: Some(DiskStatus::default()),
        compaction: Some(CompactionStatus::default()),
        scrub: Some(ScrubStatus::default()),
        ..ProcessInfo::default()
    };

    render(
        about,
        ShardReport::default(),
        Some(Network::default()),
        Some(Topics::default()),
        Some(Survey::default()),
        Some(NodeSeries::default()),
    )
}

/// The values of one scrape.
#[derive(Debug, Default)]
struct Snapshot {
    about: ProcessInfo,
    report: Option<ShardReport>,
    alarms: SortedSet<&'static str>,
    survey: Option<Survey>,
    network: Option<Network>,
    topics: Option<Topics>,
    nodes: Option<NodeSeries>,
}

impl Collector for Snapshot {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let Snapshot {
            about,
            report,
            alarms,
            survey,
            network,
            topics,
            nodes,
        } = self;

        let out = &mut encoder;
        let is_standby = report.is_none();
        process(out, about, is_standby)?;

        let alarm_help = "1 for each active alarm code; absent when the alarm is inactive";
        let alarms = &mut alarms.iter().map(|code| (*code, 1));
        let Some(report) = report else {
            return labeled(out, "alarm", alarm_help, "code", alarms);
        };

        resources(out, about, report)?;
        queues(out, report)?;
        discards(out, report)?;
        transactions(out, report)?;
        store(out, report)?;
        directory(out, about)?;
        labeled(out, "alarm", alarm_help, "code", alarms)?;

        if let Some(space) = &about.retention {
            retention::encode(out, space)?;
        }
        if let Some(survey) = survey {
            queues::encode(out, survey)?;
        }
        if let Some(network) = network {
            network::encode(out, network)?;
        }
        if let Some(nodes) = nodes {
            nodes.encode(out)?;
        }
        if let Some(topics) = topics {
            topics::encode(out, topics)?;
        }
        Ok(())
    }
}

/// Encodes an unlabeled metric: a counter if its name ends in `_total`, otherwise a gauge.
fn metric(
    out: &mut DescriptorEncoder<'_>,
    name: &str,
    help: &str,
    value: impl EncodeCounterValue + EncodeGaugeValue,
) -> fmt::Result {
    match name.strip_suffix("_total") {
        Some(name) => out
            .encode_descriptor(name, help, None, MetricType::Counter)?
            .encode_counter::<NoLabelSet, _, f64>(&value, None),
        None => out
            .encode_descriptor(name, help, None, MetricType::Gauge)?
            .encode_gauge(&value),
    }
}

/// Like [`metric`], with one series for each value of a label.
fn labeled(
    out: &mut DescriptorEncoder<'_>,
    name: &str,
    help: &str,
    label: &str,
    values: &mut dyn Iterator<Item = (&str, u64)>,
) -> fmt::Result {
    let counter = name.strip_suffix("_total");
    let kind = if counter.is_some() {
        MetricType::Counter
    } else {
        MetricType::Gauge
    };

    let mut family = out.encode_descriptor(counter.unwrap_or(name), help, None, kind)?;
    for (text, value) in values {
        let labels = [(label, text)];
        let mut series = family.encode_family(&labels)?;
        match counter {
            Some(_) => series.encode_counter::<NoLabelSet, _, f64>(&value, None)?,
            None => series.encode_gauge(&value)?,
        }
    }
    Ok(())
}

/// Encodes the metrics that a standby has too.
fn process(out: &mut DescriptorEncoder<'_>, about: &ProcessInfo, is_standby: bool) -> fmt::Result {
    let help = "Broker version as a label; the value is always 1";
    let versions = &mut [(about.version, 1)].into_iter();
    labeled(out, "info", help, "version", versions)?;

    let help = "Time since the broker started, in seconds";
    metric(out, "uptime_seconds", help, about.uptime_ms as f64 / 1e3)?;

    let help = "1 while this process is a standby, which has no broker metrics";
    metric(out, "standby", help, u64::from(is_standby))?;

    let process = about.process;
    for (name, help, value) in [
        (
            "process_resident_memory_bytes",
            "Resident memory of the process, in bytes",
            process.resident_bytes,
        ),
        (
            "process_memory_limit_bytes",
            "Memory limit of the process's control group, in bytes",
            process.memory_limit_bytes,
        ),
        (
            "process_open_fds",
            "Open file descriptors of the process",
            process.open_descriptors,
        ),
        (
            "process_max_fds",
            "Limit on the open file descriptors of the process",
            process.descriptor_limit,
        ),
    ] {
        if let Some(value) = value {
            metric(out, name, help, value)?;
        }
    }

    if let Some(expiry) = about.certificate_expiry {
        let help = "When the TLS certificate expires, in seconds since the Unix epoch";
        metric(
            out,
            "tls_certificate_expiry_timestamp_seconds",
            help,
            expiry,
        )?;
    }

    if let Some((mode, statistics)) = &about.redundancy {
        redundancy::encode(out, mode, statistics)?;
    }
    if let Some(replicas) = &about.replicas {
        replicas.encode(out)?;
    }
    Ok(())
}

fn resources(
    out: &mut DescriptorEncoder<'_>,
    about: &ProcessInfo,
    report: &ShardReport,
) -> fmt::Result {
    for (name, help, value) in [
        ("shards", "Number of shard threads", u64::from(about.shards)),
        (
            "connections",
            "Number of open AMQP connections",
            report.connections,
        ),
        ("sessions", "Number of open AMQP sessions", report.sessions),
        ("links", "Number of attached AMQP links", report.links),
        ("queues", "Number of queues", report.queues),
        (
            "memory_bytes",
            "Size of the message bodies held in memory, in bytes",
            report.memory_bytes,
        ),
    ] {
        metric(out, name, help, value)?;
    }
    Ok(())
}

fn queues(out: &mut DescriptorEncoder<'_>, report: &ShardReport) -> fmt::Result {
    let sums = &report.totals;
    for (name, help, value) in [
        ("queue_ready", "Messages ready for delivery", sums.ready),
        (
            "queue_scheduled",
            "Messages waiting for their delivery time",
            sums.scheduled,
        ),
        (
            "queue_acquired",
            "Messages delivered to consumers and not yet settled",
            sums.acquired,
        ),
        (
            "queue_removing",
            "Messages settled in a transaction that has not completed",
            sums.removing,
        ),
        (
            "queue_moving",
            "Messages being moved to another queue",
            sums.moving,
        ),
        (
            "queue_damaged",
            "Messages set aside because they cannot be read",
            sums.damaged,
        ),
        (
            "queue_staged",
            "Messages received but not yet durable or committed",
            sums.staged,
        ),
        (
            "queue_depth",
            "Queued messages in any state except staged",
            sums.depth,
        ),
        (
            "queue_bytes",
            "Size of queued messages in bytes",
            sums.bytes,
        ),
        ("queue_consumers", "Attached consumers", sums.consumers),
        (
            "queue_credit",
            "Unused link credit of consumers",
            sums.credit,
        ),
        (
            "queue_blocked_producers",
            "Producers that wait for a full queue, topic or disk",
            sums.blocked_producers,
        ),
        (
            "queue_enqueued_total",
            "Messages enqueued",
            sums.enqueued_total,
        ),
        (
            "queue_acknowledged_total",
            "Messages acknowledged by consumers",
            sums.acknowledged_total,
        ),
        (
            "queue_redelivered_total",
            "Repeated deliveries of messages",
            sums.redelivered_total,
        ),
        (
            "queue_duplicates_total",
            "Messages discarded as duplicates",
            sums.duplicates_total,
        ),
        (
            "queue_expired_total",
            "Messages expired",
            sums.expired_total,
        ),
        (
            "queue_dead_lettered_total",
            "Messages moved to a dead-letter queue",
            sums.dead_lettered_total,
        ),
        ("queue_purged_total", "Messages purged", sums.purged_total),
        (
            "queue_moved_total",
            "Messages moved to another queue by an operator, or to another broker",
            sums.moved_total,
        ),
    ] {
        metric(out, name, &format!("{help}, summed over all queues"), value)?;
    }

    prepared_messages(out, report)
}

/// Encodes the messages that in-doubt branches add to each queue and remove from it.
fn prepared_messages(out: &mut DescriptorEncoder<'_>, report: &ShardReport) -> fmt::Result {
    let sums = &report.totals;
    let mut in_doubt = |name: &str, verb: &str, total: u64, count: fn(&QueueInDoubt) -> u64| {
        let help = format!(
            "Messages that in-doubt XA branches {verb}, by queue; unlabeled for all other queues"
        );
        let mut gauge = out.encode_descriptor(name, &help, None, MetricType::Gauge)?;
        gauge.encode_gauge(&total.saturating_sub(report.in_doubt.iter().map(count).sum()))?;
        for queue in &report.in_doubt {
            gauge
                .encode_family(&[("queue", &queue.name)])?
                .encode_gauge(&count(queue))?;
        }
        fmt::Result::Ok(())
    };

    in_doubt("queue_prepared_in", "add", sums.prepared_in, |queue| {
        queue.prepared_in
    })?;
    in_doubt("queue_prepared_out", "remove", sums.prepared_out, |queue| {
        queue.prepared_out
    })
}

fn discards(out: &mut DescriptorEncoder<'_>, report: &ShardReport) -> fmt::Result {
    let help = "Messages removed without an acknowledgement or a move to another queue, by reason";
    let counts = DiscardReason::ALL.map(|reason| (reason.as_str(), report.discards.get(reason)));
    labeled(
        out,
        "messages_discarded_total",
        help,
        "reason",
        &mut counts.into_iter(),
    )
}

fn transactions(out: &mut DescriptorEncoder<'_>, report: &ShardReport) -> fmt::Result {
    let stats = &report.transactions.0;
    let age = stats.in_doubt_age_ms as f64 / 1e3;
    let decisions = stats.heuristic_decisions;

    metric(
        out,
        "transactions_local",
        "Number of open local transactions",
        stats.local,
    )?;
    metric(
        out,
        "transactions_branches",
        "Number of XA branches in any state",
        stats.branches,
    )?;
    metric(
        out,
        "transactions_in_doubt",
        "Number of prepared XA branches that await a decision",
        stats.in_doubt,
    )?;
    metric(
        out,
        "transactions_in_doubt_age_seconds",
        "Age of the oldest in-doubt XA branch in seconds, or 0",
        age,
    )?;
    metric(
        out,
        "transactions_heuristic",
        "Heuristically completed XA branches not yet forgotten",
        stats.heuristic,
    )?;
    metric(
        out,
        "transactions_heuristic_decisions_total",
        "Heuristic decisions on XA branches",
        decisions,
    )?;
    metric(
        out,
        "transactions_remembered",
        "Completed XA branches whose outcome is remembered",
        stats.remembered,
    )
}

fn store(out: &mut DescriptorEncoder<'_>, report: &ShardReport) -> fmt::Result {
    let store = &report.store;
    let total = store.flush_us_total as f64 / 1e6;
    let longest = store.flush_us_max as f64 / 1e6;

    metric(
        out,
        "store_segments",
        "Number of journal segment files",
        store.segments,
    )?;
    metric(
        out,
        "store_bytes",
        "Total size of the journal segment files, in bytes",
        store.segment_bytes,
    )?;
    metric(
        out,
        "store_flushes_total",
        "Number of journal flushes",
        store.flushes,
    )?;
    metric(
        out,
        "store_flush_seconds_total",
        "Total time spent flushing the journal, in seconds",
        total,
    )?;
    metric(
        out,
        "store_flush_seconds_max",
        "Duration of the longest journal flush, in seconds",
        longest,
    )?;
    metric(
        out,
        "store_written_bytes_total",
        "Bytes written to the journal",
        store.written_bytes,
    )?;
    metric(
        out,
        "store_content_bytes_total",
        "Bytes of message content written to the journal",
        store.content_bytes,
    )
}

fn directory(out: &mut DescriptorEncoder<'_>, about: &ProcessInfo) -> fmt::Result {
    if let Some(scrub) = about.scrub {
        metric(
            out,
            "scrub_passes_total",
            "Complete passes of the scrub over all stored messages",
            scrub.passes,
        )?;
        metric(
            out,
            "scrub_read_bytes_total",
            "Bytes that the scrub has read",
            scrub.read_bytes,
        )?;
        metric(
            out,
            "scrub_damaged_messages",
            "Stored messages that the scrub found damaged",
            scrub.damaged_messages,
        )?;
    }

    if let Some(disk) = about.disk {
        metric(
            out,
            "disk_free_bytes",
            "Disk space for new data, not counting the reserve",
            disk.free_bytes,
        )?;
        metric(
            out,
            "disk_watermark_bytes",
            "Free disk space below which producers are paused",
            disk.watermark_bytes,
        )?;
        metric(
            out,
            "disk_reserve_bytes",
            "Preallocated space for consuming on a full disk",
            disk.reserve_bytes,
        )?;
    }

    if let Some(CompactionStatus {
        segments,
        emptied_bytes,
        written_bytes,
        read_errors,
        ..
    }) = about.compaction
    {
        metric(
            out,
            "compaction_segments_total",
            "Journal segments emptied by compaction",
            segments,
        )?;
        metric(
            out,
            "compaction_emptied_bytes_total",
            "Bytes of the segments emptied by compaction",
            emptied_bytes,
        )?;
        metric(
            out,
            "compaction_written_bytes_total",
            "Bytes written by compaction",
            written_bytes,
        )?;
        metric(
            out,
            "compaction_read_errors_total",
            "Bodies and pages that compaction could not read",
            read_errors,
        )?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use packhorse_broker::{Counters, Stats, TxStatistics};

    #[test]
    fn each_figure_has_a_head_and_one_line() {
        let stats = Stats {
            in_doubt: 2,
            in_doubt_age_ms: 61_005,
            heuristic_decisions: 3,
            ..Stats::default()
        };

        let alarm = |text: &str| Alarm {
            code: "transactions-in-doubt",
            text: text.into(),
        };
        let report = ShardReport {
            transactions: TxStatistics(stats),
            alarms: vec![alarm("one"), alarm("two")],
            totals: Counters {
                prepared_in: 7,
                prepared_out: 3,
                ..Counters::default()
            },
            in_doubt: vec![QueueInDoubt {
                name: "a \"b\" \\c".into(),
                prepared_in: 5,
                prepared_out: 3,
            }],
            ..ShardReport::default()
        };

        let text = render(
            ProcessInfo {
                version: "0.1.0",
                uptime_ms: 1_500,
                shards: 2,
                ..ProcessInfo::default()
            },
            report,
            Some(Network::default()),
            Some(Topics::default()),
            None,
            None,
        );

        for line in [
            "packhorse_info{version=\"0.1.0\"} 1",
            "packhorse_uptime_seconds 1.5",
            "packhorse_queue_prepared_in 2",
            r#"packhorse_queue_prepared_in{queue="a \"b\" \\c"} 5"#,
            "packhorse_queue_prepared_out 0",
            r#"packhorse_queue_prepared_out{queue="a \"b\" \\c"} 3"#,
            "packhorse_transactions_in_doubt 2",
            "packhorse_transactions_in_doubt_age_seconds 61.005",
            "# TYPE packhorse_transactions_heuristic_decisions_total counter",
            "packhorse_transactions_heuristic_decisions_total 3",
            "packhorse_alarm{code=\"transactions-in-doubt\"} 1",
        ] {
            assert_eq!(
                text.lines().filter(|l| *l == line).count(),
                1,
                "{line}\n{text}"
            );
        }

        for line in text.lines().filter(|line| !line.starts_with('#')) {
            let name = line.split(['{', ' ']).next().expect("a name");
            let heads = text
                .lines()
                .filter(|l| l.starts_with(&format!("# TYPE {name} ")))
                .count();
            assert_eq!(heads, 1, "{line}");
            assert!(
                line.rsplit(' ')
                    .next()
                    .is_some_and(|value| value.parse::<f64>().is_ok()),
                "{line}"
            );
        }
        assert!(text.ends_with('\n'));
    }
}
