//! The configuration of the broker.

use serde::{Deserialize, Serialize};

/// The effective configuration.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Config {
    pub settings: Vec<Setting>,
}

/// One setting and the origin of its value.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Setting {
    pub name: String,
    pub value: serde_json::Value,
    pub origin: Origin,
    /// The file and line, environment variable or flag that set the value.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
    pub help: String,
}

keywords! {
    /// Where the value of a setting comes from.
    pub enum Origin {
        Default = "default",
        File = "file",
        Environment = "environment",
        Flag = "flag",
    }
}

/// The result of a reload.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Reloaded {
    /// Settings that have changed in the file but take effect only after a restart.
    pub restart_required: Vec<String>,
}

responses!(Config, Reloaded);
