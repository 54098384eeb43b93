//! The generated parts of the manual, as Markdown. `cargo xtask codegen` puts them into their
//! pages.

use crate::CommandResult;
use crate::commands::generate::with_unit;
use crate::output::format::entries;
use clap::{Arg, Command, ValueEnum};
use packhorse_api::nodes::items;
use packhorse_runtime::{Kind, SETTINGS, Setting, Value};
use std::collections::BTreeMap;

/// An option that at least this many commands take is described only once.
const SHARED_FROM: usize = 12;

#[derive(Clone, Copy, ValueEnum)]
pub(crate) enum Page {
    Cli,
    Settings,
    Metrics,
    Http,
}

pub(crate) fn print(root: Command, page: Page) -> CommandResult {
    match page {
        Page::Cli => commands(root),
        Page::Settings => settings(),
        Page::Metrics => metrics(),
        Page::Http => routes(),
    }
    Ok(())
}

/// Makes help text safe for a table cell. Code spans stay as they are.
fn cell(text: &str) -> String {
    // After splitting at backticks, the odd parts are the code spans.
    let escape = |(n, part): (usize, &str)| match n % 2 {
        0 => part.replace('<', "&lt;").replace('*', "\\*"),
        _ => part.into(),
    };
    Vec::from_iter(text.split('`').enumerate().map(escape))
        .join("`")
        .replace('|', "\\|")
        .replace('\n', " ")
}

fn commands(root: Command) {
    let mut root = root.disable_help_subcommand(true).disable_help_flag(true);
    root.build();
    let commands = leaves(&root);

    // An option is common if its whole row is the same in many commands.
    let mut uses = BTreeMap::new();
    for argument in commands
        .iter()
        .flat_map(|command| arguments(command))
        .filter(|argument| !argument.is_positional())
    {
        *uses.entry(row(argument)).or_insert(0) += 1;
    }
    uses.retain(|_, count| *count >= SHARED_FROM);

    outln!("\n## Common options\n\n| Option | Meaning |\n|---|---|");
    for row in uses.keys() {
        outln!("{row}");
    }

    for command in commands {
        let about = command
            .get_long_about()
            .or(command.get_about())
            .cloned()
            .unwrap_or_default()
            .to_string();
        let usage = command.clone().render_usage().to_string();
        outln!("\n## {}\n", command.get_bin_name().unwrap_or_default());
        outln!(
            "{}.\n\n`{}`",
            cell(about.replace("\n\n", ". ").trim_end_matches('.')),
            usage.trim_start_matches("Usage: ")
        );

        let (shared, own): (Vec<_>, Vec<_>) =
            arguments(command).partition(|argument| uses.contains_key(&row(argument)));
        if !own.is_empty() {
            outln!("\n| Argument | Meaning |\n|---|---|");
            for argument in own {
                outln!("{}", row(argument));
            }
        }
        if !shared.is_empty() {
            let names = Vec::from_iter(shared.into_iter().filter_map(Arg::get_long));
            outln!(
                "\n[Common options](#common-options): `--{}`",
                names.join(" --")
            );
        }
    }
}

/// Returns the visible commands that have no subcommands.
fn leaves(command: &Command) -> Vec<&Command> {
    let visible = command
        .get_subcommands()
        .filter(|command| !command.is_hide_set());
    if command.has_subcommands() {
        visible.flat_map(leaves).collect()
    } else {
        vec![command]
    }
}

fn arguments(command: &Command) -> impl Iterator<Item = &Arg> {
    command
        .get_arguments()
        .filter(|argument| !argument.is_hide_set())
}

fn row(argument: &Arg) -> String {
    let mut text = argument
        .get_help()
        .map(ToString::to_string)
        .unwrap_or_default();
    let mut note = |label, values: Vec<String>| {
        if argument.get_action().takes_values() && !values.is_empty() {
            text += &format!(" [{label}: `{}`]", values.join("`, `"));
        }
    };

    let choices = argument
        .get_possible_values()
        .into_iter()
        .filter(|value| !value.is_hide_set());
    note(
        "values",
        choices.map(|value| value.get_name().into()).collect(),
    );
    note(
        "default",
        argument
            .get_default_values()
            .iter()
            .map(|value| value.to_string_lossy().into())
            .collect(),
    );
    note(
        "env",
        Vec::from_iter(argument.get_env().map(|name| name.to_string_lossy().into())),
    );

    format!(
        "| {} | {} |",
        cell(&format!("`{argument}`")),
        cell(text.trim())
    )
}

fn settings() {
    let mut sections: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for setting in SETTINGS {
        sections
            .entry(setting.name.split('.').next().unwrap_or_default())
            .or_default()
            .push(setting);
    }

    for (section, settings) in sections {
        outln!("\n### {section}\n\n| Setting | Default | Range | Meaning |\n|---|---|---|---|");
        for setting in settings {
            outln!(
                "| `{}` | {} | {} | {} |",
                setting.name,
                default(setting),
                range(setting.kind),
                cell(setting.help)
            );
        }
    }
}

fn number(kind: Kind, number: u64) -> String {
    with_unit(kind, number).unwrap_or_else(|| number.to_string())
}

/// Describes a setting's default in the same words on every machine, although some defaults depend
/// on the machine.
fn default(setting: &Setting) -> String {
    let config = packhorse_broker::Config::default();
    let budget = |bytes| {
        format!(
            "`{}`, at most a quarter of the cgroup's limit",
            number(setting.kind, bytes)
        )
    };

    let text = match (setting.name, (setting.default)()) {
        ("broker.shards", _) => {
            return "half the cores, 1 to 16, at most one per 512MiB of the cgroup's limit".into();
        }
        ("limits.memory_bytes", _) => return budget(config.memory_bytes),
        ("transactions.max_memory_bytes", _) => {
            return budget(config.transactions.max_memory_bytes);
        }
        (_, Value::Number(value)) => number(setting.kind, value),
        (_, Value::Text(text)) => text,
        (_, Value::List(items)) => items.join(","),
        (_, other) => other.to_string(),
    };

    if text.is_empty() {
        "none".into()
    } else {
        format!("`{text}`")
    }
}

fn range(kind: Kind) -> String {
    match (kind, kind.range()) {
        (Kind::Choice(words), _) => format!("`{}`", words.join("`, `")),
        (_, Some((min, max))) if [u32::MAX.into(), u64::MAX].contains(&max) => {
            format!("from {}", number(kind, min))
        }
        (_, Some((min, max))) => format!("{} to {}", number(kind, min), number(kind, max)),
        _ => String::new(),
    }
}

fn metrics() {
    let scrape = packhorse_http::describe_metrics();
    let by_name = |prefix| {
        BTreeMap::from_iter(
            scrape
                .lines()
                .filter_map(|line| line.strip_prefix(prefix)?.split_once(' ')),
        )
    };
    let types = by_name("# TYPE ");

    outln!("\n| Metric | Type | Meaning |\n|---|---|---|");
    for (name, help) in by_name("# HELP ") {
        outln!("| `{name}` | {} | {} |", types[name], cell(help));
    }
}

fn routes() {
    let document = packhorse_http::openapi();
    let mut sections = BTreeMap::<_, Vec<_>>::new();
    for (path, methods) in entries(&document["paths"]) {
        let section = path
            .strip_prefix("/api/v1/")
            .and_then(|rest| rest.split('/').next())
            .unwrap_or("health");
        for (method, operation) in entries(methods) {
            let [access, summary, details] = ["x-access", "summary", "description"]
                .map(|field| cell(operation[field].as_str().unwrap_or_default()));
            let query = items(&operation["parameters"])
                .iter()
                .filter(|parameter| parameter["in"] == "query");
            let query = Vec::from_iter(
                query.filter_map(|parameter| Some(format!("`{}`", parameter["name"].as_str()?))),
            );

            let method = method.to_uppercase();
            let meaning = format!("{summary}. {details}");
            let row = format!(
                "| `{method} {path}` | {access} | {} | {} |",
                query.join(" "),
                meaning.trim()
            );
            sections.entry(section).or_default().push(row);
        }
    }

    for (section, rows) in sections {
        outln!(
            "\n## {section}\n\n| Route | Access | Query | Purpose |\n|---|---|---|---|\n{}",
            rows.join("\n")
        );
    }
}
