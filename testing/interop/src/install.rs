//! Gets the clients, unmodified, from their registries through the ordinary package tools, into the ignored folder
//! `.cache/`, and builds our programs on them. A second run finds all of it there.

use std::{
    collections::hash_map::DefaultHasher,
    fs,
    hash::{Hash, Hasher},
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use crate::{client::Recipe, table::Kind};

/// In a short run, the optimizing compiler of the JVM takes more processor time than it saves.
const QUICK_JVM: &str = "-XX:TieredStopAtLevel=1";

/// The reason why a client cannot run.
pub(crate) enum Missing {
    /// The machine lacks this tool.
    Tool(&'static str),
    /// The tool failed.
    Broken(String),
}

/// Prepares a client; quick where nothing has changed since the last time.
pub(crate) fn prepare(kind: Kind, cache: &Path, sources: &Path) -> Result<Recipe, Missing> {
    require_tools(kind)?;
    if kind == Kind::Fe2o3 && !has_headers("openssl") {
        return Err(Missing::Tool("libssl-dev or pkg-config"));
    }

    let from = sources.join(kind.folder());
    let to = cache.join(kind.folder());
    fs::create_dir_all(&to).map_err(|error| Missing::Broken(error.to_string()))?;
    match kind {
        Kind::Proton => python(&from, &to),
        Kind::Rhea => node(&from, &to),
        Kind::QpidJms => java(&from, &["src"], "Client", &to, &to),
        Kind::GoAmqp => go(&from, &to, "client"),
        Kind::Fe2o3 => rust(&from, &to),
    }
    .map_err(Missing::Broken)
}

/// Prepares the program of `docs/examples/` for a prepared client, whose downloads it shares.
pub(crate) fn example(kind: Kind, client: &Recipe, cache: &Path) -> Result<Recipe, String> {
    let from = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../../docs/examples")
        .join(kind.folder());
    let to = cache.join(kind.folder());
    let script = |name| {
        Ok(Recipe {
            arguments: vec![text(&from.join(name))],
            ..client.clone()
        })
    };

    match kind {
        Kind::Proton => script("example.py"),
        Kind::Rhea => script("example.js"),
        Kind::GoAmqp => go(&from, &to, "example"),
        Kind::QpidJms => java(
            &from,
            &["src/main/java/example"],
            "example.Application",
            &to.join("example"),
            &to,
        ),
        Kind::Fe2o3 => Err("there is no example for fe2o3".into()),
    }
}

pub(crate) fn fixtures_folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/examples/fixtures")
}

/// Prepares the test of [`fixtures_folder`] for a prepared client, whose downloads it shares.
pub(crate) fn fixture(kind: Kind, client: &Recipe, cache: &Path) -> Result<Recipe, String> {
    let (mut recipe, arguments) = match kind {
        Kind::Proton => (client.clone(), "-m pytest -q -p no:cacheprovider"),
        Kind::Rhea => (client.clone(), "--test --test-reporter=tap orders.test.js"),
        Kind::QpidJms => return junit_fixture(&cache.join(kind.folder())),
        Kind::GoAmqp | Kind::Fe2o3 => {
            return Err(format!("there is no fixture for {}", kind.name()));
        }
    };

    recipe.arguments = arguments.split(' ').map(String::from).collect();
    Ok(recipe)
}

fn junit_fixture(downloads: &Path) -> Result<Recipe, String> {
    let mut recipe = java(
        &fixtures_folder(),
        &["src/test/java/example"],
        "org.junit.platform.console.ConsoleLauncher",
        &downloads.join("fixtures"),
        downloads,
    )?;

    let arguments = ["execute", "--select-class=example.OrdersTest"];
    recipe.arguments.extend(arguments.map(String::from));
    Ok(recipe)
}

/// Prepares the programs that use the ActiveMQ client. They share the downloads of Qpid JMS.
pub(crate) fn openwire(cache: &Path, sources: &Path) -> Result<Recipe, Missing> {
    require_tools(Kind::QpidJms)?;
    let to = cache.join("java");
    java(
        &sources.join("java/openwire"),
        &["src"],
        "Checks",
        &to.join("openwire"),
        &to,
    )
    .map_err(Missing::Broken)
}

/// Prepares `docs/examples/spring-xa`.
pub(crate) fn xa_example(cache: &Path) -> Result<Recipe, String> {
    let from = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/examples/spring-xa");
    let to = cache.join("java");
    java(
        &from,
        &["src/main/java/example"],
        "example.Orders",
        &to.join("spring-xa"),
        &to,
    )
}

/// Prepares the programs that use Artemis's resource adapter.
pub(crate) fn artemis(cache: &Path) -> Result<Recipe, String> {
    let from = Path::new(env!("CARGO_MANIFEST_DIR")).join("clients/java/artemis");
    let downloads = cache.join("java");
    java(
        &from,
        &["src"],
        "Main",
        &downloads.join("artemis"),
        &downloads,
    )
}

/// Prepares the differential tests' program for AMQP 0-9-1.
pub(crate) fn differential_pika(cache: &Path, sources: &Path) -> Result<Recipe, Missing> {
    require_tools(Kind::Proton)?;
    let to = cache.join("differential-pika");
    fs::create_dir_all(&to).map_err(|error| Missing::Broken(error.to_string()))?;

    python(&sources.join("differential/pika"), &to).map_err(Missing::Broken)
}

/// Prepares the differential tests' program for Core.
pub(crate) fn differential_core(cache: &Path, sources: &Path) -> Result<Recipe, Missing> {
    differential_jms("core", "CoreApplication", cache, sources)
}

/// Prepares the differential tests' program for OpenWire.
pub(crate) fn differential_openwire(cache: &Path, sources: &Path) -> Result<Recipe, Missing> {
    differential_jms("openwire", "OpenWireApplication", cache, sources)
}

/// Compiles the shared JMS application with the part for one client. It shares the downloads of Qpid JMS.
fn differential_jms(
    client: &str,
    main: &str,
    cache: &Path,
    sources: &Path,
) -> Result<Recipe, Missing> {
    require_tools(Kind::QpidJms)?;
    let downloads = cache.join("java");
    let from = sources.join("differential").join(client);
    let to = downloads.join(format!("differential-{client}"));

    java(&from, &["src", "../jms"], main, &to, &downloads).map_err(Missing::Broken)
}

fn require_tools(kind: Kind) -> Result<(), Missing> {
    kind.tools()
        .iter()
        .find(|tool| !on_path(tool))
        .map_or(Ok(()), |tool| Err(Missing::Tool(tool)))
}

pub(crate) fn on_path(tool: &str) -> bool {
    std::env::var_os("PATH")
        .is_some_and(|path| std::env::split_paths(&path).any(|folder| folder.join(tool).is_file()))
}

fn has_headers(library: &str) -> bool {
    run(Command::new("pkg-config").args(["--exists", library])).is_ok()
}

fn text(path: &Path) -> String {
    path.to_string_lossy().into_owned()
}

/// Runs a command and keeps its output for the error only.
fn run(command: &mut Command) -> Result<(), String> {
    let output = command
        .stdin(Stdio::null())
        .output()
        .map_err(|error| format!("{command:?}: {error}"))?;
    if output.status.success() {
        return Ok(());
    }

    let said = [output.stdout, output.stderr].concat();
    let said = String::from_utf8_lossy(&said);
    let lines: Vec<&str> = said.lines().collect();
    Err(format!(
        "{command:?}: {}\n{}",
        output.status,
        lines[lines.len().saturating_sub(15)..].join("\n")
    ))
}

/// Does `work` unless it has succeeded for just these files before.
fn once(
    to: &Path,
    files: &[PathBuf],
    work: impl FnOnce() -> Result<(), String>,
) -> Result<(), String> {
    let mut hash = DefaultHasher::new();
    for file in files {
        fs::read(file)
            .map_err(|error| format!("{}: {error}", file.display()))?
            .hash(&mut hash);
    }

    let sum = hash.finish().to_string();
    let mark = to.join("prepared");
    if fs::read_to_string(&mark).is_ok_and(|before| before == sum) {
        return Ok(());
    }

    let _ = fs::remove_file(&mark);
    work()?;
    fs::write(&mark, sum).map_err(|error| error.to_string())
}

fn python(from: &Path, to: &Path) -> Result<Recipe, String> {
    let wanted = from.join("requirements.txt");
    let venv = to.join("venv");
    // Proton silently leaves out TLS and SCRAM if their headers are missing, so it is rebuilt when these change.
    let libraries = to.join("libraries");
    let found = ["openssl", "libsasl2"].map(has_headers);
    fs::write(&libraries, format!("{found:?}")).map_err(|error| error.to_string())?;
    once(to, &[wanted.clone(), libraries], || {
        run(Command::new("python3")
            .args(["-m", "venv", "--clear"])
            .arg(&venv))?;
        run(Command::new(venv.join("bin/pip"))
            .args([
                "install",
                "--quiet",
                "--no-cache-dir",
                "--disable-pip-version-check",
                "-r",
            ])
            .arg(&wanted))
    })?;
    Ok(Recipe {
        program: text(&venv.join("bin/python")),
        arguments: vec![text(&from.join("client.py"))],
        environment: vec![("PYTHONDONTWRITEBYTECODE".into(), "1".into())],
    })
}

fn node(from: &Path, to: &Path) -> Result<Recipe, String> {
    let lists = [from.join("package.json"), from.join("package-lock.json")];
    once(to, &lists, || {
        for list in &lists {
            fs::copy(list, to.join(list.file_name().unwrap_or_default()))
                .map_err(|error| error.to_string())?;
        }
        run(Command::new("npm")
            .args(["ci", "--silent", "--no-fund", "--no-audit"])
            .current_dir(to))
    })?;
    Ok(Recipe {
        program: "node".into(),
        arguments: vec![text(&from.join("client.js"))],
        environment: vec![("NODE_PATH".into(), text(&to.join("node_modules")))],
    })
}

fn java(
    from: &Path,
    folders: &[&str],
    main: &str,
    to: &Path,
    downloads: &Path,
) -> Result<Recipe, String> {
    fs::create_dir_all(to).map_err(|error| error.to_string())?;
    let sources = sorted_files(from, folders)?;
    let pom = from.join("pom.xml");
    let class_path_file = to.join("classpath");
    let classes = to.join("classes");
    let read_jars = || fs::read_to_string(&class_path_file).map_err(|error| error.to_string());

    let mut inputs = sources.clone();
    inputs.push(pom.clone());
    once(to, &inputs, || {
        download_jars(&pom, downloads, &class_path_file)?;
        compile_java(&sources, &read_jars()?, &classes)
    })?;

    let resources = from.join("src/main/resources");
    let class_path = format!("{}:{}:{}", text(&classes), text(&resources), read_jars()?);
    // This client holds several whole copies of a 100 MiB body.
    let arguments = [
        "-Xmx1500m",
        "-XX:+UseSerialGC",
        QUICK_JVM,
        "-cp",
        &class_path,
        main,
    ];
    Ok(Recipe {
        program: "java".into(),
        arguments: arguments.map(String::from).into(),
        environment: Vec::new(),
    })
}

/// Returns the files in these folders, sorted so that their checksum is stable.
fn sorted_files(root: &Path, folders: &[&str]) -> Result<Vec<PathBuf>, String> {
    let mut files = Vec::new();
    for folder in folders {
        let entries = fs::read_dir(root.join(folder)).map_err(|error| error.to_string())?;
        files.extend(entries.flatten().map(|entry| entry.path()));
    }

    files.sort();
    Ok(files)
}

/// Lets Maven fetch a project's dependencies, and write their paths to `class_path_file`.
fn download_jars(pom: &Path, downloads: &Path, class_path_file: &Path) -> Result<(), String> {
    const GOAL: &str = "org.apache.maven.plugins:maven-dependency-plugin:3.6.1:build-classpath";
    let repository = downloads.join("repository");

    run(Command::new("mvn")
        .env("JDK_JAVA_OPTIONS", QUICK_JVM)
        .args(["-B", "-q", "-f"])
        .arg(pom)
        .arg(format!("-Dmaven.repo.local={}", text(&repository)))
        .arg(GOAL)
        .arg(format!("-Dmdep.outputFile={}", text(class_path_file))))
}

fn compile_java(sources: &[PathBuf], jars: &str, classes: &Path) -> Result<(), String> {
    let _ = fs::remove_dir_all(classes);
    run(Command::new("javac")
        .arg(format!("-J{QUICK_JVM}"))
        .args(["-parameters", "-encoding", "UTF-8", "-cp", jars, "-d"])
        .arg(classes)
        .args(sources))
}

fn go(from: &Path, to: &Path, name: &str) -> Result<Recipe, String> {
    let program = to.join(name);
    // Most of the time goes into compiling the standard library: inlining, debug information and cgo are left out.
    run(Command::new("go")
        .args([
            "build",
            "-mod=readonly",
            "-modcacherw",
            "-gcflags=all=-l -dwarf=false",
            "-o",
        ])
        .arg(&program)
        .arg(".")
        .current_dir(from)
        .env("CGO_ENABLED", "0")
        .env("GOMODCACHE", to.join("modules"))
        .env("GOCACHE", to.join("build")))?;
    Ok(Recipe {
        program: text(&program),
        arguments: Vec::new(),
        environment: Vec::new(),
    })
}

fn rust(from: &Path, to: &Path) -> Result<Recipe, String> {
    run(Command::new("cargo")
        .args(["build", "--release", "--locked", "--quiet"])
        .current_dir(from)
        .env("CARGO_TARGET_DIR", to))?;
    Ok(Recipe {
        program: text(&to.join("release/interop-fe2o3")),
        arguments: Vec::new(),
        environment: Vec::new(),
    })
}
