//! Names that resemble each other, and regular expressions that tell them apart.

use fastrand::Rng;

use super::super::topology::pick;

/// `orders` is both a queue and an exchange.
pub(super) const QUEUES: [&str; 8] = [
    "orders",
    "orders.eu",
    "orders.eu.retry",
    "Orders-7",
    "app-jobs",
    "my-app-12",
    "tmp_events",
    "app/mail out",
];
pub(super) const EXCHANGES: [&str; 4] = ["orders", "orders.in", "app-events", "events.eu"];

const EXPRESSIONS: [&str; 24] = [
    ".*",
    "^.*$",
    ".+",
    "^",
    "^$",
    r"^(?!amq\.).*",
    r"^(?!amq\.|app).*",
    r"^(?!.*\.retry$)",
    r"^(?=.*e)(?!tmp)",
    r"(?<!\.eu)$",
    "^orders",
    r"^orders\..*",
    "^orders.*",
    "(?i)^ORDERS",
    "app-.*",
    r"\bapp\b",
    r"\.eu$",
    r"-\d{1,2}$",
    r"^[^.]+$",
    r"^[[:lower:]]+[._-]\w+$",
    "events|jobs",
    r"^(amq\.gen.*|amq\.default)$",
    r"^amq\.|^app",
    "default|orders",
];

/// Draws `count` different names.
pub(super) fn draw(rng: &mut Rng, names: &[&'static str], count: usize) -> Vec<&'static str> {
    let mut names = names.to_vec();
    rng.shuffle(&mut names);
    names.truncate(count);
    names
}

/// Draws an expression, which may single out one of `names`.
pub(super) fn expression(rng: &mut Rng, names: &[&str]) -> String {
    let name = escape(pick(rng, names));
    let general = pick(rng, &EXPRESSIONS);

    match rng.u8(..10) {
        0 => format!("^{name}$"),
        1 => format!("^(?!{name}$)"),
        2 | 3 => format!("^{name}|{general}"),
        _ => general.into(),
    }
}

/// Returns an expression for exactly one name, which the import must report because it has an atomic group.
pub(super) fn unsupported_expression(name: &str) -> String {
    format!("^(?>{})$", escape(name))
}

fn escape(name: &str) -> String {
    name.replace('.', r"\.")
}
