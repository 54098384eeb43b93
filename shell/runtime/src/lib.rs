//! The process around the broker: its configuration, logs, signals, shard threads, store backend,
//! readiness and exit codes. It has no protocol or queue logic.
//!
//! [`SETTINGS`] lists every setting. [`Effective`] gathers their values, and [`ServeConfig`]
//! validates them. [`serve()`] runs a broker on a [`Backend`] until there is an [`ExitReason`].
//!
//! Start reading at `serve.rs`, which supervises the steps in `lifecycle.rs`.

mod addresses;
mod allocator;
mod backend;
mod bridges;
mod catalog_log;
mod clock;
mod config;
mod definitions;
mod delivering;
mod descriptors;
mod endpoint;
mod exit;
mod exit_marker;
#[cfg(feature = "failpoints")]
mod failpoints;
mod groups;
mod in_force;
mod journal;
mod lifecycle;
mod listeners;
mod load;
mod logging;
mod monitoring;
mod network;
mod panics;
mod paths;
mod postgres;
mod providers;
mod ready;
mod registry;
mod relaunch;
mod reload;
mod replica;
mod secret;
mod serve;
mod settings;
mod shards;
mod signals;
mod temporary;
mod text;
mod tls;
mod users;
mod users_file;
mod value;

pub use backend::{Backend, OpenContext, Opened};
pub use config::{LogFormat, ServeConfig};
pub use exit::ExitReason;
pub use in_force::keep_configuration;
pub use load::{Effective, Flags, Mistake, Origin};
pub use packhorse_http::values::{
    find_address_setting, parse_address_setting, parse_duration, parse_millis, parse_size,
};
pub use postgres::{UsersDatabase, database};
pub use secret::{SecretText, read_secret};
pub use serve::{serve, serve_from};
pub use settings::{SETTINGS, Setting};
pub use text::decode_text;
pub use users_file::UsersFile;
pub use value::{Kind, Value};

/// Whether this program was compiled without optimization.
pub const IS_UNOPTIMIZED: bool = cfg!(unoptimized);
