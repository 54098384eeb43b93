//! `cargo xtask codegen`: regenerates the tables of `docs/reference/durability-report.md`, the reference pages and `openapi.json`.

use crate::{durability, reference, workspace};

/// Writes the generated pages. With `--check`, only verifies that the durability report is current.
pub(crate) fn run(args: &[String]) -> Result<(), String> {
    let root = &workspace::root();
    match args {
        [] => durability::write(root).and_then(|()| reference::write(root)),
        [flag] if flag == "--check" => durability::check(root),
        _ => Err("usage: cargo xtask codegen [--check]".into()),
    }
}
