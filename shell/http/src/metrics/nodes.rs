//! The series of every node of the cluster. A node that does not answer has none but
//! `cluster_node_reporting`.

use super::labeled;
use crate::nodes::{self, Nodes};
use packhorse_api::nodes::items;
use packhorse_broker::{Counters, QueueFilter, ShardReport, Survey};
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::metrics::MetricType;
use std::fmt;

/// Name, help, and the place in a node's status.
const BY_NODE: [(&str, &str, &str); 8] = [
    ("depth", "Queued messages", "/totals/depth"),
    ("ready", "Messages ready for delivery", "/totals/ready"),
    ("bytes", "Size of queued messages in bytes", "/totals/bytes"),
    ("consumers", "Attached consumers", "/totals/consumers"),
    ("connections", "Open connections", "/connections"),
    (
        "transactions_in_doubt",
        "Prepared XA branches that await a decision",
        "/transactions/in_doubt",
    ),
    ("alarms", "Active alarms", "/alarms"),
    (
        "retained_bytes",
        "Size of the messages kept for replay or undo, in bytes",
        "/retention/retained_bytes",
    ),
];

#[derive(Debug, Default)]
pub(crate) struct NodeSeries {
    /// Each node's name with its values of [`BY_NODE`], if it has answered.
    nodes: Vec<(String, Option<[u64; 8]>)>,
    dead_letters: Vec<(String, u64)>,
    queues: Vec<QueueSeries>,
}

/// One node's part of a queue.
#[derive(Debug)]
struct QueueSeries {
    queue: String,
    node: String,
    /// The first four values of [`BY_NODE`].
    values: [u64; 4],
}

fn of_queue(counters: &Counters) -> [u64; 4] {
    [
        counters.depth,
        counters.ready,
        counters.bytes,
        counters.consumers,
    ]
}

impl NodeSeries {
    pub(crate) async fn gather(
        others: &Nodes,
        name: &str,
        report: &ShardReport,
        survey: &Survey,
        top: usize,
    ) -> NodeSeries {
        let [depth, ready, bytes, consumers] = of_queue(&report.totals);
        let in_doubt = report.transactions.0.in_doubt;
        let alarms = report.alarms.len() as u64;
        let mut series = NodeSeries {
            nodes: vec![(
                name.into(),
                Some([
                    depth,
                    ready,
                    bytes,
                    consumers,
                    report.connections,
                    in_doubt,
                    alarms,
                    survey.all.retained_bytes,
                ]),
            )],
            dead_letters: vec![(name.into(), survey.dead_letters)],
            queues: survey
                .queues
                .iter()
                .map(|queue| QueueSeries {
                    queue: queue.name.clone(),
                    node: name.into(),
                    values: of_queue(&queue.statistics.counters),
                })
                .collect(),
        };

        let (statuses, surveys) = tokio::join!(
            nodes::statuses(others),
            nodes::survey::of_others(others, &QueueFilter::Lasting, Some(top))
        );

        for ((node, status), survey) in statuses.into_iter().zip(surveys) {
            let (Some(status), Ok(queues)) = (status, survey.queues) else {
                series.nodes.push((node, None));
                continue;
            };

            // The alarms are a list, whose length is the value.
            let values = BY_NODE.map(|(.., pointer)| {
                let value = status.pointer(pointer).unwrap_or_default();
                value.as_u64().unwrap_or(items(value).len() as u64)
            });

            for (queue, statistics) in queues {
                series.queues.push(QueueSeries {
                    queue,
                    node: node.clone(),
                    values: of_queue(&statistics.counters),
                });
            }

            series
                .dead_letters
                .push((node.clone(), survey.dead_letters));
            series.nodes.push((node, Some(values)));
        }
        series
    }

    pub(super) fn encode(&self, out: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let help = "1 if the cluster node answered this scrape; with 0 its other series are absent";
        let reporting = &mut self
            .nodes
            .iter()
            .map(|(node, values)| (node.as_str(), u64::from(values.is_some())));
        labeled(out, "cluster_node_reporting", help, "node", reporting)?;

        let counts = &mut self
            .dead_letters
            .iter()
            .map(|(node, count)| (node.as_str(), *count));
        labeled(
            out,
            "cluster_node_dead_letters",
            "Messages in dead-letter queues, by cluster node",
            "node",
            counts,
        )?;

        for (index, (name, help, _)) in BY_NODE.iter().enumerate() {
            let values = &mut self
                .nodes
                .iter()
                .filter_map(|(node, values)| Some((node.as_str(), (*values)?[index])));
            labeled(
                out,
                &format!("cluster_node_{name}"),
                &format!("{help}, by cluster node"),
                "node",
                values,
            )?;
        }

        for (index, (name, help, _)) in BY_NODE[..4].iter().enumerate() {
            let name = format!("cluster_queue_{name}");
            let help = format!("{help}, by queue and cluster node");
            let mut family = out.encode_descriptor(&name, &help, None, MetricType::Gauge)?;
            for QueueSeries {
                queue,
                node,
                values,
            } in &self.queues
            {
                family
                    .encode_family(&[("queue", queue.as_str()), ("node", node)])?
                    .encode_gauge(&values[index])?;
            }
        }
        Ok(())
    }
}
