//! Previews of changes, and the warning about retention that has no size limit.

use super::Site;
use crate::cluster_view::has;
use crate::common::Broker;
use crate::previews::{preview_all, run};
use packhorse_test_support::Log;

const WARNING: &str = "retention has no size limit";

#[test]
#[ignore = "needs PostgreSQL"]
fn a_dry_run_prints_what_the_change_then_does_on_postgres() {
    let site = Site::new();
    let broker = site.start();
    preview_all(&broker, &broker);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn retention_without_a_size_limit_causes_a_warning_on_postgres() {
    let site = Site::new();
    let [config, log, ready] =
        ["broker.toml", "log", "ready.json"].map(|name| site.dir.path().join(name));
    std::fs::write(&config, "[[address]]\nmatch = 'news.#'\nretain = '24h'\n").unwrap();

    let mut serve = site.serve();
    serve
        .arg("--config")
        .arg(&config)
        .arg("--ready-file")
        .arg(&ready);
    let broker = Broker::spawn_logging(&mut serve, &ready, Log::File(log.clone()));
    has(&std::fs::read_to_string(log).unwrap(), WARNING);

    for (line, warns) in [
        ("queue create a --retain 1h", true),
        ("queue create b --retain 1h --retain-bytes 1GiB", false),
        ("queue update b --retain 2h", false),
        ("queue update b --unset retain_bytes", true),
        ("queue update a --max-messages 5", false),
        ("subscription create s --topic t --retain 1h", true),
        ("policy set p --match later retain=1h --dry-run", true),
        ("policy set p --match later retain=1h", true),
        (
            "policy set p --match later retain=1h retain_bytes=1GiB",
            false,
        ),
        ("queue create later --retain 2h", false),
    ] {
        let error = run(&broker, line).error;
        assert_eq!(error.contains(WARNING), warns, "{line}: {error}");
    }
}
