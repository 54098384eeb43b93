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
    super::joined(
        ["logins", "listeners"]
            .map(|name| {
                test(
                    context,
                    Command::new("node").env("CHROMIUM", &chromium),
                    name,
                )
            })
            .into(),
    )
}

pub(super) fn chart(context: &mut Context) -> Result<Outcome, String> {
    let has_postgres =
        PathBuf::from("/usr/lib/postgresql").exists() || command::is_installed("initdb");
    if !cfg!(target_os = "linux")
        || !has_postgres
        || !["micromamba", "npm"].into_iter().all(command::is_installed)
    {
        return context.missing(
            "micromamba, npm or PostgreSQL for Linux",
            "see CONTRIBUTING.md",
        );
    }
    install_packages(context)?;
    let tools = context.metadata.target.join("xtask/kubernetes");
    if !tools.join("bin/kube-apiserver").exists() {
        let create = [
            "create",
            "--yes",
            "--quiet",
            "--channel",
            "conda-forge",
            "--prefix",
        ];
        run(
            context,
            Command::new("micromamba")
                .args(create)
                .arg(&tools)
                .args(KUBERNETES),
            "chart-install",
        )?;
    }
    test(
        context,
        Command::new("node").env("KUBERNETES_BIN", tools.join("bin")),
        "chart",
    )
}

pub(super) fn monitoring(context: &mut Context) -> Result<Outcome, String> {
    if !["prometheus", "promtool", "npm", "python3"]
        .into_iter()
        .all(command::is_installed)
    {
        return context.missing(
            "Prometheus, npm or Python",
            "apt-get install prometheus npm python3-venv",
        );
    }
    install_packages(context)?;
    let venv = context.metadata.target.join("xtask/schemathesis");
    run(
        context,
        Command::new("python3").args(["-m", "venv"]).arg(&venv),
        "monitoring-venv",
    )?;
    run(
        context,
        Command::new(venv.join("bin/pip")).args(["install", SCHEMATHESIS]),
        "monitoring-pip",
    )?;
    test(
        context,
        Command::new("node").env("SCHEMATHESIS", venv.join("bin/schemathesis")),
        "monitoring",
    )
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
    node.env("PACKHORSE_BIN", context.built()?.program("packhorse")?.0);
    let output = run(
        context,
        node.arg("--test-reporter=tap")
            .args(&context.passed_on)
            .arg(format!("{name}.test.js")),
        name,
    )?;
    let results = output.lines().take_while(|line| !line.starts_with("1.."));
    for line in
        results.filter(|line| line.starts_with(['o', '#']) && !line.starts_with("# Subtest"))
    {
        println!("   {line}");
    }
    match output
        .lines()
        .find_map(|line| line.strip_prefix("# pass ")?.parse().ok())
    {
        Some(passed @ 1..) => Ok(Outcome {
            passed,
            ..Outcome::default()
        }),
        _ => Err(format!("{output}\nno test ran")),
    }
}
