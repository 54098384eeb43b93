//! The definition of a bridge as users write it, in a request body or in the configuration file.

use super::PeerUrl;
use crate::arguments::Arguments;
use packhorse_api::network::{BridgeArguments, Patterns};
use packhorse_broker::{Bridge, BridgeDirection, BridgeMode, BridgeProtocol, DialTls, Secret};
use serde_json::{Map, Value};

impl Arguments for BridgeArguments {
    const RULES: &[(&str, &str)] = &[
        ("name", "a string"),
        ("peer", "one URL such as amqp://HOST:5672"),
        ("include", "a list of patterns"),
        ("exclude", "a list of patterns"),
        ("mode", "static or dynamic"),
        ("direction", "push, pull or both"),
        ("protocol", "auto, lanes or amqp"),
        ("max_hops", "a whole number from 1 to 16"),
        ("window", "a whole number from 1 to 65536"),
        ("prefer_local", "true or false"),
        ("user", "a string"),
        ("password", "a string"),
        ("ca_file", "a path"),
        ("cert_file", "a path"),
        ("key_file", "a path"),
        ("address_prefix", "a string"),
        ("hostname", "a string"),
        ("enabled", "true or false"),
    ];
    const SECRET: &[&str] = &["peer", "password"];
}

/// Applies the defaults and checks the result.
pub(super) fn into_bridge(arguments: BridgeArguments, name: &str) -> Result<Bridge, String> {
    let max_hops = number("max_hops", arguments.max_hops)?;
    let window = number("window", arguments.window)?;
    if let Some(other) = arguments.name.as_ref().filter(|other| *other != name) {
        return Err(format!(
            "name = {other:?}: must match the name in the path, {name:?}"
        ));
    }

    let url = arguments
        .peer
        .as_deref()
        .ok_or("peer is required, such as amqp://HOST:5672")?;
    let (url, other_addresses) =
        PeerUrl::parse_list(url).map_err(|rule| format!("peer: {rule}"))?;
    let mut bridge = Bridge::new(name, url.address());
    bridge.other_addresses = other_addresses;

    let tls = DialTls {
        ca_file: arguments.ca_file,
        cert_file: arguments.cert_file,
        key_file: arguments.key_file,
    };
    if !url.tls && tls != DialTls::default() {
        return Err("peer must start with amqps:// if a certificate or key is given".into());
    }

    bridge.tls = url.tls.then_some(tls);
    bridge.user = arguments.user.or(url.user);
    bridge.password = arguments.password.map(Secret::new).or(url.password);
    bridge.include = arguments
        .include
        .ok_or("include is required; \"#\" matches every queue")?
        .into_list();
    bridge.exclude = arguments
        .exclude
        .map(Patterns::into_list)
        .unwrap_or_default();
    bridge.mode = keyword("mode", arguments.mode, BridgeMode::parse)?;
    bridge.direction = keyword("direction", arguments.direction, BridgeDirection::parse)?;
    bridge.protocol = keyword("protocol", arguments.protocol, BridgeProtocol::parse)?;
    bridge.max_hops = max_hops.unwrap_or(bridge.max_hops);
    bridge.window = window.unwrap_or(bridge.window);
    bridge.prefer_local = arguments.prefer_local.unwrap_or(bridge.prefer_local);
    bridge.address_prefix = arguments.address_prefix;

    // A virtual host in the URL is RabbitMQ's convention, and so is this way to select it.
    bridge.hostname = arguments
        .hostname
        .or(url.virtual_host.map(|name| format!("vhost:{name}")));
    bridge.enabled = arguments.enabled.unwrap_or(bridge.enabled);
    bridge.check().map_err(|error| error.to_string())?;
    Ok(bridge)
}

fn number<T: TryFrom<u64>>(key: &str, number: Option<u64>) -> Result<Option<T>, String> {
    let too_large = |number| {
        format!(
            "{key} = {number}: must be {}",
            BridgeArguments::rule(key).unwrap_or("")
        )
    };
    number
        .map(|number| T::try_from(number).map_err(|_| too_large(number)))
        .transpose()
}

fn keyword<T: Default>(
    key: &str,
    word: Option<String>,
    parse: fn(&str) -> Option<T>,
) -> Result<T, String> {
    let Some(word) = word else {
        return Ok(T::default());
    };
    parse(word.trim()).ok_or_else(|| {
        format!(
            "{key} = {word:?}: must be {}",
            BridgeArguments::rule(key).unwrap_or("")
        )
    })
}

/// Parses the definition of a bridge, with the fields of `PUT /api/v1/bridges/{name}`.
///
/// # Errors
/// The field and the rule that it breaks. The text contains no password.
pub fn parse_bridge(name: &str, fields: Map<String, Value>) -> Result<Bridge, String> {
    into_bridge(
        BridgeArguments::from_object(fields).map_err(|problem| problem.detail)?,
        name,
    )
}

/// Checks that the certificates and the key of an outgoing connection can be loaded.
///
/// # Errors
/// The file and what is wrong with it.
pub fn check_tls_files(tls: &DialTls) -> Result<(), String> {
    if *tls == DialTls::default() {
        return Ok(());
    }
    let client = packhorse_tls::ClientOptions {
        ca_file: tls.ca_file.as_ref().map(Into::into),
        cert_file: tls.cert_file.as_ref().map(Into::into),
        key_file: tls.key_file.as_ref().map(Into::into),
        ..packhorse_tls::ClientOptions::default()
    };
    client.load().map(drop).map_err(|error| error.to_string())
}
