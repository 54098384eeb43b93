//! The programs of `docs/guides/clients.md`, which must print what that page shows.

use std::{
    fs,
    path::Path,
    process::{Command, Stdio},
    time::{Duration, Instant},
};

use crate::{
    cell::{Cell, Check},
    client::Recipe,
    install,
};

const TIMEOUT: Duration = Duration::from_secs(180);

/// Runs the client's example twice. Its durable subscription must keep a message through the crash in between.
pub(crate) fn example(cell: &mut Cell<'_>) -> Check {
    let home = Path::new(env!("CARGO_MANIFEST_DIR"));
    let guide = fs::read_to_string(home.join("../../docs/guides/clients.md"))
        .map_err(|error| error.to_string())?;
    let recipe = install::example(cell.kind, cell.recipe, &home.join(".cache"))?;
    let first = run(&recipe, cell)?;
    if !guide.contains(&format!("```text\n{first}```")) {
        return Err(format!("the guide does not show this output:\n{first}"));
    }

    cell.broker.operate(&[
        "send",
        "topic://prices",
        "while away",
        "--amqp",
        &cell.broker.amqp().to_string(),
    ])?;
    cell.broker.kill_and_restart()?;

    let second = run(&recipe, cell)?;
    if second.contains("subscription: while away") {
        Ok(())
    } else {
        Err(format!("the subscription was not durable:\n{second}"))
    }
}

fn run(recipe: &Recipe, cell: &Cell<'_>) -> Check<String> {
    let mut command = Command::new(&recipe.program);
    command
        .args(&recipe.arguments)
        .envs(recipe.environment.iter().cloned())
        .env("AMQP_URL", format!("amqp://{}", cell.broker.amqp()));
    run_to_end(&mut command)
}

/// Runs an example that must succeed, and returns its standard output.
pub(super) fn run_to_end(command: &mut Command) -> Check<String> {
    let program = command.get_program().to_owned();
    let mut run = || -> std::io::Result<_> {
        let output = tempfile::NamedTempFile::new()?;
        let mut process = command
            .stdin(Stdio::null())
            .stdout(output.reopen()?)
            .spawn()?;

        let deadline = Instant::now() + TIMEOUT;
        while process.try_wait()?.is_none() && Instant::now() < deadline {
            packhorse_test_support::pause(Duration::from_millis(20));
        }

        process.kill()?;
        Ok((process.wait()?, fs::read_to_string(output)?))
    };

    let (status, output) = run().map_err(|error| format!("{}: {error}", program.display()))?;
    if status.success() {
        Ok(output)
    } else {
        Err(format!("the example ended with {status}:\n{output}"))
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_code_in_the_guide_is_taken_from_the_examples() {
        let read = |path: &str| {
            let text = std::fs::read_to_string(format!(
                "{}/../../docs/{path}",
                env!("CARGO_MANIFEST_DIR")
            ))
            .unwrap();
            text.lines().map(str::trim).collect::<Vec<_>>().join("\n")
        };

        let examples = [
            "java/src/main/java/example/Application.java",
            "java/src/main/java/example/Listeners.java",
            "python/example.py",
            "node/example.js",
            "go/main.go",
        ]
        .map(|path| read(&format!("examples/{path}")));

        for block in read("guides/clients.md").split("```").skip(1).step_by(2) {
            let (language, code) = block.split_once('\n').unwrap();
            assert!(
                language == "text" || examples.iter().any(|example| example.contains(code)),
                "{code}"
            );
        }
    }
}
