//! A script: the steps that a client program runs against one broker.
//!
//! A step is a JSON object whose field `do` names the operation. Only `restart` and `install` mean anything to the driver.
//! The client must accept any step in any state, because shrinking removes steps, and it returns one observation for each.

use std::path::Path;
use std::{fmt, fs};

use serde_json::Value as Json;

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Script {
    pub(super) steps: Vec<Json>,
    /// Whether the script is the result of shrinking, and so short enough to print.
    pub(super) is_shrunk: bool,
}

/// How a step `restart` ends the broker, or the leader of a replica set. Its field `by` has the name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Restart {
    Stop,
    Kill,
    /// A single broker is stopped instead.
    HandOver,
    /// The leader is paused until another has taken over. A single broker is killed instead.
    Pause,
}

impl Restart {
    pub(super) const ALL: [Restart; 4] = [
        Restart::Stop,
        Restart::Kill,
        Restart::HandOver,
        Restart::Pause,
    ];

    pub(super) fn name(self) -> &'static str {
        match self {
            Restart::Stop => "stop",
            Restart::Kill => "kill",
            Restart::HandOver => "hand-over",
            Restart::Pause => "pause",
        }
    }

    pub(super) fn is_graceful(self) -> bool {
        matches!(self, Restart::Stop | Restart::HandOver)
    }
}

impl Script {
    pub(super) fn new(steps: Vec<Json>) -> Script {
        Script {
            steps,
            is_shrunk: false,
        }
    }

    /// Reads a file with one step per line.
    pub(super) fn read(file: &Path) -> Result<Script, String> {
        let text = fs::read_to_string(file)
            .map_err(|error| format!("cannot read {}: {error}", file.display()))?;
        let steps = serde_json::Deserializer::from_str(&text)
            .into_iter()
            .collect::<Result<_, _>>();

        steps
            .map(Script::new)
            .map_err(|error| format!("{} is not a script: {error}", file.display()))
    }

    /// Returns the steps that describe the configuration which the script needs.
    pub(super) fn installation(&self) -> impl Iterator<Item = &Json> {
        self.steps.iter().filter(|step| step["do"] == "install")
    }

    /// Returns the kind of the script's restarts, which the first one decides.
    pub(super) fn restart(&self) -> Result<Restart, String> {
        let step = self.steps.iter().find(|step| step["do"] == "restart");
        let Some(name) = step.and_then(|step| step["by"].as_str()) else {
            return Ok(Restart::Stop);
        };

        let restart = Restart::ALL.into_iter().find(|kind| kind.name() == name);
        restart.ok_or_else(|| {
            let names = Restart::ALL.map(Restart::name).join(", ");
            format!("the field `by` of a restart must be one of {names}, got '{name}'")
        })
    }

    /// Splits the script before each restart, so that every phase but the first begins with its `restart` step.
    pub(super) fn phases(&self) -> Vec<Vec<Json>> {
        let mut phases = Vec::new();
        let mut current = Vec::new();
        for step in &self.steps {
            if step["do"] == "restart" {
                phases.push(std::mem::take(&mut current));
            }
            current.push(step.clone());
        }

        phases.push(current);
        phases
    }
}

impl fmt::Display for Script {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.steps
            .iter()
            .try_for_each(|step| writeln!(formatter, "    {step}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_restart_begins_a_phase() {
        let send = json!({"do": "send"});
        let restart = json!({"do": "restart"});
        let script = Script::new(vec![restart.clone(), send.clone(), restart.clone()]);

        assert_eq!(
            script.phases(),
            [vec![], vec![restart.clone(), send], vec![restart]]
        );
    }
}
