//! The body of every refusal.

use serde::{Deserialize, Serialize};

/// An RFC 9457 problem document.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Problem {
    pub r#type: String,
    pub title: String,
    pub status: u16,
    /// Stable, machine-readable error code.
    pub code: String,
    /// Human-readable explanation.
    pub detail: String,
}

responses!(Problem);
