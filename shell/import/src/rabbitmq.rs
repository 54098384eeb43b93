//! Translates RabbitMQ's `definitions.json`.

mod lines;
mod metadata;
pub mod permissions;
mod policies;
mod quorum;
pub mod single_host;
mod users;
mod values;

pub use lines::SourceLines;
pub use users::{NO_HTTP_TAG, is_management_tag, stored_tags};

use crate::{Check, FILE_KINDS};
use lines::Place;
use packhorse_model::{FullName, host_prefix};
use policies::Policies;
use serde_json::{Map, Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

const TRANSLATED: [&str; 9] = [
    "vhosts",
    "users",
    "permissions",
    "topic_permissions",
    "policies",
    "queues",
    "exchanges",
    "bindings",
    "global_parameters",
];

/// Stands for a password hash in what Packhorse shows and exports in RabbitMQ's format.
pub const HIDDEN_HASH: &str = "(hidden)";

/// The settings with which a broker behaves as RabbitMQ does, as the text of a `packhorse.toml`.
pub const CONFIGURATION: &str = "\
[amqp]
# As in RabbitMQ, AMQP 1.0's undeliverable-here rejects a message.
rabbitmq_outcomes = true

[stomp]
# As in RabbitMQ, STOMP's /topic/KEY is a routing key of the exchange amq.topic.
rabbitmq_topics = true
";

/// The result of [`translate`].
#[derive(Debug, Default)]
pub struct Translation {
    /// The input of `packhorse definitions import`. It has the password hashes.
    pub definitions: String,
    /// What the result lacks, although it acts on messages, clients or rights. Unless this is empty,
    /// the result must be used only at the operator's request.
    pub losses: Vec<String>,
    /// What else was left out or changed, each with the reason.
    pub omissions: Vec<String>,
}

/// Describes the `losses` for which an import is refused, in one line.
pub fn describe_losses(losses: &[String]) -> String {
    const SHOWN: usize = 10;

    let mut text = losses[..losses.len().min(SHOWN)].join("; ");
    if losses.len() > SHOWN {
        text += &format!("; and {} more", losses.len() - SHOWN);
    }
    format!("a part of the file would be lost: {text}")
}

struct Translator<'a> {
    check: Check<'a>,
    /// The first loss fails the translation, so the items after it need not be read.
    is_strict: bool,
    result: Translation,
    /// The position of each table in the translation, by its kind and full name.
    defined: BTreeMap<(&'static str, String), Range<usize>>,
    /// The kind and full name of the virtual hosts, queues and exchanges that the broker already has.
    present: BTreeSet<(&'static str, String)>,
    /// The file has a quorum queue, or a host in which that is the default type.
    has_quorum_queues: bool,
    /// The hosts whose default queue type is quorum.
    quorum_hosts: BTreeSet<String>,

    /// The item that is being translated.
    place: Option<Place>,
    /// The item of each table, by the table's first line in the translation.
    tables: BTreeMap<usize, Option<Place>>,
    /// The lines of the translation so far.
    lines: usize,
    /// The first loss, with its item.
    first_refusal: Option<(Option<Place>, String)>,
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// Returns the items of one of the file's lists, each with its place.
fn items<'v>(root: &'v Value, key: &'static str) -> impl Iterator<Item = (Place, &'v Value)> {
    let indexed = list(&root[key]).iter().enumerate();
    indexed.map(move |(index, item)| (Place { list: key, index }, item))
}

fn object(value: &Value) -> Map<String, Value> {
    value.as_object().cloned().unwrap_or_default()
}

/// What a file says about one virtual host.
#[derive(Default)]
struct HostSources<'v> {
    /// Its first entry in `vhosts`.
    entry: Option<(Place, &'v Value)>,
    /// Its limits, in the order of their precedence.
    limits: Vec<&'v Value>,
}

/// Returns the virtual host of an item. An item without one is in `/`.
fn host(item: &Value) -> &str {
    item["vhost"].as_str().unwrap_or("/")
}

fn full_name(item: &Value, field: &str) -> String {
    host_prefix(host(item)) + text(&item[field])
}

fn describe(kind: &str, item: &Value) -> String {
    format!("{kind} {:?} in vhost {:?}", text(&item["name"]), host(item))
}

/// Returns whether JSON, TOML and a field table can all hold an argument.
pub fn is_plain_argument(name: &str, value: &Value) -> bool {
    let is_number = value.is_i64() || value.is_f64();
    name.len() <= 255 && (is_number || value.is_string() || value.is_boolean())
}

/// Returns whether a file is JSON rather than XML or TOML.
pub fn is_json(file: &[u8]) -> bool {
    let (text, ..) = encoding_rs::UTF_8.decode(file);
    text.trim_start().starts_with('{')
}

/// Translates a file. `check` says why a document of definitions would be refused.
///
/// The export of a single virtual host goes into `vhost`, if that is given. `exported` has the
/// definitions of the broker that imports the file, or is null. The file's bindings may refer to
/// those queues and exchanges too.
///
/// # Errors
/// The file is not JSON or has none of RabbitMQ's lists, or there is a `vhost` and the file is about
/// several.
pub fn translate(
    json: &str,
    vhost: Option<&str>,
    exported: &Value,
    check: Check<'_>,
) -> Result<Translation, String> {
    Ok(run(json, vhost, exported, check, false)?.result)
}

/// Translates a file that must have no [losses](Translation::losses), and relates the lines of the
/// result to those of the file.
///
/// # Errors
/// As [`translate`], or the first loss with its line.
pub fn translate_strictly(
    json: &str,
    check: Check<'_>,
) -> Result<(Translation, SourceLines), String> {
    let translator = run(json, None, &Value::Null, check, true)?;
    let lines = SourceLines::new(json, translator.tables);

    let Some((place, why)) = translator.first_refusal else {
        return Ok((translator.result, lines));
    };
    let why = format!("{why}; `packhorse import --partial` translates the rest of the file");
    match place.and_then(|place| lines.of_item(place)) {
        Some(line) => Err(format!("line {line}: {why}")),
        None => Err(why),
    }
}

/// Returns the translator after it has read the whole file, or up to the first loss if it
/// `is_strict`.
fn run<'a>(
    json: &str,
    vhost: Option<&str>,
    exported: &Value,
    check: Check<'a>,
    is_strict: bool,
) -> Result<Translator<'a>, String> {
    let mut present = BTreeSet::new();
    for (kind, key) in [("queue", "queues"), ("exchange", "exchanges")] {
        for item in list(&exported[key]) {
            present.insert((kind, full_name(item, "name")));
        }
    }
    for vhost in list(&exported["vhosts"]) {
        present.insert(("vhost", text(&vhost["name"]).to_owned()));
    }

    let mut root: Value =
        serde_json::from_str(json).map_err(|error| format!("invalid JSON: {error}"))?;
    if let Some(key) = TRANSLATED
        .iter()
        .find(|key| !root[key].is_array() && !root[key].is_null())
    {
        return Err(format!("{key} must be a list"));
    } else if TRANSLATED.iter().all(|key| root[key].is_null()) {
        return Err(format!(
            "the file must have one of the lists {}; {FILE_KINDS}",
            TRANSLATED.join(", ")
        ));
    }

    single_host::expand(&mut root, vhost)?;
    values::parse_flags(&mut root);

    let mut translator = Translator {
        check,
        is_strict,
        result: Translation::default(),
        defined: BTreeMap::new(),
        present,
        has_quorum_queues: false,
        quorum_hosts: BTreeSet::new(),
        place: None,
        tables: BTreeMap::new(),
        lines: 0,
        first_refusal: None,
    };
    if single_host::is_unnamed(&root) {
        let why = "it names no virtual host, so it goes into \"/\"; choose another with --vhost";
        translator.omit("the file", why);
    }

    translator.hosts(&root);
    let policies = Policies::read(&mut translator, &root);
    for (place, queue) in items(&root, "queues") {
        if !translator.begin_item(Some(place)) {
            break;
        }
        translator.queue(queue, &policies);
    }
    for (place, exchange) in items(&root, "exchanges") {
        if !translator.begin_item(Some(place)) {
            break;
        }
        translator.exchange(exchange);
    }

    // Bindings refer to the queues and exchanges above.
    for (place, binding) in items(&root, "bindings") {
        if !translator.begin_item(Some(place)) {
            break;
        }
        translator.binding(binding);
    }
    users::translate_all(&mut translator, &root);
    metadata::global_parameters(&mut translator, &root);

    translator.report_quorum_queues(&policies);
    translator.omit_untranslated(&root);
    Ok(translator)
}

impl Translator<'_> {
    /// Moves on to the next item. Returns false if the translation has failed already.
    fn begin_item(&mut self, place: Option<Place>) -> bool {
        self.place = place;
        !self.is_strict || self.first_refusal.is_none()
    }

    fn report_quorum_queues(&mut self, policies: &Policies<'_>) {
        if self.has_quorum_queues {
            let why = "they are not replicated by themselves, so each message has one copy. To \
                       survive the loss of a disk, use a replica set, which replicates every \
                       queue, or a replicated PostgreSQL. For one order across the nodes of a \
                       cluster, give a queue the setting home";
            self.omit("quorum queues", why);

            if !policies.has_default_delivery_limit {
                self.omit("quorum queues", quorum::REQUEUES_TO_FRONT);
            }
        }
    }

    /// Reports the items of the lists that have no translation.
    fn omit_untranslated(&mut self, root: &Value) {
        for (key, items) in root.as_object().into_iter().flatten() {
            // The export of a single host has the host's tags at its top level.
            if TRANSLATED.contains(&key.as_str()) || key == "tags" {
                continue;
            }

            for item in list(items) {
                if !self.begin_item(None) {
                    return;
                }
                let kind = match item["component"].as_str() {
                    // These parameters are translated with the hosts and the policies.
                    Some("vhost-limits" | "operator_policy") => continue,
                    Some(component) => component,
                    None => key,
                };
                let why = if kind == "shovel" || kind.starts_with("federation") {
                    "define a bridge instead"
                } else {
                    "it has no counterpart"
                };
                self.refuse(&describe(kind, item), why);
            }
        }
    }

    /// Reports a difference, or something that is left out without a loss.
    fn omit(&mut self, what: &str, why: &str) {
        self.result.omissions.push(format!("{what}: {why}"));
    }

    /// Reports the loss of the current item, or of a part of it.
    fn refuse(&mut self, what: &str, why: &str) {
        self.refuse_part(what, why, why);
    }

    /// Reports `omission` as a loss. A strict translation fails with `why`.
    fn refuse_part(&mut self, what: &str, omission: &str, why: &str) {
        self.result.losses.push(format!("{what}: {omission}"));
        if self.first_refusal.is_none() {
            self.first_refusal = Some((self.place, format!("{what}: {why}")));
        }
    }

    /// Renders the non-null `fields` as a TOML table `[[kind]]`. Fails if the broker would refuse
    /// it.
    fn checked_table(&self, kind: &str, fields: &Value) -> Result<String, String> {
        let given = object(fields)
            .into_iter()
            .filter(|(_, value)| !value.is_null());
        let lines = given.map(|(key, value)| {
            toml::Value::try_from(value).map(|value| format!("{key} = {value}\n"))
        });
        let lines = lines
            .collect::<Result<String, _>>()
            .map_err(|error| error.to_string())?;

        let table = format!("[[{kind}]]\n{lines}\n");
        (self.check)(&table)?;
        Ok(table)
    }

    /// Returns whether the name would put a queue or an exchange into another virtual host, and if
    /// so lists it.
    fn leaves_host(&mut self, kind: &str, item: &Value) -> bool {
        let leaves = !FullName::parse(&full_name(item, "name")).is_in(&host_prefix(host(item)));
        if leaves {
            self.refuse(
                &describe(kind, item),
                "its name begins like those of another virtual host",
            );
        }
        leaves
    }

    /// Adds a table if the broker would accept it.
    fn define(&mut self, kind: &'static str, identity: String, what: &str, fields: &Value) {
        let key = (kind, identity);
        let earlier = self.defined.get(&key).cloned();

        match self.checked_table(kind, fields) {
            Ok(table) if let Some(earlier) = earlier => {
                if self.result.definitions[earlier] == table {
                    self.omit(what, "it is repeated");
                } else {
                    self.refuse(what, "it is repeated with other values");
                }
            }
            Ok(table) => {
                self.tables.insert(self.lines + 1, self.place);
                self.lines += table.matches('\n').count();
                let start = self.result.definitions.len();
                self.result.definitions += &table;
                self.defined.insert(key, start..start + table.len());
            }
            Err(why) => self.refuse(what, &why),
        }
    }

    /// Defines every virtual host that the file declares or mentions. A host's limits come from its
    /// own entry, or else from a `vhost-limits` parameter. A host that the broker has keeps its
    /// settings if the file only mentions it.
    fn hosts(&mut self, root: &Value) {
        let named = [
            "queues",
            "exchanges",
            "bindings",
            "permissions",
            "policies",
            "parameters",
        ]
        .iter()
        .flat_map(|key| list(&root[key]))
        .map(host);
        let mut hosts = BTreeMap::<&str, HostSources<'_>>::new();
        for name in named {
            hosts.entry(name).or_default();
        }
        for (place, vhost) in items(root, "vhosts") {
            let sources = hosts.entry(text(&vhost["name"])).or_default();
            sources.entry.get_or_insert((place, vhost));
            sources.limits.push(&vhost["limits"]);
        }
        for parameter in list(&root["parameters"]) {
            if parameter["component"] == "vhost-limits" {
                let sources = hosts.entry(host(parameter)).or_default();
                sources.limits.push(&parameter["value"]);
            }
        }

        for (name, sources) in hosts {
            let (place, entry) = sources.entry.unzip();
            if !self.begin_item(place) {
                return;
            }

            // The export of a single host has the host's fields at its top level.
            let top_level = list(&root["vhosts"]).is_empty().then_some(root);
            let default_queue_type = entry
                .or(top_level)
                .and_then(|vhost| self.default_queue_type(vhost, name));
            self.has_quorum_queues |= default_queue_type.is_some();

            let has_settings =
                entry.is_some() || default_queue_type.is_some() || !sources.limits.is_empty();
            if !has_settings && self.present.contains(&("vhost", name.to_owned())) {
                continue;
            }

            let mut fields = json!({
                "name": name,
                "default_queue_type": default_queue_type,
            });
            let what = format!("vhost {name:?}");
            for limits in sources.limits {
                self.add_limits(
                    &what,
                    limits,
                    &["max-connections", "max-queues"],
                    &mut fields,
                );
            }
            if let Some(entry) = entry {
                metadata::add_to_host(self, entry, &mut fields);
            }
            self.define("vhost", name.into(), &what, &fields);
        }
    }

    /// Returns the default queue type of a virtual host, unless that is classic.
    fn default_queue_type(&mut self, vhost: &Value, name: &str) -> Option<&'static str> {
        let given = vhost["metadata"]["default_queue_type"]
            .as_str()
            .or(vhost["default_queue_type"].as_str())?;

        match given {
            "quorum" | "rabbit_quorum_queue" => {
                self.quorum_hosts.insert(name.into());
                Some("quorum")
            }
            "classic" | "rabbit_classic_queue" | "undefined" => None,
            other => {
                let why = format!("its default queue type {other:?} is not supported");
                self.refuse(&format!("vhost {name:?}"), &why);
                None
            }
        }
    }

    /// Defines a queue with its arguments.
    fn queue(&mut self, queue: &Value, policies: &Policies<'_>) {
        if self.leaves_host("queue", queue) {
            return;
        }

        let what = describe("queue", queue);
        let kind = queue["arguments"]["x-queue-type"]
            .as_str()
            .or(queue["type"].as_str())
            .unwrap_or(self.implied_type(queue));
        let kind = kind
            .trim_start_matches("rabbit_")
            .trim_end_matches("_queue");
        if kind == "quorum" {
            self.has_quorum_queues = true;
            self.report_quorum_arguments(&what, &queue["arguments"]);
        }

        if matches!(text(&queue["name"]), "DLQ" | "Expiry") {
            let why = "by default, the broker keeps its own dead letters under this name, so the \
                       queue may get those of other queues, and ignore its limits on length and \
                       time; to avoid that, change queues.dead_letter or queues.expiry";
            self.omit(&what, why);
        }

        let mut arguments = object(&queue["arguments"]);
        arguments.retain(|name, value| name.starts_with("x-") && !value.is_null());
        // The host's default type shows as an argument, which its clients do not give.
        arguments.remove("x-queue-type");
        arguments.insert("queue-type".into(), kind.into());
        if kind == "classic" && arguments.remove("x-delivery-limit").is_some() {
            self.omit(
                &what,
                "x-delivery-limit is left out, because a classic queue has no delivery limit",
            );
        }

        let name = full_name(queue, "name");
        let declaration = json!({
            "durable": queue["durable"] != false,
            "auto_delete": queue["auto_delete"] == true,
            "arguments": arguments,
        });
        let mut fields = json!({ "name": format!("queue://{name}"), "declaration": declaration });

        let is_applied = |name: &str| name.starts_with("x-") && name != "x-queue-type";
        self.add_ignored(&what, queue, is_applied, &mut fields["declaration"]);

        // A key of a policy that cannot apply must not cost the whole queue.
        if self.checked_table("queue", &fields).is_ok() {
            for (key, value) in policies.for_queue(queue, kind) {
                let mut extended = fields.clone();
                extended["declaration"]["arguments"][&key] = value;
                match self.checked_table("queue", &extended) {
                    Ok(_) => fields = extended,
                    Err(why) => {
                        self.refuse(&what, &format!("{key} of its policy is left out: {why}"))
                    }
                }
            }
        }
        self.define("queue", name, &what, &fields);
    }

    /// Adds the arguments of a queue or an exchange that are only stored and shown to `fields`.
    fn add_ignored(
        &mut self,
        what: &str,
        item: &Value,
        is_applied: impl Fn(&str) -> bool,
        fields: &mut Value,
    ) {
        for (name, value) in object(&item["arguments"]) {
            if is_applied(&name) || value.is_null() {
                continue;
            }

            if is_plain_argument(&name, &value) {
                fields["ignored_arguments"][name] = value;
            } else {
                self.omit(what, &format!("its argument {name} is left out"));
            }
        }
    }

    /// Defines an exchange, unless it is the default one or has a reserved `amq.` name.
    fn exchange(&mut self, exchange: &Value) {
        let arguments = &exchange["arguments"];
        let delayed = exchange["type"] == "x-delayed-message";
        let name = full_name(exchange, "name");
        let what = describe("exchange", exchange);
        if !exchange["name"].is_string() {
            return self.refuse(&what, "it must have a name");
        }
        if text(&exchange["name"]).is_empty()
            || text(&exchange["name"]).starts_with("amq.")
            || self.leaves_host("exchange", exchange)
        {
            return;
        }

        let kind = if delayed {
            &arguments["x-delayed-type"]
        } else {
            &exchange["type"]
        };
        let hashes = kind == "x-consistent-hash";
        let is_applied = |name: &str| match name {
            "alternate-exchange" => true,
            "x-delayed-type" => delayed,
            "hash-header" | "hash-property" => hashes,
            _ => false,
        };

        let alternate = arguments["alternate-exchange"]
            .as_str()
            .map(|other| host_prefix(host(exchange)) + other);
        let mut fields = json!({
            "name": name,
            "type": kind,
            "delayed": delayed,
            "durable": exchange["durable"],
            "auto_delete": exchange["auto_delete"],
            "internal": exchange["internal"],
            "alternate": alternate,
        });
        self.add_ignored(&what, exchange, is_applied, &mut fields);
        if hashes {
            fields["hash_header"] = arguments["hash-header"].clone();
            fields["hash_property"] = arguments["hash-property"].clone();
            let why = "a key may reach another of its queues than before; to keep each key's \
                       order, empty those queues before the producers move";
            self.omit(&what, why);
        }
        self.define("exchange", name, &what, &fields);
    }

    fn binding(&mut self, binding: &Value) {
        let source = full_name(binding, "source");
        let destination = full_name(binding, "destination");
        let kind = if binding["destination_type"] == "exchange" {
            "exchange"
        } else {
            "queue"
        };
        let what = format!("binding from {source:?} to {destination:?}");

        for (kind, name) in [("exchange", &source), (kind, &destination)] {
            let is_predefined =
                kind == "exchange" && users::PREDEFINED.contains(&FullName::parse(name).local());
            let end = (kind, name.clone());
            if !is_predefined && !self.defined.contains_key(&end) && !self.present.contains(&end) {
                return self.refuse(&what, &format!("{kind} {name:?} is not imported"));
            }
        }

        let mut arguments = object(&binding["arguments"]);
        // TOML has no null. This is the encoded void value, which asks only that the header exists.
        for value in arguments.values_mut().filter(|value| value.is_null()) {
            *value = json!({ "base64": "Vg==" });
        }

        let fields = json!({
            "source": source,
            "destination": destination,
            "to_exchange": kind == "exchange",
            "key": text(&binding["routing_key"]),
            "arguments": arguments,
        });
        self.define("binding", fields.to_string(), &what, &fields);
    }
}
