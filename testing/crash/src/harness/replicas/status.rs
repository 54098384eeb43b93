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
        let members = self.0["members"].as_array()?;
        let own = members
            .iter()
            .find(|member| member["name"] == self.0["name"])?;
        own["applied"].as_u64()
    }

    /// Returns whether any member may fail, and the answering one suspects no damage.
    pub(super) fn is_healthy(&self) -> bool {
        let mut alarms = self.0["alarms"].as_array().into_iter().flatten();
        let is_suspect = alarms.any(|alarm| alarm["code"] == "replica-damage");
        self.0["tolerated_failures"] == 1 && !is_suspect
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

    pub(super) fn is_ready(&self) -> bool {
        self.get("/readyz").is_ok()
    }

    /// Returns the status as text, for failure messages.
    pub(super) fn describe(&self) -> String {
        match self.status() {
            Ok(Status(report)) => report.to_string(),
            Err(error) => error.to_string(),
        }
    }

    fn get(&self, path: &str) -> Result<Vec<u8>, ureq::Error> {
        let url = format!("http://{}{path}", self.http);
        let mut response = self.agent.get(url).call()?;
        response.body_mut().read_to_vec()
    }
}
