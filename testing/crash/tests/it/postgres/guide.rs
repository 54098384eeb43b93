//! Runs the commands of the high-availability guide in a shell, with each port replaced by a free one.

use super::Site;
use packhorse_postgres::ReservedPort;
use std::path::Path;
use std::process::Command;

const GUIDE: &str = include_str!("../../../../../docs/operations/high-availability.md");

fn blocks(opening: &str) -> String {
    GUIDE
        .split(opening)
        .skip(1)
        .filter_map(|rest| rest.split("```").next())
        .collect()
}

#[test]
#[ignore = "needs PostgreSQL and curl"]
fn the_commands_of_the_guide_print_what_it_shows() {
    let site = Site::new();
    let curl = packhorse_postgres::find("curl").expect("needs curl");
    let psql = site.server.command("psql");
    let broker = packhorse_crash::serve(site.dir.path(), &[]);
    let folders = [&psql, &broker].map(|command| {
        std::path::absolute(Path::new(command.get_program()).parent().unwrap()).unwrap()
    });
    let mut shell = Command::new("/bin/bash");
    shell.current_dir(&site.dir).env_clear().envs(
        psql.get_envs()
            .filter_map(|(name, value)| Some((name, value?))),
    );
    shell.env("PGCONNECT_TIMEOUT", "60");
    shell.env(
        "PATH",
        std::env::join_paths(folders.into_iter().chain([curl])).unwrap(),
    );

    let mut script = blocks("```sh\n").replace(":5432", ":$PGPORT");
    let ports = [5701, 5702, 5703, 8701, 8702, 8703].map(|port| (port, ReservedPort::any()));
    for (port, free) in &ports {
        script = script.replace(&format!(":{port}"), &format!(":$PORT_{port}"));
        shell.env(format!("PORT_{port}"), free.address().port().to_string());
    }

    let output = shell
        .arg("-ec")
        .arg(format!("trap 'kill $(jobs -p) || true' EXIT\n{script}"))
        .output()
        .unwrap();
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(
        output.status.success() && printed.lines().eq(blocks("```text\n").lines()),
        "{output:?}"
    );
}
