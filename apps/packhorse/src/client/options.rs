//! The flags that say how to reach a broker.

use crate::client::credentials::UserLogin;
use crate::client::scope;
use crate::client::tls::TlsFiles;
use clap::Args;

/// How to reach the broker's HTTP, and what to print.
#[derive(Args, Clone)]
pub(crate) struct Online {
    /// Address of the management API: HOST:PORT or an http:// or https:// URL
    #[arg(
        long,
        env = "PACKHORSE_URL",
        hide_env_values = true,
        default_value = "http://127.0.0.1:8672"
    )]
    pub(crate) url: String,
    #[command(flatten)]
    pub(crate) tls: TlsFiles,
    #[command(flatten)]
    pub(crate) login: UserLogin,
    /// A data directory whose users answer the request in place of a broker.
    #[arg(skip)]
    pub(crate) data: Option<std::path::PathBuf>,
    /// The URL of a database whose users do so.
    #[arg(skip)]
    pub(crate) store: Option<String>,
    #[command(flatten)]
    pub(crate) scope: scope::Scope,
    /// Print the JSON response of the API unchanged
    #[arg(long)]
    pub(crate) json: bool,
}

/// How to reach the broker's AMQP.
#[derive(Args, Clone)]
pub(crate) struct Amqp {
    /// Address of the broker: HOST:PORT or amqp://USER:PASSWORD@HOST:PORT; use amqps:// for TLS
    #[arg(
        long,
        value_name = "HOST:PORT",
        env = "PACKHORSE_AMQP",
        hide_env_values = true,
        default_value = "127.0.0.1:5672"
    )]
    pub(crate) amqp: String,
    /// Address of the broker's management API, which is asked for the AMQP address if --amqp does not give it
    #[arg(long, env = "PACKHORSE_URL", hide_env_values = true)]
    pub(crate) url: Option<String>,
    #[command(flatten)]
    pub(crate) tls: TlsFiles,
    #[command(flatten)]
    pub(crate) login: UserLogin,
}
