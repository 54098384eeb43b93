//! Files that are derived from the commands and settings: completions, man pages and the
//! configuration template.

use crate::{CommandResult, End, output};
use clap::Command;
use packhorse_runtime::{Kind, SETTINGS, Setting, Value};
use std::path::Path;

const TEMPLATE_HEADER: &str = "\
# Packhorse configuration. Each commented setting shows its default.
# The defaults for shards and memory depend on the machine: `packhorse config show` prints the values in effect.
# Check this file with `packhorse config check FILE`.";

pub(crate) fn completions(mut root: Command, shell: clap_complete::Shell) -> CommandResult {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut root, "packhorse", &mut script);
    output::write(&script);
    Ok(())
}

pub(crate) fn man_pages(root: Command, dir: &Path) -> CommandResult {
    let written = std::fs::create_dir_all(dir).and_then(|()| clap_mangen::generate_to(root, dir));
    written.map_err(|error| {
        End::Refused(format!(
            "cannot write man pages to {}: {error}",
            dir.display()
        ))
    })
}

/// Prints every setting with its default. The keys are dotted, so that `[section]` tables can be
/// appended to the file.
pub(crate) fn config_template() -> CommandResult {
    outln!("{TEMPLATE_HEADER}");
    for setting in SETTINGS {
        outln!(
            "\n# {}.\n#{} = {}",
            setting.help,
            setting.name,
            default_with_unit(setting)
        );
    }
    Ok(())
}

fn default_with_unit(setting: &Setting) -> String {
    let value = (setting.default)();
    let Value::Number(number) = value else {
        return value.to_string();
    };
    with_unit(setting.kind, number).map_or_else(|| value.to_string(), |text| format!("{text:?}"))
}

/// Writes a size or duration in the largest unit that divides it.
pub(crate) fn with_unit(kind: Kind, number: u64) -> Option<String> {
    let units = match kind {
        Kind::Bytes(..) => [
            ("TiB", 1 << 40),
            ("GiB", 1 << 30),
            ("MiB", 1 << 20),
            ("KiB", 1 << 10),
        ],
        Kind::Millis(..) => [
            ("d", 86_400_000),
            ("h", 3_600_000),
            ("min", 60_000),
            ("s", 1000),
        ],
        _ => return None,
    };

    let (unit, size) = units
        .into_iter()
        .find(|(_, size)| number > 0 && number.is_multiple_of(*size))?;
    Some(format!("{}{unit}", number / size))
}
