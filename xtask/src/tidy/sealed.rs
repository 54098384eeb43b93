//! The large types keep their fields private, so that their state has one owner.
//!
//! The sources are formatted by rustfmt, so an `impl` block starts in the first column.

use super::{Finding, Tree};

/// Types whose fields only their own file may use, each with that file and the usual name of a variable of the type.
const SEALED: [(&str, &str, &str); 3] = [
    ("Queue", "core/queue/src/queue.rs", "queue"),
    ("QueueSet", "core/engine/src/queues.rs", "queues"),
    ("Log", "core/journal/src/log.rs", "log"),
];

/// The path and text of each source file, without its unit tests.
type Sources = Vec<(String, String)>;

pub(super) fn check(tree: &Tree<'_>) -> Result<Vec<Finding>, String> {
    let sources = read(tree)?;
    Ok(SEALED
        .into_iter()
        .flat_map(|sealed| check_sealed(&sources, sealed))
        .collect())
}

fn read(tree: &Tree<'_>) -> Result<Sources, String> {
    let files = tree
        .ending(".rs")
        .filter(|file| file.contains("/src/") && !file.contains("/tests"));
    let without_tests = |text: String| {
        text.split("#[cfg(test)]\nmod tests {")
            .next()
            .unwrap_or_default()
            .to_owned()
    };
    files
        .map(|file| Ok((file.to_owned(), without_tests(tree.read(file)?))))
        .collect()
}

/// Returns whether a line destructures `owner`, or reads one of its `fields` through `variable`.
fn uses_field(line: &str, owner: &str, variable: &str, fields: &[&str]) -> bool {
    if line.contains(&format!("let {owner} {{")) {
        return true;
    }

    line.split(&format!("{variable}.")).skip(1).any(|rest| {
        let name = identifier(rest);
        let is_method = rest[name.len()..].starts_with('(');
        !is_method && fields.iter().any(|field| identifier(field) == name)
    })
}

/// Rust lets child modules use private fields, so this also looks for an `impl` or a pattern in another file.
fn check_sealed(sources: &Sources, (owner, home, variable): (&str, &str, &str)) -> Vec<Finding> {
    let remedy = "Give the state an owner, and let that borrow what it needs.";
    let home_text = sources
        .iter()
        .find(|(file, _)| file == home)
        .map_or("", |(_, text)| text);
    let Some((_, body)) = home_text.split_once(&format!(" struct {owner} {{\n")) else {
        return vec![Finding::new(
            home,
            format!("does not declare `{owner}`"),
            "Update the list in this rule.",
        )];
    };

    let fields: Vec<_> = code_lines(body)
        .take_while(|line| *line != "}")
        .map(str::trim_start)
        .collect();

    let mut findings = Vec::new();
    for field in &fields {
        if field.starts_with("pub") {
            findings.push(Finding::new(
                home,
                format!("`{owner}` has `{field}`"),
                remedy,
            ));
        }
    }

    let sources_folder = &home[..home.rfind('/').unwrap_or(0)];
    let children_folder = home.replace(".rs", "/");
    for (file, text) in sources {
        if file == home || !file.starts_with(sources_folder) {
            continue;
        }

        let child_uses_field = file.starts_with(&children_folder)
            && code_lines(text).any(|line| uses_field(line, owner, variable, &fields));
        if has_inherent_impl(text, owner) || child_uses_field {
            let what = format!("can use the fields of `{owner}`");
            findings.push(Finding::new(file, what, remedy));
        }
    }
    findings
}

fn has_inherent_impl(text: &str, owner: &str) -> bool {
    text.lines().any(|line| {
        let Some(rest) = line.strip_prefix("impl") else {
            return false;
        };
        rest.starts_with([' ', '<'])
            && !line.contains(" for ")
            && identifier(after_generics(rest).trim_start()) == owner
    })
}

/// Skips a leading list of generic parameters.
fn after_generics(text: &str) -> &str {
    let mut depth = 0;
    for (at, character) in text.char_indices() {
        depth +=
            i32::from(character == '<') - i32::from(character == '>' && !text[..at].ends_with('-'));
        if depth == 0 {
            return &text[at + 1..];
        }
    }
    ""
}

fn code_lines(text: &str) -> impl Iterator<Item = &str> {
    text.lines()
        .filter(|line| !line.trim_start().starts_with("//"))
}

fn identifier(text: &str) -> &str {
    text.split(|c: char| !c.is_alphanumeric() && c != '_')
        .next()
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sources(files: &[(&str, &str)]) -> Sources {
        files
            .iter()
            .map(|(file, text)| (format!("core/journal/src/{file}"), (*text).to_owned()))
            .collect()
    }

    #[test]
    fn a_sealed_type_shares_its_fields_with_no_other_file() {
        let declaration = "pub struct Log {\n    /// pub\n    tail: u8,\n}\n";
        for (home, other, expected) in [
            (declaration, "log.tail();\nlog.other;", 0),
            (declaration, "self.log.tail += 1;", 1),
            (declaration, "let Log { tail } = x;", 1),
            (declaration, "impl Log {\n    fn a() {}\n}\n", 1),
            ("pub struct Log {\n    pub(crate) tail: u8,\n}\n", "", 1),
            ("", "", 1),
        ] {
            let sources = sources(&[("log.rs", home), ("log/part.rs", other)]);
            assert_eq!(
                check_sealed(&sources, ("Log", &sources[0].0, "log")).len(),
                expected,
                "{home}{other}"
            );
        }
    }
}
