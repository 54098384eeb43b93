//! Global parameters: named JSON values that tools keep at the broker, as they do in RabbitMQ.

use packhorse_model::NAME_LIMIT_BYTES;

const MAX_VALUE_BYTES: usize = 16 << 10;

/// The parameters that RabbitMQ acts on and Packhorse does not, each with its purpose.
const UNSUPPORTED: [(&str, &str); 4] = [
    ("internal_cluster_id", "identifies a RabbitMQ cluster"),
    (
        "imported_definition_hash_value",
        "lets RabbitMQ skip an import",
    ),
    ("mqtt_default_vhosts", "configures MQTT"),
    ("mqtt_port_to_vhost_mapping", "configures MQTT"),
];

/// A named value that all nodes of a cluster share.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GlobalParameter {
    /// Identifies the parameter.
    pub name: String,
    /// The value, as compact JSON.
    pub json: String,
}

impl GlobalParameter {
    /// The parameter whose value RabbitMQ's clients and tools see as the name of the cluster.
    pub const CLUSTER_NAME: &str = "cluster_name";

    /// Checks the name and the value.
    ///
    /// # Errors
    /// The rule that the parameter breaks.
    pub fn check(&self) -> Result<(), String> {
        let GlobalParameter { name, json } = self;
        if !is_name(name) {
            return Err(format!(
                "name must have 1 to {NAME_LIMIT_BYTES} bytes and no control characters, got {name:?}"
            ));
        }
        if let Some((_, purpose)) = UNSUPPORTED.iter().find(|(known, _)| known == name) {
            return Err(format!(
                "the global parameter {name} {purpose}, and is not supported"
            ));
        }

        if json.len() > MAX_VALUE_BYTES {
            return Err(format!(
                "value must have at most {MAX_VALUE_BYTES} bytes as JSON, got {}",
                json.len()
            ));
        }
        if name == Self::CLUSTER_NAME && !Self::plain_text(json.as_bytes()).is_some_and(is_name) {
            return Err(format!(
                "{name} must be a string of 1 to {NAME_LIMIT_BYTES} bytes without quotes, \
                 backslashes or control characters, got {json:.300}"
            ));
        }
        Ok(())
    }

    /// Returns the content of a JSON string that has no escapes.
    pub(crate) fn plain_text(json: &[u8]) -> Option<&str> {
        let content = json.strip_prefix(b"\"")?.strip_suffix(b"\"")?;
        if content.contains(&b'\\') {
            return None;
        }
        str::from_utf8(content).ok()
    }
}

fn is_name(text: &str) -> bool {
    (1..=NAME_LIMIT_BYTES).contains(&text.len()) && !text.contains(char::is_control)
}
