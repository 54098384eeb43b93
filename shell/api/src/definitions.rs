//! The result of an import of definitions.

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// What an import has changed, or would change.
#[derive(Debug, Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Imported {
    /// The kind and name of each new definition.
    pub created: Vec<String>,
    pub updated: Vec<String>,
    pub unchanged: u64,
    /// What differs in each updated definition.
    pub changes: Vec<Difference>,
    /// How doubtful values were understood.
    pub warnings: Vec<String>,
    /// The id of the operation that is still making these changes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub operation: Option<String>,
}

/// One setting that an import changes. Null means that the definition does not set it.
#[derive(Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Difference {
    /// The kind and name, as in `updated`.
    pub definition: String,
    pub setting: String,
    pub old: Value,
    pub new: Value,
}

responses!(Imported);
