//! Asks one member for its view of the set.

use serde_json::Value;
use std::net::SocketAddr;
use std::time::Duration;
use ureq::Agent;

/// A paused member accepts a request, but does not answer it.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// A member's view of its set.
pub(super) struct Status(Value);

impl Status {
    pub(super) fn leader(&self) -> Option<&str> {
        self.0["leader"].as_str()
    }

    /// Returns the term in which the answering member leads, if it does.
    pub(super) fn leading_term(&self) -> Option<u64> {
        if self.leader()? != self.0["name"].as_str()? {
            return None;
        }
        self.0["term"].as_u64()
    }

    /// Returns the index of the last change that the answering member has applied.
    pub(super) fn applied(&self) -> Option<u64> {
        self.own_entry()?["applied"].as_u64()
    }

    pub(super) fn is_catching_up(&self) -> bool {
        self.own_entry()
            .is_some_and(|own| own["role"] == "catching-up")
    }

    pub(super) fn tolerated_failures(&self) -> Option<u64> {
        self.0["tolerated_failures"].as_u64()
    }

    /// Returns whether exactly `running` members vote and count toward the tolerated failures, and
    /// the answering one suspects no damage.
    pub(super) fn is_healthy(&self, running: usize) -> bool {
        let is_suspect = self
            .list("alarms")
            .any(|alarm| alarm["code"] == "replica-damage");
        let voters = self
            .list("members")
            .filter(|member| member["role"] == "leader" || member["role"] == "follower");
        let majority = self.list("members").count() / 2 + 1;

        voters.count() == running
            && self.0["tolerated_failures"] == running.saturating_sub(majority)
            && !is_suspect
    }

    /// Returns the status in one line, for failure messages.
    pub(super) fn summary(&self) -> String {
        let mut parts = vec![
            format!("term {}", self.0["term"]),
            format!("tolerates {}", self.0["tolerated_failures"]),
        ];
        for member in self.list("members") {
            let [name, role, applied] = ["name", "role", "applied"].map(|key| &member[key]);
            parts.push(format!("{name} {role} at {applied}"));
        }
        for alarm in self.list("alarms") {
            parts.push(alarm["code"].to_string());
        }
        parts.join(", ").replace('"', "")
    }

    pub(super) fn to_json(&self) -> String {
        format!("{:#}\n", self.0)
    }

    fn own_entry(&self) -> Option<&Value> {
        self.list("members")
            .find(|member| member["name"] == self.0["name"])
    }

    fn list(&self, key: &str) -> impl Iterator<Item = &Value> {
        self.0[key].as_array().into_iter().flatten()
    }
}

/// A client of one member's HTTP listener.
#[derive(Clone)]
pub(super) struct StatusClient {
    agent: Agent,
    http: SocketAddr,
}

impl StatusClient {
    pub(super) fn new(http: SocketAddr) -> StatusClient {
        let agent = Agent::config_builder()
            .proxy(None)
            .timeout_global(Some(REQUEST_TIMEOUT))
            .build()
            .new_agent();
        StatusClient { agent, http }
    }

    pub(super) fn status(&self) -> Result<Status, ureq::Error> {
        let body = self.get("/api/v1/replicas")?;
        Ok(Status(serde_json::from_slice(&body).unwrap_or_default()))
    }

    /// Returns whether the member says that it leads, or that it votes and has caught up.
    pub(super) fn is_ready(&self) -> bool {
        self.get("/readyz").is_ok()
    }

    fn get(&self, path: &str) -> Result<Vec<u8>, ureq::Error> {
        let url = format!("http://{}{path}", self.http);
        let mut response = self.agent.get(url).call()?;
        response.body_mut().read_to_vec()
    }
}
