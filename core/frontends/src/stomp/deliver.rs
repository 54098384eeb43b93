//! `MESSAGE`, `RECEIPT` and `ERROR`.

use super::channel::{AckMode, Encoder, Heading, Reply, Terms, WrittenMessage};
use super::rabbitmq::TOPIC_EXCHANGE;
use packhorse_catalog::stable_hash;
use packhorse_content as content;
use packhorse_content::stream::Target;
use packhorse_content::view::{Delivery, Outgoing};
use packhorse_engine::mail::Deliver;
use packhorse_model::EntryKey;
use packhorse_session::links::Broker;
use packhorse_session::session::{Output, Piece, Stored};
use packhorse_stomp::{AckToken, Command, ServerEncoder, Version};

impl Encoder for ServerEncoder {
    const PROTOCOL: &str = "STOMP";
    const TARGET: Target = Target::Stomp;

    fn message(
        &self,
        broker: &Broker<'_>,
        output: &mut Output,
        heading: Heading<'_>,
        stored: Stored<'_>,
    ) -> WrittenMessage {
        let Heading {
            id,
            terms,
            delivery,
            temporaries,
            is_outstanding,
        } = heading;
        let env = broker.env();
        let Deliver {
            head,
            deliveries,
            overlay,
            key,
            ..
        } = &delivery.message;

        let history = Delivery {
            head,
            deliveries: *deliveries,
            overlay: overlay.as_deref(),
        };
        let mut message = match stored {
            Stored::Whole(content) => Outgoing::whole(history, content),
            Stored::Outline(outline) => Outgoing::streamed(history, outline),
        };
        message.transform(terms.transformation.as_deref());

        // Before STOMP 1.2, an `ACK` names a message only by its id. If an unacknowledged message
        // has the same id, generate a new one, or the `ACK` could settle the wrong message.
        let is_ambiguous = |id: &str| self.version < Version::V1_2 && is_outstanding(id);
        let message_id = message
            .message_id()
            .filter(|id| !is_ambiguous(id))
            .unwrap_or_else(|| {
                let entry = EntryKey {
                    queue: delivery.queue,
                    sequence: key.sequence,
                };
                let node = delivery.holder.map_or(env.id, |holder| holder.node);
                content::generated_id(node, entry, head, &mut String::new())
                    .to_string()
                    .into()
            });

        let has_ack = terms.ack != AckMode::Auto && self.version >= Version::V1_2;
        let mut frame = self.frame(output.next_frame(), Command::Message);
        frame
            .header("subscription", &terms.name)
            .header("message-id", &message_id)
            .optional("ack", has_ack.then_some(AckToken(id.subscriber, id.number)));
        if terms.has_wildcards
            && terms.maps_topics
            && let Some(topic) = message.topic_at(TOPIC_EXCHANGE)
        {
            frame.header("destination", topic);
        } else if terms.has_wildcards
            && let Some(topic) = message.topic()
        {
            frame.header("destination", topic);
        } else {
            frame.header("destination", &terms.destination);
        }
        if delivery.queue.has_virtual_topic() && !message.is_dead_letter() {
            frame.optional(
                "original-destination",
                message.destination().filter(|target| target.is_topic),
            );
        }

        match message.reply_to() {
            Some(target) if let Some(alias) = temporaries.alias_of(target.name) => {
                frame.header("reply-to", alias)
            }
            target => frame.optional("reply-to", target),
        };

        let broker_ms = delivery
            .holder
            .map_or(env.broker_ms, |holder| holder.broker_ms);
        let wall_offset_ms = env.wall_ms.saturating_sub_unsigned(broker_ms);
        message.put_headers(&mut frame, wall_offset_ms, terms.maps_topics);
        if let Stored::Whole(_) = stored {
            frame.finish(&message.body);
        } else {
            frame.begin_body(&message.body);
            output.stream(Piece::Open {
                trailer: self.frame_end().to_vec(),
            });
        }

        let id_hash = if terms.ack == AckMode::Auto {
            0
        } else {
            stable_hash(message_id.as_bytes())
        };
        WrittenMessage {
            id_hash,
            body_bytes: message.body.len() as u64 + message.unread,
        }
    }

    fn queue_destination(queue: &str) -> Box<str> {
        format!("/queue/{queue}").into()
    }

    fn end_of_browse(&self, output: &mut Output, terms: &Terms) {
        let mut frame = self.frame(output.next_frame(), Command::Message);
        frame
            .header("subscription", &terms.name)
            .header("destination", &terms.destination);
        frame
            .header("message-id", 0)
            .header("browser", "end")
            .finish(&[]);
    }

    fn reply(&self, output: &mut Output, reply: &Reply, is_authenticated: bool) {
        let out = output.next_frame();
        let receipt = reply.receipt.as_deref();
        match &reply.error {
            None => self
                .frame(out, Command::Receipt)
                .optional("receipt-id", receipt)
                .finish(&[]),
            Some(text) => self.error(out, text, receipt, !is_authenticated),
        }
    }
}
