//! Many clients log in at once after a restart, when the broker has verified no password yet.

use super::{Options, Result, tls_arguments};
use crate::stats::{print_target, report, rotation};
use crate::system::{listener, text};
use crate::usage;
use packhorse_certs::Authority;
use packhorse_client::{ConnectOptions, Mechanism};
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Instant;
use tokio::task::JoinSet;

const USERS: usize = 100;
const CONNECTIONS: usize = 2000;
const PASSWORD: &str = "benchmark-password";
const MAX_SECONDS: f64 = 3.0;
const SCHEMES: [&str; 2] = ["amqp", "amqps"];

#[derive(Clone, Copy, Default)]
struct Burst {
    /// Until the last client has logged in or failed.
    seconds: f64,
    failures: usize,
}

pub(super) fn run(options: &Options) -> Result<()> {
    usage::raise_descriptor_limit()?;
    let dir = options.temporary()?;
    add_users(options, dir.path())?;

    let ca = Authority::new(&dir);
    let system = options.ours(tls_arguments(&ca.server(&["127.0.0.1"])));
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;

    let mut rounds = vec![[Burst::default(); 2]; options.rounds.into()];
    for (round, bursts) in rounds.iter_mut().enumerate() {
        for index in rotation(round, SCHEMES.len()) {
            let scheme = SCHEMES[index];
            let (broker, _) = system.start(dir.path(), &[])?;
            let mut client =
                ConnectOptions::new(format!("{scheme}://{}", listener(dir.path(), scheme)?))?;
            if scheme == "amqps" {
                client = client.ca_file(&ca.cert);
            }

            let burst = runtime.block_on(log_in_all(&client));
            println!(
                "round {}, {scheme}: {:.2} s, {} failures, peak RSS {:.0} MiB",
                round + 1,
                burst.seconds,
                burst.failures,
                usage::memory_mib(&[broker.pid], "VmHWM:")
            );
            bursts[index] = burst;
        }
    }

    report_rounds(&rounds);
    Ok(())
}

fn report_rounds(rounds: &[[Burst; 2]]) {
    let label = |how| format!("{CONNECTIONS} logins of {USERS} users {how}, s");

    let plain = rounds.iter().map(|[plain, _]| plain.seconds);
    let seconds = report(&label("without TLS"), plain);
    print_target(&format!("at most {MAX_SECONDS} s"), seconds <= MAX_SECONDS);

    report(
        &label("with TLS"),
        rounds.iter().map(|[_, tls]| tls.seconds),
    );
    let mut bursts = rounds.iter().flatten();
    print_target("none is refused", bursts.all(|burst| burst.failures == 0));
}

fn user_name(number: usize) -> String {
    format!("user-{}", number % USERS)
}

fn add_users(options: &Options, dir: &Path) -> Result<()> {
    let password_file = dir.join("password");
    fs::write(&password_file, PASSWORD)?;

    // The command warns of a directory that no broker has used.
    let (mut broker, _) = options.ours(Vec::new()).start(dir, &[])?;
    broker.stop()?;

    for number in 0..USERS {
        let mut command = Command::new(&options.broker);
        command.args(["user", "add", &user_name(number)]);
        command.arg("--data").arg(dir.join("data"));
        command.arg("--password-file").arg(&password_file);
        text(&mut command)?;
    }
    Ok(())
}

/// Opens all connections at once. Each tries only once, and stays open until the last has ended.
async fn log_in_all(client: &ConnectOptions) -> Burst {
    let started = Instant::now();
    let mut logins = JoinSet::new();
    for number in 0..CONNECTIONS {
        let client = client
            .clone()
            .credentials(user_name(number), PASSWORD)
            .mechanism(Mechanism::Plain)
            .reconnect(false);
        logins.spawn(async move { client.connect().await });
    }

    let results = logins.join_all().await;
    Burst {
        seconds: started.elapsed().as_secs_f64(),
        failures: results.iter().filter(|result| result.is_err()).count(),
    }
}
