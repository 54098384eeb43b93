//! The command lines of the README and of pages for operators, so that the test command can ask the binary whether it takes them.
//!
//! The commands are never executed: with `--help` appended, the binary only parses them.

/// The pages that show command lines.
pub(crate) const PAGES: &[&str] = &[
    "README.md",
    "docs/operations/cli.md",
    "docs/reference/configuration.md",
    "docs/getting-started/install.md",
    "docs/guides/queues.md",
    "docs/getting-started/tour.md",
    "docs/operations/backups.md",
    "docs/operations/disk.md",
    "docs/operations/in-doubt.md",
    "docs/operations/monitoring.md",
    "docs/operations/replica-sets.md",
];

/// Returns the arguments of each `packhorse …` line in a document's shell blocks, without any `#` comment.
pub(crate) fn commands(text: &str) -> Vec<Vec<String>> {
    let mut commands = Vec::new();
    let mut shell = false;
    for line in text.lines() {
        if let Some(language) = line.trim_start().strip_prefix("```") {
            shell = !shell && language.trim() == "sh";
        } else if let Some(rest) = line.strip_prefix("packhorse ").filter(|_| shell) {
            commands.push(words(rest));
        } else if let Some((_, rest)) = line.split_once(" -- ")
            && shell
            && line.starts_with("cargo run ")
        {
            commands.push(words(rest));
        }
    }
    commands
}

/// Splits as a shell does, as far as documents need it: spaces and quotes, up to a comment, pipe or redirection.
fn words(line: &str) -> Vec<String> {
    let mut words = Vec::new();
    let mut word = None::<String>;
    let mut quoted = None::<char>;
    for c in line.chars() {
        match c {
            '"' | '\'' if quoted.is_none_or(|quote| quote == c) => {
                quoted = if quoted.is_none() { Some(c) } else { None };
                word.get_or_insert_default();
            }
            '#' | '|' | '<' | '>' if quoted.is_none() && word.is_none() => break,
            '>' if quoted.is_none() && word.as_deref() == Some("2") => return words,
            c if c.is_whitespace() && quoted.is_none() => words.extend(word.take()),
            c => word.get_or_insert_default().push(c),
        }
    }

    words.extend(word);
    words
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pipes_and_redirections_are_not_arguments() {
        for tail in ["| head -1", "< in", "> out", "2>> log & pid=$!"] {
            assert_eq!(words(&format!("send '>' 2 {tail}")), ["send", ">", "2"]);
        }
    }

    #[test]
    fn command_lines_are_taken_from_shell_blocks_only() {
        let text = "packhorse no\n```sh\npackhorse send q \"two words\" --count 3   # and a comment\ncurl x\n```\n\
                    ```text\npackhorse neither\n```\n```sh\ncargo run --release -- serve # starts\n```\n";
        assert_eq!(
            commands(text),
            [
                vec!["send", "q", "two words", "--count", "3"],
                vec!["serve"]
            ]
        );
        assert_eq!(
            words("show \"X'aa',X'',7\" 'a \"b\"'"),
            ["show", "X'aa',X'',7", "a \"b\""]
        );
    }
}
