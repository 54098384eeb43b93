//! `packhorse bridge`.

use super::{pause, progress_headings, with_progress};
use crate::client::http::{Answer, Method, body, get, request};
use crate::client::options::Online;
use crate::client::paging::Paging;
use crate::client::scope;
use crate::client::url::encode;
use crate::output::escape;
use crate::output::format::count_is;
use crate::output::nodes::print_fields;
use crate::{CommandResult, End};
use clap::builder::BoolishValueParser;
use clap::{Args, Subcommand};
use packhorse_api::field;
use packhorse_api::network::{
    Bridge, BridgeArguments, BridgePage, Patterns, Progress, RemovedBridge,
};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// How long `add` and `start` wait for the first attempt to connect.
const FIRST_ATTEMPT: Duration = Duration::from_secs(2);

#[derive(Subcommand)]
pub(crate) enum Verb {
    /// List the bridges that this broker dials, with the reason for any stall
    #[command(arg = scope::node_flag())]
    List(Paging),
    /// Show the definition, state and statistics of a bridge
    #[command(arg = scope::node_flag())]
    Show(Target),
    /// Add a bridge, or replace its whole definition; it is kept over restarts
    Add(Box<Add>),
    /// Remove a bridge, unless topic messages wait for it
    Remove {
        /// Discard the topic messages that wait for the bridge, and report their number
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        target: Target,
    },
    /// Start a stopped bridge
    #[command(arg = scope::node_flag())]
    Start(Target),
    /// Stop a bridge until it is started again
    #[command(arg = scope::node_flag())]
    Stop(Target),
}

#[derive(Args)]
pub(crate) struct Target {
    /// Name of the bridge
    #[arg(value_parser = bridge_name)]
    name: String,
    #[command(flatten)]
    online: Online,
}

#[derive(Args)]
pub(crate) struct Add {
    /// The other broker: HOST:PORT, amqp://USER:PASSWORD@HOST:PORT, or amqps://… for TLS; for a replica set, HOST:PORT,HOST:PORT,…
    #[arg(long, value_name = "URL")]
    peer: String,
    /// Queues to forward, such as 'orders.#'; * matches one segment and # any number; repeated or comma-separated
    #[arg(long, value_name = "PATTERN", required = true)]
    include: Vec<String>,
    /// Queues to leave out, even if they are included; may be repeated
    #[arg(long, value_name = "PATTERN")]
    exclude: Vec<String>,
    /// Forward always, or only as far as consumers at the destination have credit [default: static]
    #[arg(long, ignore_case = true, value_parser = ["static", "dynamic"])]
    mode: Option<String>,
    /// Forward to the peer, from it, or both ways [default: push]
    #[arg(long, ignore_case = true, value_parser = ["push", "pull", "both"])]
    direction: Option<String>,
    /// Use lanes (exactly once, Packhorse only) or plain AMQP 1.0 (at least once) [default: auto]
    #[arg(long, ignore_case = true, value_parser = ["auto", "lanes", "amqp"])]
    protocol: Option<String>,
    /// How many hops from its first broker the bridge may take a message [default: 8]
    #[arg(long, value_name = "N", aliases = ["hop-limit", "hops"])]
    max_hops: Option<u64>,
    /// Maximum unconfirmed messages per queue [default: 16384]
    #[arg(long, value_name = "N")]
    window: Option<u64>,
    /// Whether a dynamic bridge leaves messages to local consumers [default: true]
    #[arg(long, value_name = "BOOL", value_parser = BoolishValueParser::new())]
    prefer_local: Option<bool>,
    /// User at the peer
    #[arg(long, value_name = "NAME")]
    peer_user: Option<String>,
    /// File with that user's password, or - for standard input
    #[arg(long, value_name = "FILE")]
    peer_password_file: Option<PathBuf>,
    /// Authorities that sign the peer's certificate, on the broker's machine [default: those of the system]
    #[arg(long, value_name = "FILE", value_parser = absolute)]
    peer_ca_file: Option<String>,
    /// Client certificate to present to the peer, on the broker's machine
    #[arg(long, value_name = "FILE", value_parser = absolute)]
    peer_cert: Option<String>,
    /// Key of that certificate
    #[arg(long, value_name = "FILE", value_parser = absolute, requires = "peer_cert")]
    peer_key: Option<String>,
    /// What precedes a queue's name in the addresses of a plain AMQP peer [default: depends on its product]
    #[arg(long, value_name = "TEXT")]
    address_prefix: Option<String>,
    /// Host name in the AMQP open frame, by which some brokers select a virtual host
    #[arg(long, value_name = "NAME")]
    hostname: Option<String>,
    /// Define the bridge without starting it
    #[arg(long)]
    stopped: bool,
    #[command(flatten)]
    target: Target,
}

/// Refuses a misplaced URL, whose password would be shown wherever the name is.
fn bridge_name(text: &str) -> Result<String, &'static str> {
    if text.is_empty() || text.contains("://") {
        Err("must be a name; pass the URL with --peer")
    } else {
        Ok(text.into())
    }
}

/// Makes a path absolute, because the broker opens it from another working directory.
fn absolute(path: &str) -> std::io::Result<String> {
    Ok(std::path::absolute(path)?.to_string_lossy().into())
}

pub(crate) fn run(verb: &Verb) -> CommandResult {
    match verb {
        Verb::List(list) => {
            let headings = progress_headings(&["BRIDGE", "PEER", "MODE", "DIRECTION"]);
            list.print::<BridgePage>("/api/v1/bridges", &[], &headings, |bridge| {
                with_progress(
                    cells![bridge.name, bridge.peer, bridge.mode, bridge.direction],
                    &bridge.progress,
                )
            })
        }
        Verb::Show(target) => get(&target.online, &target.path(), |bridge: Answer<Bridge>| {
            print_fields("BRIDGE", field!(Bridge.name), &bridge.json);
        }),
        Verb::Add(add) => add
            .target
            .change(Method::PUT, "", &body(&add.arguments()?), "updated"),
        Verb::Remove { force, target } => target.remove(*force),
        Verb::Start(target) => target.change(Method::POST, "/start", "{}", "started"),
        Verb::Stop(target) => target.change(Method::POST, "/stop", "{}", "stopped"),
    }
}

impl Target {
    fn path(&self) -> String {
        format!("/api/v1/bridges/{}", encode(&self.name))
    }

    fn change(&self, method: Method, action: &str, body: &str, done: &str) -> CommandResult {
        request(
            &self.online,
            method,
            &(self.path() + action),
            body,
            |bridge: Answer<Bridge>| {
                outln!(
                    "bridge {} {}",
                    escape(&bridge.body.name),
                    if bridge.status == 201 { "added" } else { done }
                );
                if bridge.body.enabled {
                    self.warn_if_down(bridge.body.progress);
                }
            },
        )
    }

    fn remove(&self, force: bool) -> CommandResult {
        let path = self.path() + if force { "?force=true" } else { "" };
        request(
            &self.online,
            Method::DELETE,
            &path,
            "",
            |removed: Answer<RemovedBridge>| {
                outln!("bridge {} removed", escape(&removed.body.name));
                if removed.body.discarded > 0 {
                    outln!("{} discarded", count_is(removed.body.discarded));
                }
                if removed.body.held > 0 {
                    let advice = "add the bridge again until the peer answers, or run `packhorse cluster abandon-peer`";
                    errln!(
                        "packhorse: warning: {} held because the peer may have a copy; {advice}",
                        count_is(removed.body.held)
                    );
                }
            },
        )
    }

    /// A bridge that cannot connect is no failure of the command, because its peer may start later.
    fn warn_if_down(&self, mut progress: Progress) {
        let started = Instant::now();
        while progress.state != "up"
            && progress.reason.is_none()
            && started.elapsed() < FIRST_ATTEMPT
        {
            pause();
            // If the request fails, the last known state is reported.
            let _ = get(&self.online, &self.path(), |current: Answer<Bridge>| {
                progress = current.body.progress
            });
        }

        if progress.state != "up" {
            let reason = escape(progress.reason.as_deref().unwrap_or("no answer yet"));
            errln!("packhorse: warning: the bridge is not up and keeps trying: {reason}");
        }
    }
}

impl Add {
    fn arguments(&self) -> Result<BridgeArguments, End> {
        let file = self.peer_password_file.as_deref();
        let file = file.map(|file| {
            if file == Path::new("-") {
                Path::new("/dev/stdin")
            } else {
                file
            }
        });
        let password = file.map(packhorse_runtime::read_secret).transpose();
        let password =
            password.map_err(|why| End::Usage(format!("--peer-password-file: {why}")))?;

        Ok(BridgeArguments {
            name: None,
            peer: Some(self.peer.clone()),
            include: Some(Patterns::Text(self.include.join(","))),
            exclude: Some(Patterns::Text(self.exclude.join(","))),
            mode: self.mode.clone(),
            direction: self.direction.clone(),
            protocol: self.protocol.clone(),
            max_hops: self.max_hops,
            window: self.window,
            prefer_local: self.prefer_local,
            user: self.peer_user.clone(),
            password,
            ca_file: self.peer_ca_file.clone(),
            cert_file: self.peer_cert.clone(),
            key_file: self.peer_key.clone(),
            address_prefix: self.address_prefix.clone(),
            hostname: self.hostname.clone(),
            enabled: Some(!self.stopped),
        })
    }
}
