//! The steps in `testing/console`: the web console in Chromium, and the tools that surround a broker.

use super::{Context, Outcome};
use crate::command;
use std::path::PathBuf;
use std::process::Command;
use std::{env, fs};

const FOLDER: &str = "testing/console";
const KUBERNETES: [&str; 3] = ["kubernetes-helm=4.2", "kubernetes-server=1.34", "etcd"];
const SCHEMATHESIS: &str = "schemathesis==4.32.5";

pub(super) fn browser(context: &mut Context) -> Result<Outcome, String> {
    let Some(chromium) = find_chromium().filter(|_| command::is_installed("npm")) else {
        return context.missing("Chromium or npm", "apt-get install chromium npm");
    };

    install_packages(context)?;
    run(
        context,
        Command::new("npm").args(["run", "lint"]),
        "console-lint",
    )?;

    let mut node = Command::new("node");
    if !context.sample {
        let screenshots = context.metadata.target.join("xtask/screenshots");
        println!("   screenshots go to {}", screenshots.display());
        node.env("CONSOLE_SCREENSHOTS", screenshots);
    }
    test(context, node.env("CHROMIUM", chromium), "console")
}

pub(super) fn access(context: &mut Context) -> Result<Outcome, String> {
    let has_servers = ["slapd", "haproxy"]
        .iter()
        .all(|name| PathBuf::from("/usr/sbin").join(name).exists());
    let Some(chromium) = find_chromium().filter(|_| has_servers && command::is_installed("npm"))
    else {
        return context.missing(
            "slapd, HAProxy, Chromium or npm",
            "apt-get install slapd haproxy chromium npm",
        );
    };
    install_packages(context)?;

    let mut parts = Vec::new();
    for name in ["logins", "listeners"] {
        let mut node = Command::new("node");
        node.env("CHROMIUM", &chromium);
        parts.push(test(context, &mut node, name));
    }
    super::joined(parts)
}

pub(super) fn chart(context: &mut Context) -> Result<Outcome, String> {
    let has_postgres =
        PathBuf::from("/usr/lib/postgresql").exists() || command::is_installed("initdb");
    let has_tools = || ["micromamba", "npm"].into_iter().all(command::is_installed);
    if !cfg!(target_os = "linux") || !has_postgres || !has_tools() {
        return context.missing(
            "micromamba, npm or PostgreSQL for Linux",
            "see CONTRIBUTING.md",
        );
    }
    install_packages(context)?;

    let tools = context.metadata.target.join("xtask/kubernetes");
    if !tools.join("bin/kube-apiserver").exists() {
        let mut create = Command::new("micromamba");
        create.args(["create", "--yes", "--quiet", "--channel", "conda-forge"]);
        create.arg("--prefix").arg(&tools).args(KUBERNETES);
        run(context, &mut create, "chart-install")?;
    }

    let mut node = Command::new("node");
    node.env("KUBERNETES_BIN", tools.join("bin"));
    test(context, &mut node, "chart")
}

pub(super) fn monitoring(context: &mut Context) -> Result<Outcome, String> {
    let programs = ["prometheus", "promtool", "npm", "python3"];
    if !programs.into_iter().all(command::is_installed) {
        return context.missing(
            "Prometheus, npm or Python",
            "apt-get install prometheus npm python3-venv",
        );
    }
    install_packages(context)?;

    let venv = context.metadata.target.join("xtask/schemathesis");
    let mut create = Command::new("python3");
    create.args(["-m", "venv"]).arg(&venv);
    run(context, &mut create, "monitoring-venv")?;

    let mut install = Command::new(venv.join("bin/pip"));
    install.args(["install", SCHEMATHESIS]);
    run(context, &mut install, "monitoring-pip")?;

    let mut node = Command::new("node");
    node.env("SCHEMATHESIS", venv.join("bin/schemathesis"));
    test(context, &mut node, "monitoring")
}

fn find_chromium() -> Option<PathBuf> {
    let path = env::var_os("PATH").unwrap_or_default();
    let names = ["chromium", "chromium-browser", "google-chrome"];
    let mut candidates = env::split_paths(&path).flat_map(|dir| names.map(|name| dir.join(name)));
    env::var_os("CHROMIUM")
        .map(Into::into)
        .or_else(|| candidates.find(|file| file.is_file()))
}

fn install_packages(context: &Context) -> Result<(), String> {
    let modified = |file| {
        fs::metadata(context.root.join(FOLDER).join(file))
            .and_then(|file| file.modified())
            .ok()
    };
    if modified("node_modules/.package-lock.json") >= modified("package-lock.json") {
        return Ok(());
    }

    run(
        context,
        Command::new("npm").args(["ci", "--no-fund", "--no-audit"]),
        "console-install",
    )
    .map(drop)
}

fn run(context: &Context, program: &mut Command, log: &str) -> Result<String, String> {
    Ok(command::run(
        program.current_dir(context.root.join(FOLDER)),
        &context.logs,
        log,
    )?
    .succeeded()?
    .output)
}

fn test(context: &Context, node: &mut Command, name: &str) -> Result<Outcome, String> {
    let (broker, _) = context.built()?.program("packhorse")?;
    node.env("PACKHORSE_BIN", broker)
        .arg("--test-reporter=tap")
        .args(&context.passed_on)
        .arg(format!("{name}.test.js"));
    let output = run(context, node, name)?;

    // In TAP, the results and the tests' own comments precede the plan, `1..N`.
    for line in output.lines().take_while(|line| !line.starts_with("1..")) {
        if line.starts_with(['o', '#']) && !line.starts_with("# Subtest") {
            println!("   {line}");
        }
    }

    let passed = output
        .lines()
        .find_map(|line| line.strip_prefix("# pass ")?.parse().ok());
    match passed {
        Some(passed @ 1..) => Ok(Outcome {
            passed,
            ..Outcome::default()
        }),
        _ => Err(format!("{output}\nno test ran")),
    }
}
