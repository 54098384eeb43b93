//! The repository stands alone: every Markdown page that a file cites is part of it.

use super::{Finding, Tree};

/// Checks all of each document, and the comments and lint reasons of Rust sources. Other Rust code may hold test data.
pub(super) fn check(tree: &Tree<'_>) -> Result<Vec<Finding>, String> {
    let pages: Vec<&str> = tree.ending(".md").collect();
    let mut findings = Vec::new();
    for file in &tree.files {
        let text = tree.read(file)?;
        if text.contains('\0') {
            continue;
        }

        for (index, line) in text.lines().enumerate() {
            let start = if file.ends_with(".rs") {
                line.find("// ")
                    .or_else(|| line.find("//!"))
                    .or_else(|| line.find("reason = "))
            } else {
                Some(0)
            };

            for page in start
                .map(|start| outside(&line[start..], &pages))
                .unwrap_or_default()
            {
                findings.push(Finding::new(
                    format!("{file}:{}", index + 1),
                    format!("cites `{page}`, which is not in the repository"),
                    "State the fact in place, or cite a page under docs/.",
                ));
            }
        }
    }
    Ok(findings)
}

/// Returns the citations in `text` that match none of `pages`. Web addresses are allowed.
fn outside<'a>(text: &'a str, pages: &[&str]) -> Vec<&'a str> {
    let exists = |cited: &str| {
        pages
            .iter()
            .any(|page| std::path::Path::new(page).ends_with(cited.trim_start_matches(['.', '/'])))
    };
    text.split(|c: char| !c.is_ascii_alphanumeric() && !"/._-".contains(c))
        .map(|word| word.trim_end_matches('.'))
        .filter(|word| word.starts_with("spec/") || (word.ends_with(".md") && *word != ".md"))
        .filter(|word| !word.starts_with("//") && !exists(word))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_pages_that_are_not_in_the_repository_are_reported() {
        let pages = ["DESIGN.md", "docs/states/entry.md"];
        let allowed =
            "See DESIGN.md, [x](../states/entry.md#top), *.md and https://example.org/a.md.";
        assert_eq!(outside(allowed, &pages), [""; 0]);
        let cited = "(`notes/entry.md`, design.md §2) and try.md.";
        assert_eq!(
            outside(cited, &pages),
            ["notes/entry.md", "design.md", "try.md"]
        );
    }
}
