//! Makes a command act on the broker that was named, or refuses it.
//!
//! A broker has one address for AMQP and one for HTTP, and a user may have given only the one that
//! the command does not use. The default for the other would then be a different broker. A flag
//! outranks a variable.

use crate::cli::Verb;
use crate::client::amqp;
use crate::client::endpoint::{AMQP_PORT, Endpoint};
use crate::client::http::{Method, call};
use crate::client::options::{Amqp, Online};
use crate::client::url::encode;
use crate::commands::tx::Tx;
use crate::{CommandResult, End};
use clap::ArgMatches;
use clap::parser::ValueSource;
use packhorse_api::status::Listeners;
use std::net::SocketAddr;

const ADVICE: &str = "give its AMQP address with --amqp";

pub(crate) fn resolve(verb: &mut Verb, mut matches: &ArgMatches) -> CommandResult {
    while let Some((_, inner)) = matches.subcommand() {
        matches = inner;
    }

    let amqp = match verb {
        Verb::Send(args) => &mut args.amqp,
        Verb::Receive(args) => &mut args.amqp,
        Verb::Request(args) => &mut args.amqp,
        Verb::Bench(args) => &mut args.amqp,
        Verb::Tx(Tx::Prepare(args)) => &mut args.amqp,
        // These have no management API to ask.
        Verb::Store(_) => return Ok(()),
        _ => return check_http(matches),
    };

    let amqp_source = source(matches, "amqp");
    if let Some(url) = amqp.url.clone()
        && source(matches, "url") > amqp_source
    {
        amqp.amqp = find_amqp(amqp, &url, amqp_source == Some(ValueSource::EnvVariable))?;
    }
    Ok(())
}

/// Returns where the value of an argument comes from, if the command has it. Sources are ordered by
/// precedence.
fn source(matches: &ArgMatches, id: &str) -> Option<ValueSource> {
    if matches.ids().any(|known| known == id) {
        matches.value_source(id)
    } else {
        None
    }
}

fn check_http(matches: &ArgMatches) -> CommandResult {
    let is_offline = source(matches, "data").is_some() || source(matches, "store").is_some();
    match source(matches, "url") {
        Some(ValueSource::CommandLine) if is_offline => {
            Err(End::Usage("--url must not be given together with --data or --store, which name the broker too".into()))
        }
        Some(ValueSource::DefaultValue) if !is_offline && names_other_amqp() => Err(End::Usage(
            "PACKHORSE_AMQP names a broker, but this command uses its management API; give that address with --url or \
             PACKHORSE_URL"
                .into(),
        )),
        _ => Ok(()),
    }
}

/// Returns whether the environment names an AMQP address other than the default.
fn names_other_amqp() -> bool {
    let Some(text) = std::env::var_os("PACKHORSE_AMQP").filter(|text| !text.is_empty()) else {
        return false;
    };
    let is_default =
        |amqp: Endpoint| matches!(&*amqp.host, "127.0.0.1" | "localhost") && amqp.port == AMQP_PORT;
    !Endpoint::amqp(&text.to_string_lossy()).is_ok_and(is_default)
}

/// Returns the AMQP address of the broker whose management API is at `url`.
///
/// Behind a port mapping, the port that it reports can belong to another broker, so each candidate
/// must show the same id.
fn find_amqp(given: &Amqp, url: &str, has_variable: bool) -> Result<String, End> {
    let http = Endpoint::http(url)?;
    let online = Online {
        url: url.into(),
        tls: given.tls.clone(),
        login: given.login.clone(),
        data: None,
        store: None,
        scope: Default::default(),
        json: false,
    };
    let listeners = call(&online, Method::GET, "/api/v1/listeners", "")
        .and_then(|reply| reply.decode::<Listeners>());
    let listeners = listeners.map_err(|end| match end {
        End::Refused(why) => End::Refused(format!(
            "the broker at {http} does not tell its listeners: {why}; {ADVICE}"
        )),
        end => end,
    })?;

    let mut candidates = candidates(&http, &listeners.body);
    if has_variable {
        candidates.push(given.amqp.clone());
    }

    let mut refusal = None;
    for candidate in candidates {
        match broker_id_at(given, &candidate) {
            Ok(Some(id)) if Some(&id) == listeners.body.broker_id.as_ref() => return Ok(candidate),
            Err(end @ End::Refused(_)) => refusal = Some(end),
            _ => {}
        }
    }
    Err(refusal.unwrap_or_else(|| {
        End::Unreachable(format!(
            "no AMQP listener of the broker at {http} answers; {ADVICE}"
        ))
    }))
}

/// Returns an address for each listener, on the host and with the credentials of the management
/// API.
fn candidates(http: &Endpoint, listeners: &Listeners) -> Vec<String> {
    let credentials = match (&http.user, &http.password) {
        (Some(user), Some(password)) => format!("{}:{}@", encode(user), encode(password)),
        (Some(user), None) => format!("{}@", encode(user)),
        (None, _) => String::new(),
    };

    // Whoever has asked for TLS does not get a connection without it.
    let plain = if http.tls {
        &[][..]
    } else {
        &listeners.amqp[..]
    };
    let mut candidates = Vec::new();
    for (scheme, addresses) in [("amqp", plain), ("amqps", &listeners.amqps[..])] {
        for address in addresses
            .iter()
            .filter_map(|text| text.parse::<SocketAddr>().ok())
        {
            let endpoint = Endpoint {
                host: http.host.clone(),
                port: address.port(),
                tls: false,
                user: None,
                password: None,
            };
            candidates.push(format!("{scheme}://{credentials}{endpoint}"));
        }
    }
    candidates
}

fn broker_id_at(given: &Amqp, address: &str) -> Result<Option<String>, End> {
    let mut id = None;
    amqp::run(
        &Amqp {
            amqp: address.into(),
            ..given.clone()
        },
        None,
        async |connection| {
            id = connection.broker().id;
            amqp::close(connection).await
        },
    )?;
    Ok(id.map(|id| uuid::Uuid::from_bytes(id).to_string()))
}
