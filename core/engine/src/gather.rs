//! Asks nodes of the cluster, and collects their typed answers.
//!
//! Each call gets exactly one [`ServiceEvent::Response`](crate::mail::ServiceEvent::Response), at
//! the latest when its time is up. The service passes that on to the [`Gather`] with its token.

use crate::context::Context;
use crate::mail::{CallError, Service};
use bytes::Bytes;
use packhorse_model::{BrokerId, SortedMap, SortedSet};
use std::fmt::Debug;

/// A request to a service on a node.
pub trait Call {
    /// The service that answers the call, and that gets the response.
    const SERVICE: Service;

    /// What a node answers.
    type Answer: Debug;

    /// Returns how long a node may take before it counts as missing.
    fn timeout_ms(&self) -> u64;

    /// Encodes the request.
    fn payload(&self) -> Vec<u8>;

    /// Decodes a response. A node whose response is invalid counts as missing.
    fn decode_answer(payload: &[u8]) -> Option<Self::Answer>;
}

/// Sends a call whose response no [`Gather`] waits for.
pub fn send<C: Call>(cx: &mut Context, token: u64, node: BrokerId, call: &C) {
    cx.call(node, C::SERVICE, token, call.timeout_ms(), call.payload());
}

/// Returns the answer in the result of a call, unless the node is missing.
pub fn decode<C: Call>(result: &Result<Bytes, CallError>) -> Option<C::Answer> {
    C::decode_answer(result.as_ref().ok()?)
}

/// The nodes that a call goes to.
#[derive(Clone, Copy, Debug)]
pub enum Nodes<'a> {
    /// All members of the cluster, including this node.
    All,
    /// These nodes.
    Only(&'a [BrokerId]),
    /// Those of these nodes to which this one has a path now.
    Reachable(&'a [BrokerId]),
}

impl Nodes<'_> {
    /// Returns the ids of the nodes.
    pub fn list(self, cx: &Context) -> Vec<BrokerId> {
        let others = &cx.members.others;
        match self {
            Nodes::All => {
                let mut nodes = Vec::from_iter(others.keys().copied());
                nodes.push(cx.storage.broker_id());
                nodes
            }
            Nodes::Only(nodes) => nodes.to_vec(),
            Nodes::Reachable(nodes) => {
                let mut nodes = nodes.to_vec();
                nodes.retain(|node| others.get(node).is_some_and(|other| other.path.is_some()));
                nodes
            }
        }
    }
}

/// What the nodes have answered, each list in the order of the responses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Gathered<A> {
    /// The nodes that have answered.
    pub answers: Vec<(BrokerId, A)>,
    /// The nodes that were unreachable, too slow or not understood. They may have acted on the call.
    pub missing: Vec<BrokerId>,
}

impl<A> Default for Gathered<A> {
    fn default() -> Gathered<A> {
        Gathered {
            answers: Vec::new(),
            missing: Vec::new(),
        }
    }
}

/// Calls to several nodes that share a token. Each node has at most one in progress.
///
/// [`Gather::collect`] keeps the answers until the last has come. A caller that acts on each answer
/// at once, or asks a node again, uses [`Gather::accept`] instead.
#[derive(Clone, Debug)]
pub struct Gather<C: Call> {
    awaited: SortedSet<BrokerId>,
    gathered: Gathered<C::Answer>,
}

impl<C: Call> Default for Gather<C> {
    fn default() -> Gather<C> {
        Gather {
            awaited: SortedSet::new(),
            gathered: Gathered::default(),
        }
    }
}

impl<C: Call> Gather<C> {
    /// Sends the same call to several nodes.
    pub fn begin(cx: &mut Context, token: u64, nodes: Nodes<'_>, call: &C) -> Gather<C> {
        let mut gather = Gather::default();
        for node in nodes.list(cx) {
            gather.ask(cx, token, node, call);
        }
        gather
    }

    /// Sends a call to one more node.
    pub fn ask(&mut self, cx: &mut Context, token: u64, node: BrokerId, call: &C) {
        self.awaited.insert(node);
        send(cx, token, node, call);
    }

    /// Returns the nodes with a call in progress.
    pub fn awaited(&self) -> &SortedSet<BrokerId> {
        &self.awaited
    }

    /// Returns whether no call is in progress.
    pub fn is_complete(&self) -> bool {
        self.awaited.is_empty()
    }

    /// Ends the wait for a node.
    pub fn stop_awaiting(&mut self, node: BrokerId) {
        self.awaited.remove(&node);
    }

    /// Ends the wait for a node, and returns its answer without keeping it.
    pub fn accept(
        &mut self,
        from: BrokerId,
        result: &Result<Bytes, CallError>,
    ) -> Option<C::Answer> {
        self.stop_awaiting(from);
        decode::<C>(result)
    }

    /// Keeps a node's response. Returns all of them if it was the last.
    pub fn collect(
        &mut self,
        from: BrokerId,
        result: &Result<Bytes, CallError>,
    ) -> Option<Gathered<C::Answer>> {
        if !self.awaited.contains(&from) {
            return None;
        }

        match self.accept(from, result) {
            Some(answer) => self.gathered.answers.push((from, answer)),
            None => self.gathered.missing.push(from),
        }
        if !self.is_complete() {
            return None;
        }
        Some(std::mem::take(&mut self.gathered))
    }
}

/// The running gathers of a service, each with the `Task` that waits for it. Their tokens begin at 1.
#[derive(Debug)]
pub struct Gathers<C: Call, Task> {
    running: SortedMap<u64, (Gather<C>, Task)>,
    last_token: u64,
}

impl<C: Call, Task> Default for Gathers<C, Task> {
    fn default() -> Gathers<C, Task> {
        Gathers {
            running: SortedMap::new(),
            last_token: 0,
        }
    }
}

impl<C: Call, Task> Gathers<C, Task> {
    /// Counts the running gathers, for leak checks.
    pub fn table_size(&self) -> usize {
        self.running.len()
    }

    /// Sends a call under a new token. `nodes` must not be empty.
    pub fn begin(&mut self, cx: &mut Context, nodes: Nodes<'_>, call: &C, task: Task) {
        self.last_token += 1;
        let gather = Gather::begin(cx, self.last_token, nodes, call);
        self.running.insert(self.last_token, (gather, task));
    }

    /// Returns the task that waits for the calls with this token.
    pub fn task(&self, token: u64) -> Option<&Task> {
        self.running.get(&token).map(|(_, task)| task)
    }

    /// Keeps a node's response. Returns the task and all responses if it was the last.
    pub fn collect(
        &mut self,
        token: u64,
        from: BrokerId,
        result: &Result<Bytes, CallError>,
    ) -> Option<(Task, Gathered<C::Answer>)> {
        let (gather, _) = self.running.get_mut(&token)?;
        let gathered = gather.collect(from, result)?;
        let (_, task) = self.running.remove(&token)?;
        Some((task, gathered))
    }

    /// Ends a gather early. Returns its task and the responses so far, and ignores later ones.
    pub fn end_early(&mut self, token: u64) -> Option<(Task, Gathered<C::Answer>)> {
        let (gather, task) = self.running.remove(&token)?;
        Some((task, gather.gathered))
    }

    /// Ends all gathers, and returns their tasks.
    pub fn cancel_all(&mut self) -> Vec<Task> {
        let running = std::mem::take(&mut self.running);
        running.into_values().map(|(_, task)| task).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug)]
    struct Count;

    impl Call for Count {
        const SERVICE: Service = Service::Declarations;
        type Answer = u8;

        fn timeout_ms(&self) -> u64 {
            1
        }

        fn payload(&self) -> Vec<u8> {
            Vec::new()
        }

        fn decode_answer(payload: &[u8]) -> Option<u8> {
            payload.first().copied()
        }
    }

    fn node(number: u8) -> BrokerId {
        BrokerId([number; 16])
    }

    fn awaiting(nodes: &[u8]) -> Gather<Count> {
        Gather {
            awaited: nodes.iter().copied().map(node).collect(),
            ..Gather::default()
        }
    }

    #[test]
    fn silent_nodes_and_invalid_responses_are_missing() {
        let mut gather = awaiting(&[1, 2, 3]);

        assert_eq!(gather.collect(node(3), &Err(CallError::Unanswered)), None);
        assert_eq!(gather.collect(node(1), &Ok(Bytes::new())), None);
        let gathered = gather.collect(node(2), &Ok(Bytes::from_static(&[7])));

        let expected = Gathered {
            answers: vec![(node(2), 7)],
            missing: vec![node(3), node(1)],
        };
        assert_eq!(gathered, Some(expected));
    }

    #[test]
    fn a_response_that_is_not_awaited_ends_nothing() {
        let mut gather = awaiting(&[1]);
        let answer = Ok(Bytes::from_static(&[7]));

        assert_eq!(gather.collect(node(2), &answer), None);
        assert!(gather.collect(node(1), &answer).is_some());
        assert_eq!(gather.collect(node(1), &answer), None);
    }
}
