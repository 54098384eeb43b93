//! Tells whether a refusal is about the queue in the request's path, or about another one.
//!
//! A move gets `queue-not-found` if its source or its destination is missing. In the first case the
//! node has nothing to do, and in the second it leaves messages behind. So the node that refuses
//! says which it is, in a field that only other nodes see.

use super::segment;
use crate::problem::Problem;
use crate::service::{Content, Output};
use packhorse_broker::queue_not_found;
use packhorse_model::Address;

/// The field of a problem that says whether the queue in the path is missing.
pub(super) const LACKS_QUEUE: &str = "lacks_queue";
const CODE: &str = "queue-not-found";

/// Adds [`LACKS_QUEUE`] to a refusal of this node's handler.
pub(super) fn mark(output: Output, uri: &str) -> Output {
    let problem = match output.content {
        Content::Problem(problem) if problem.code == CODE => problem,
        _ => return output,
    };

    let lacks_queue = problem == Problem::from(queue_not_found(&queue_in(uri)));
    let mut document = packhorse_api::to_json(&problem.document());
    document[LACKS_QUEUE] = lacks_queue.into();
    Output::new(output.status, Content::Merged(document))
}

fn queue_in(uri: &str) -> String {
    let (_, address) = segment("/api/v1/queues/{name}", uri, "{name}").unwrap_or_default();
    match Address::parse(&address) {
        Ok(Address::Queue(name)) => name.to_string(),
        _ => address,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::nodes::answers::NodeAnswer;

    const MOVE: &str = "/api/v1/queues/eu%20orders/messages/move?wait=1";

    /// Returns what a node answers if it lacks the queue `name`, in other words than today's.
    async fn reworded_refusal(name: &str) -> NodeAnswer {
        let output = Problem::from(queue_not_found(name)).into();
        let mut answer = NodeAnswer::of("b", mark(output, MOVE)).await;
        answer.body["detail"] = "not here".into();
        answer
    }

    #[tokio::test]
    async fn the_field_decides_whatever_the_sentence_says() {
        assert!(reworded_refusal("eu orders").await.lacks_queue);
        assert!(!reworded_refusal("archive").await.lacks_queue);
    }

    #[tokio::test]
    async fn clients_do_not_see_the_field() {
        let answer = reworded_refusal("eu orders").await;
        assert_eq!(answer.body.get(LACKS_QUEUE), None);
    }
}
