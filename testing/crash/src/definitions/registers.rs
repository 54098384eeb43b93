//! Operators that create, delete and read one queue, binding, subscription, permission and token.
//!
//! Only a current node accepts their logins, so every answer counts, whatever happens to its node.

use super::clients::Ports;
use super::history::{Call, Operation, is_linearizable};
use super::round::Scene;
use crate::Random;
use crate::transact::Figures;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Mutex;

/// The checker's work doubles with each unknown outcome, so the next name takes over after these.
const MAX_UNKNOWN: usize = 3;
const MAX_CALLS: usize = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Queue,
    Binding,
    Subscription,
    Permission,
    Token,
}

const KINDS: [Kind; 5] = [
    Kind::Queue,
    Kind::Binding,
    Kind::Subscription,
    Kind::Permission,
    Kind::Token,
];

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Definition {
    kind: Kind,
    number: u32,
}

/// A token, and the value that stands for it in the history.
#[derive(Clone, Default)]
struct Token {
    value: u64,
    secret: String,
}

/// A node's answer, and its meaning. A failed read has none, and neither has a request that never ran.
struct Answer {
    operation: Option<Operation>,
    text: String,
    new_token: Option<Token>,
}

impl Answer {
    fn new(operation: Option<Operation>, status: u16, body: &Value) -> Answer {
        let was_refused = matches!(
            body["code"].as_str(),
            Some("not-current" | "standby" | "recovering")
        );
        Answer {
            operation: if was_refused { None } else { operation },
            new_token: None,
            text: format!("{status} {}", body["detail"].as_str().unwrap_or_default()),
        }
    }
}

impl Definition {
    fn name(self) -> String {
        format!("{:?}-{}", self.kind, self.number).to_lowercase()
    }

    fn create(self, node: &Ports, random: &mut Random) -> Answer {
        let name = self.name();
        let value = if matches!(self.kind, Kind::Queue | Kind::Token) {
            1 + random.below(1_000_000) as u64
        } else {
            1
        };
        let (status, body) = match self.kind {
            Kind::Queue => node.request(
                "PUT",
                &format!("queues/{name}"),
                &json!({ "max_deliveries": value }),
            ),
            Kind::Binding => node.request(
                "POST",
                "exchanges/amq.topic/bind",
                &json!({ "destination": "bound", "key": name }),
            ),
            Kind::Subscription => node.request(
                "POST",
                "subscriptions",
                &json!({ "topic": "news", "name": name, "shared": true }),
            ),
            Kind::Permission => node.request(
                "PUT",
                &format!("permissions/ann/{name}"),
                &json!({ "rights": ["send"] }),
            ),
            Kind::Token => node.request("POST", "users/ann/tokens", &json!({ "name": name })),
        };

        let has_existed = body["detail"]
            .as_str()
            .is_some_and(|detail| detail.contains(" existed, "));
        let operation = match (status, self.kind) {
            (200, Kind::Binding | Kind::Permission) => Operation::Ensured(value),
            (200, _) => Operation::Saw(Some(value)),
            (201, _) => Operation::Created(value),
            (409, Kind::Token) => Operation::SawAny,
            _ if body["code"] == "deleted-meanwhile" && has_existed => Operation::SawAny,
            _ if body["code"] == "deleted-meanwhile" => Operation::Created(value),
            _ if body["code"] == "queue-exists" => Operation::SawAny,
            _ => Operation::MayCreate(value),
        };

        Answer {
            new_token: body["token"].as_str().map(|secret| Token {
                value,
                secret: secret.into(),
            }),
            ..Answer::new(Some(operation), status, &body)
        }
    }

    fn delete(self, node: &Ports) -> Answer {
        let name = self.name();
        let (status, body) = match self.kind {
            Kind::Queue => {
                node.request("DELETE", &format!("queues/{name}?force=true"), &Value::Null)
            }
            Kind::Binding => node.request(
                "POST",
                "exchanges/amq.topic/unbind",
                &json!({ "destination": "bound", "key": name }),
            ),
            Kind::Subscription => node.request(
                "DELETE",
                &format!("subscriptions/{name}?force=true"),
                &Value::Null,
            ),
            Kind::Permission => {
                node.request("DELETE", &format!("permissions/ann/{name}"), &Value::Null)
            }
            Kind::Token => {
                node.request("DELETE", &format!("users/ann/tokens/{name}"), &Value::Null)
            }
        };

        let operation = match status {
            200 => Operation::Deleted,
            404 => Operation::Saw(None),
            _ => Operation::MayDelete,
        };
        Answer::new(Some(operation), status, &body)
    }

    fn read(self, node: &Ports, token: &Token) -> Answer {
        let name = self.name();
        let resource = match self.kind {
            Kind::Queue => format!("queues/{name}?cluster=false"),
            Kind::Binding => "exchanges/amq.topic/bindings".into(),
            Kind::Subscription => format!("subscriptions/{name}?cluster=false"),
            Kind::Permission => "permissions/ann".into(),
            Kind::Token => return token.log_in(node),
        };
        let (status, body) = node.request("GET", &resource, &Value::Null);

        let operation = match status {
            200 if self.kind == Kind::Queue => Some(Operation::Saw(
                body["settings"]["max_deliveries"].as_u64().or(Some(0)),
            )),
            200 if body.to_string().contains(&format!("{name:?}")) => Some(Operation::SawAny),
            200 | 404 => Some(Operation::Saw(None)),
            _ => None,
        };
        Answer::new(operation, status, &body)
    }
}

impl Token {
    fn log_in(&self, node: &Ports) -> Answer {
        let status = node.try_token(&self.secret).unwrap_or(0);
        let operation = match status {
            200 => Some(Operation::Saw(Some(self.value))),
            401 => Some(Operation::SawOther(self.value)),
            _ => None,
        };
        Answer::new(operation, status, &Value::Null)
    }
}

#[derive(Default)]
struct Record {
    /// The latest token that was created under this name.
    token: Token,
    calls: Vec<Call>,
    /// The calls with their nodes and answers, for a person to read.
    transcript: String,
}

impl Record {
    fn is_full(&self) -> bool {
        self.calls.len() >= MAX_CALLS
            || self
                .calls
                .iter()
                .filter(|call| call.operation.is_unknown())
                .count()
                >= MAX_UNKNOWN
    }
}

#[derive(Default)]
pub(super) struct Registers(Mutex<BTreeMap<Definition, Record>>);

impl Registers {
    /// Creates what the definitions refer to.
    pub(super) fn prepare(node: &Ports) -> Option<Value> {
        node.call("PUT", "queues/bound", &json!({}))?;
        node.call("PUT", "topics/news", &Value::Null)?;
        node.call("PUT", "users/ann", &json!({}))?;
        node.call(
            "PUT",
            "permissions/ann/bound",
            &json!({ "rights": ["send"] }),
        )
    }

    /// Makes one random request.
    pub(super) fn operate(&self, scene: &Scene, node: usize, random: &mut Random) -> Option<()> {
        let mut definition = Definition {
            kind: *random.pick(&KINDS),
            number: 0,
        };

        while self
            .0
            .lock()
            .unwrap()
            .get(&definition)
            .is_some_and(Record::is_full)
        {
            definition.number += 1;
        }

        self.record(scene, node, definition, |ports| match random.below(3) {
            0 => definition.create(ports, random),
            1 => definition.delete(ports),
            _ => self.read(definition, ports),
        })
    }

    fn read(&self, definition: Definition, node: &Ports) -> Answer {
        let token = self
            .0
            .lock()
            .unwrap()
            .entry(definition)
            .or_default()
            .token
            .clone();
        definition.read(node, &token)
    }

    fn record(
        &self,
        scene: &Scene,
        node: usize,
        definition: Definition,
        request: impl FnOnce(&Ports) -> Answer,
    ) -> Option<()> {
        // A request to a node that is down would count as one with an unknown outcome.
        if scene.is_victim(node) {
            scene.ports[node].readiness()?;
        }

        let from_ms = scene.now_ms();
        let Answer {
            operation,
            text,
            new_token,
        } = request(&scene.ports[node]);
        let until_ms = scene.now_ms();
        let operation = operation?;

        let mut records = self.0.lock().unwrap();
        let record = records.entry(definition).or_default();
        if let Some(token) = new_token {
            record.token = token;
        }
        record.calls.push(Call {
            operation,
            from_ms,
            until_ms,
        });
        record.transcript += &format!("{from_ms}..{until_ms} node {node}: {operation:?} {text}\n");
        Some(())
    }

    /// Reads every name that was ever used, on every node. Returns whether all reads succeeded.
    pub(super) fn read_all(&self, scene: &Scene) -> bool {
        let definitions = Vec::from_iter(self.0.lock().unwrap().keys().copied());

        for definition in definitions {
            for node in 0..scene.ports.len() {
                let result = self.record(scene, node, definition, |ports| {
                    self.read(definition, ports)
                });
                if result.is_none() {
                    return false;
                }
            }
        }
        true
    }

    pub(super) fn check(&self, dir: &Path, lease_ms: u64, figures: &mut Figures) {
        for (
            definition,
            Record {
                calls, transcript, ..
            },
        ) in &*self.0.lock().unwrap()
        {
            let file = dir.join(definition.name()).with_extension("txt");
            std::fs::write(&file, transcript).expect("the directory is writable");

            for call in calls {
                let counter = match call.operation {
                    operation if operation.is_read() => "reads",
                    operation if operation.is_unknown() => "unknown outcomes",
                    _ => "changes",
                };
                figures.count(counter, 1);
            }

            if !is_linearizable(calls, lease_ms) {
                figures
                    .found
                    .push(format!("not linearizable: {}", file.display()));
            }
        }
    }
}
