//! Requests to the scheduler and for statistics. The node that gets one calls every node, itself
//! included, and the request is confirmed when all have done their part. A node does one part at a
//! time.

use super::job_search::{self, JobSearch, Searched};
use super::{REPLY_LINK, Scheduler, Sender, statistics};
use crate::links::relay::Recipient;
use crate::links::{BARE_IS_QUEUE, Broker, Publish};
use packhorse_content::MessageFields;
use packhorse_content::classic::reply_address;
use packhorse_content::schedule::JOB_ID;
use packhorse_engine::command::Reply;
use packhorse_engine::error::{Error, ErrorKind};
use packhorse_engine::gather::{Call, Gathered, Gathers, Nodes};
use packhorse_engine::mail::{
    AgentMail, Body, Caller, Inventory, LinkRef, LinksMail, MAX_CALL_BYTES, Principal, Query, Row,
    Service, ServiceEvent, ServiceRequest,
};
use packhorse_engine::topology::{ServiceName, Waiter};
use packhorse_lane::wire::Wire;
use packhorse_model::{Address, QueueKind, QueueName, ShardId, SortedMap};
use packhorse_selector::{Field, Fields, Value};
use std::collections::VecDeque;

const TIMEOUT_MS: u64 = 60_000;
/// Maximum requests that wait for one node to do its part.
const MAX_WAITING: usize = 1024;
const MAX_REQUEST_BYTES: usize = 64 << 10;
const ACTION: &str = "AMQ_SCHEDULER_ACTION";
const END_MARK: &str = "ActiveMQ.Statistics.Destination.List.End.With.Null";
const RESET: &str = "ActiveMQ.Statistics.Broker.Reset";

/// A node's rows of statistics, and an error text if its part has failed.
type Response = (Vec<Row>, Option<String>);

fn failure(text: impl Into<String>) -> Response {
    (Vec::new(), Some(text.into()))
}

fn invalid(text: String) -> Error {
    Error::new(ErrorKind::Invalid, text)
}

/// Parses a message that was sent to the scheduler or for statistics. Also begins to create its
/// reply destination if that is missing.
pub(crate) fn parse_request(
    broker: &mut Broker<'_>,
    user: &Principal,
    to: &Address,
    message: &Publish<'_>,
) -> Result<ServiceRequest, Error> {
    let length = message.payload.length();
    let content = message
        .payload
        .bytes()
        .filter(|bytes| bytes.len() <= MAX_REQUEST_BYTES);
    let content = content.ok_or_else(|| {
        invalid(format!(
            "a request must have at most {MAX_REQUEST_BYTES} bytes, got {length}"
        ))
    })?;

    let fields = MessageFields::new(&message.head, content, length);
    let text = |field| match fields.get(field) {
        Value::Null => None,
        Value::Text(text) => Some(text.into_owned()),
        Value::Integer(number) => Some(number.to_string()),
        other => Some(format!("{other:?}")),
    };
    let query = parse_query(to, |name| text(Field::Property(name)))?;

    let mut reply_to = String::new();
    if !matches!(query, Query::RemoveJobs { .. }) {
        let missing = || invalid(format!("a request to {} must have a reply-to", to.name()));
        reply_to = reply_address(&message.head, content).ok_or_else(missing)?;
        if let Recipient::Missing(address) =
            broker
                .addresses()
                .find_recipient(user, &reply_to, BARE_IS_QUEUE)?
            && !address.name().is_temporary()
        {
            // Create the reply destination now, as the user. Otherwise the broker's first reply
            // would create it, and it would not count against the user's limit.
            broker.topology.check_creation(
                broker.cx,
                user.user(),
                address.kind(),
                address.name(),
            )?;
            broker
                .topology
                .require_address(broker.cx, user, address, Waiter::Nobody);
        }
    }

    Ok(ServiceRequest {
        query,
        user: user.for_other_node(),
        reply_to,
        correlation_id: text(Field::CorrelationId),
    })
}

/// Derives the query from the service's address and the message's properties.
fn parse_query(
    to: &Address,
    property: impl Fn(&'static str) -> Option<String>,
) -> Result<Query, Error> {
    let time = |name, default| {
        let Some(text) = property(name) else {
            return Ok(default);
        };
        text.trim().parse().map_err(|_| {
            invalid(format!(
                "{name} must be milliseconds since 1970, got \"{text:.60}\""
            ))
        })
    };

    let service = ServiceName::parse(to.name().as_str()).expect("the address names a service");
    Ok(match service {
        ServiceName::Scheduler => {
            let due = (
                time("ACTION_START_TIME", 0)?,
                time("ACTION_END_TIME", u64::MAX)?,
            );
            match (&*property(ACTION).unwrap_or_default(), property(JOB_ID)) {
                ("BROWSE", _) => Query::BrowseJobs { due },
                ("REMOVEALL", _) => Query::RemoveJobs { due, id: None },
                ("REMOVE", None) => {
                    return Err(invalid(format!(
                        "the action REMOVE needs the property {JOB_ID}"
                    )));
                }
                ("REMOVE", id) => Query::RemoveJobs {
                    due: (0, u64::MAX),
                    id,
                },
                (other, _) => {
                    return Err(invalid(format!(
                        "a request to {} must have {ACTION} BROWSE, REMOVE or REMOVEALL, got \"{other:.60}\"",
                        to.name()
                    )));
                }
            }
        }
        ServiceName::BrokerStatistics if property(RESET).is_some() => {
            let text =
                format!("{RESET} is not supported; totals count from the start of the broker");
            return Err(Error::new(ErrorKind::NotImplemented, text));
        }
        ServiceName::BrokerStatistics => Query::Broker,
        ServiceName::SubscriptionStatistics => Query::Subscriptions,
        ServiceName::DestinationStatistics(name) => Query::Destinations {
            pattern: QueueName::new(&name.replace(END_MARK, ""))?,
            is_topic: to.kind() == QueueKind::Topic,
            marks_end: name.contains(END_MARK) || property(END_MARK).is_some(),
        },
    })
}

/// Asks a node for its part of a request.
struct PartCall(ServiceRequest);

impl Call for PartCall {
    const SERVICE: Service = Service::Requests;
    type Answer = Response;

    fn timeout_ms(&self) -> u64 {
        TIMEOUT_MS
    }

    fn payload(&self) -> Vec<u8> {
        self.0.encode()
    }

    fn decode_answer(payload: &[u8]) -> Option<Response> {
        Response::get(&mut &*payload).ok()
    }
}

/// A request that waits for the nodes.
struct Waiting {
    link: LinkRef,
    request: ServiceRequest,
}

/// Returns the rows of all nodes, or why the request has failed.
fn combine(
    broker: &Broker<'_>,
    query: &Query,
    gathered: Gathered<Response>,
) -> Result<Vec<Row>, Error> {
    // Statistics simply leave out a node that does not answer.
    if is_about_jobs(query)
        && let Some(node) = gathered.missing.last()
    {
        let member = broker.cx.members.others.get(node);
        let name = member.map_or(&broker.cx.config.broker_name, |member| &member.name);
        let text = format!(
            "node \"{name}\" has not answered, and may have scheduled messages; repeat the request"
        );
        return Err(Error::new(ErrorKind::NotJoined, text));
    }

    let mut all_rows = Vec::new();
    for (_, (rows, error)) in gathered.answers {
        if let Some(text) = error {
            return Err(invalid(text));
        }
        all_rows.extend(rows);
    }
    Ok(all_rows)
}

enum Step {
    Idle,
    Surveying,
    Searching(Box<JobSearch>),
}

pub(super) struct Requests {
    calls: Gathers<PartCall, Waiting>,
    /// The requests in which this node has yet to do its part. `step` belongs to the first.
    parts: VecDeque<(Caller, ServiceRequest)>,
    step: Step,
    pub(super) replies: Sender,
}

impl Default for Requests {
    fn default() -> Requests {
        Requests {
            calls: Gathers::default(),
            parts: VecDeque::new(),
            step: Step::Idle,
            replies: Sender::new(REPLY_LINK),
        }
    }
}

impl Requests {
    pub(super) fn len(&self) -> usize {
        self.calls.table_size() + self.parts.len()
    }

    pub(super) fn call_nodes(
        &mut self,
        broker: &mut Broker<'_>,
        link: LinkRef,
        request: ServiceRequest,
    ) {
        let call = PartCall(request.clone());
        let waiting = Waiting { link, request };
        self.calls.begin(broker.cx, Nodes::All, &call, waiting);
    }

    pub(super) fn stop(&mut self, broker: &mut Broker<'_>) {
        for waiting in self.calls.cancel_all() {
            let text = "the broker is stopping; repeat the request";
            self.conclude(
                broker,
                &waiting,
                Err(Error::new(ErrorKind::NotJoined, text)),
            );
        }
    }

    pub(super) fn serve(&mut self, broker: &mut Broker<'_>, event: ServiceEvent) {
        match event {
            ServiceEvent::Request(caller, payload) => match ServiceRequest::get(&mut &*payload) {
                Ok(request) if self.parts.len() < MAX_WAITING => {
                    self.parts.push_back((caller, request))
                }
                Ok(_) => {
                    let text = format!("{MAX_WAITING} other requests are waiting");
                    respond(broker, caller, failure(text))
                }
                Err(_) => respond(broker, caller, failure("a node does not know this request")),
            },

            ServiceEvent::Response {
                token,
                from,
                result,
            } => {
                if let Some((waiting, gathered)) = self.calls.collect(token, from, &result) {
                    let rows = combine(broker, &waiting.request.query, gathered);
                    self.conclude(broker, &waiting, rows);
                }
            }
            _ => {}
        }
    }

    fn conclude(
        &mut self,
        broker: &mut Broker<'_>,
        waiting: &Waiting,
        rows: Result<Vec<Row>, Error>,
    ) {
        let error = match rows {
            Ok(rows) => {
                statistics::reply(broker, &mut self.replies, &waiting.request, rows);
                None
            }
            Err(error) => Some(Box::new(error)),
        };

        let served = LinksMail::Served(waiting.link, error);
        broker
            .cx
            .outbox
            .send(waiting.link.shard, Body::Links(served));
    }

    /// Passes an inventory from shard to shard. Each shard gets it twice: first to wait until what
    /// was sent before the request is durable, and then to add its own part.
    pub(super) fn on_inventory(&mut self, broker: &mut Broker<'_>, mut inventory: Inventory) {
        let shards = broker.cx.config.shards;
        let is_search = is_about_jobs(&inventory.query);
        let has_visits_left = inventory.visited < 2 * shards;
        if has_visits_left {
            inventory.visited += 1;
            // After its first visit the inventory returns to the same shard, and after its second
            // it moves on.
            let next = ShardId(inventory.visited / 2 % shards);
            let is_first_visit = inventory.visited % 2 == 1;
            if is_first_visit {
                return broker
                    .cx
                    .send_when_durable(next, AgentMail::Inventory(inventory).into());
            }

            if is_search {
                job_search::add_queues(broker, &mut inventory);
            } else {
                statistics::add_rows(broker, &mut inventory);
            }
            broker
                .cx
                .outbox
                .send(next, AgentMail::Inventory(inventory).into());
        } else if is_search {
            let (_, request) = &self.parts[0];
            let search = JobSearch::new(inventory, request.reply_to.clone());
            self.step = Step::Searching(Box::new(search));
        } else {
            self.finish_part(broker, (inventory.rows.into_iter().collect(), None));
        }
    }

    pub(super) fn on_reply(&mut self, broker: &mut Broker<'_>, reply: Reply) {
        if let Step::Searching(search) = &mut self.step {
            search.on_reply(broker, &mut self.replies, reply);
        }
    }

    /// Works through this node's parts of the requests, until a step must wait for an answer.
    pub(super) fn advance(&mut self, broker: &mut Broker<'_>, scheduler: &mut Scheduler) {
        while let Some((_, ServiceRequest { query, user, .. })) = self.parts.front() {
            match &mut self.step {
                Step::Idle => {
                    let user = match user {
                        Some(user) => broker.cx.access.principal_from_node(user),
                        None => Some(Principal::Guest(None)),
                    };
                    let Some(user) = user else {
                        self.finish_part(broker, failure("a node does not know the user"));
                        continue;
                    };

                    let inventory = Inventory {
                        query: query.clone(),
                        user,
                        visited: 0,
                        scheduled: Vec::new(),
                        rows: SortedMap::new(),
                    };
                    self.step = Step::Surveying;
                    self.on_inventory(broker, inventory);
                }
                Step::Searching(search) if !search.is_waiting && !self.replies.has_backlog() => {
                    match search.next_queue() {
                        Some(Searched::Jobs) => {
                            // The scan could miss a job that the scheduler is delivering.
                            let is_halted = scheduler.halt(broker);
                            if !is_halted {
                                return;
                            }
                            search.scan(broker, Searched::Jobs);
                        }
                        Some(Searched::Destination) => {
                            scheduler.resume(broker);
                            search.scan(broker, Searched::Destination);
                        }
                        None => {
                            scheduler.resume(broker);
                            let failure = search.failure.take();
                            self.finish_part(broker, (Vec::new(), failure));
                        }
                    }
                }
                Step::Surveying | Step::Searching(_) => return,
            }
        }
    }

    fn finish_part(&mut self, broker: &mut Broker<'_>, response: Response) {
        self.step = Step::Idle;
        let (caller, _) = self.parts.pop_front().expect("a part is running");
        respond(broker, caller, response);
    }
}

fn is_about_jobs(query: &Query) -> bool {
    matches!(query, Query::BrowseJobs { .. } | Query::RemoveJobs { .. })
}

fn respond(broker: &mut Broker<'_>, caller: Caller, response: Response) {
    let payload = response.encode();
    if payload.len() <= MAX_CALL_BYTES {
        return broker.cx.respond(caller, payload);
    }

    let text = format!(
        "the statistics must have at most {MAX_CALL_BYTES} bytes, got {}; use a narrower pattern",
        payload.len()
    );
    respond(broker, caller, failure(text));
}
