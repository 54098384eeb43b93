//! What the link layer knows about a link, for operators. The front end adds the rest.

use super::{Broker, Consumer, Producer};
use packhorse_engine::command::LinkReport;
use packhorse_model::{QueueId, QueueKind};

impl Consumer {
    pub(crate) fn consumer_report(&self, broker: &Broker<'_>) -> LinkReport {
        let role = if self.spec.subscription.browses {
            "browser"
        } else {
            "consumer"
        };
        let mut report = broker.link_report(role, self.queue);
        report.selector = self
            .spec
            .options
            .selector
            .as_ref()
            .map(|selector| format!("{:.1000}", selector.text()));
        report.auto_ack = self.spec.subscription.pre_settled;
        report.unsettled = self.unsettled.len() as u64;
        report
    }
}

impl Broker<'_> {
    pub(crate) fn producer_report(&self, producer: &Producer) -> LinkReport {
        self.link_report("producer", producer.route.queue)
    }

    fn link_report(&self, role: &'static str, id: QueueId) -> LinkReport {
        let name = self
            .topology
            .directory()
            .by_id(id)
            .map(|queue| queue.name.to_string());
        let (address, queue) = match id.kind() {
            QueueKind::Topic => (name.map(|name| format!("topic://{name}")), None),
            _ => (name.clone(), name),
        };
        LinkReport {
            role,
            address,
            queue,
            ..LinkReport::default()
        }
    }
}
