//! The fixtures of `docs/guides/testing.md`, each run by its own test framework.

use std::{fs, io, os::unix::fs::symlink, path::Path};

use packhorse_test_support::clean_command;

use super::guide::run_to_end;
use crate::{
    cell::{Cell, Check},
    install,
    table::Kind,
};

/// Runs the example's test, which starts a broker of its own. That must leave no data behind.
pub(crate) fn example(cell: &mut Cell<'_>) -> Check {
    let cache = Path::new(env!("CARGO_MANIFEST_DIR")).join(".cache");
    let recipe = install::fixture(cell.kind, cell.recipe, &cache)?;
    let binary = cell
        .broker
        .binary()
        .ok_or("unavailable: the program of the broker is not known")?;

    // The folder is the fixture's TMPDIR, and has the broker under the name that it looks for.
    let failed = |error: io::Error| error.to_string();
    let folder = tempfile::tempdir().map_err(failed)?;
    let binary = std::path::absolute(binary).map_err(failed)?;
    symlink(binary, folder.path().join("packhorse")).map_err(failed)?;
    let inherited = std::env::var("PATH").unwrap_or_default();

    let mut command = clean_command(Path::new(&recipe.program));
    command
        .args(&recipe.arguments)
        .envs(recipe.environment.iter().cloned())
        .env("PATH", format!("{}:{inherited}", folder.path().display()))
        .env("TMPDIR", folder.path())
        .current_dir(install::fixtures_folder());
    let output = run_to_end(&mut command)?;

    let one_has_passed = match cell.kind {
        Kind::Proton => "\n1 passed",
        Kind::Rhea => "# pass 1\n",
        _ => " 1 tests successful",
    };
    if !output.contains(one_has_passed) {
        return Err(format!("the test has not run:\n{output}"));
    }

    for entry in fs::read_dir(&folder).map_err(failed)? {
        let name = entry.map_err(failed)?.file_name();
        if name.to_string_lossy().starts_with("packhorse-temporary-") {
            return Err(format!("the fixture has left {}", name.display()));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_code_in_the_guide_is_taken_from_the_fixtures() {
        let read = |path: &str| fs::read_to_string(install::fixtures_folder().join(path)).unwrap();
        let guide = read("../../guides/testing.md");

        for (language, path) in [
            ("toml", "definitions.toml"),
            ("python", "conftest.py"),
            ("java", "src/test/java/example/PackhorseBroker.java"),
            ("js", "broker.js"),
        ] {
            let (_, rest) = guide.split_once(&format!("```{language}\n")).unwrap();
            let (code, _) = rest.split_once("```").unwrap();
            assert!(read(path).contains(code), "{path} lacks:\n{code}");
        }
    }
}
