//! The cost of TLS and of bad clients: B2 over TCP, over TLS, and over TLS during a flood, in interleaved rounds.
//!
//! Each measurement has a fresh broker with a user. The good clients log in after the flood has begun, from the same
//! address and as the user whose password is being guessed.

use crate::flood::Flood;
use crate::scenario::PIPE_1K;
use crate::stats::Range;
use crate::system::{Running, System};
use crate::{pause, pipe, usage};
use clap::Args;
use packhorse_certs::Authority;
use packhorse_tls::ClientOptions;
use packhorse_tls::rustls::client::Resumption;
use serde_json::Value;
use std::error::Error;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

const USER: &str = "admin";
const PASSWORD: &str = "benchmark-password";

#[derive(Args)]
pub(crate) struct Options {
    /// The binary of the broker and the load generator
    #[arg(long, env = "PACKHORSE_BIN")]
    broker: PathBuf,
    /// Number of rounds
    #[arg(long, default_value_t = 3)]
    rounds: u32,
    /// Measured seconds; the warm-up adds a fifth
    #[arg(long, default_value_t = 15.0)]
    seconds: f64,
    /// The case of B2 to run
    #[arg(long, default_value = PIPE_1K, value_parser = ["B2-16b", PIPE_1K, "B2-256", "B2-64k"])]
    case: String,
    /// Wrong passwords per second during the flood
    #[arg(long, default_value_t = 100)]
    wrong_passwords: u32,
    /// New stalled handshakes per second during the flood
    #[arg(long, default_value_t = 500)]
    stalled: u32,
    /// Where the data directories are made
    #[arg(long, default_value = ".")]
    dir: PathBuf,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Mode {
    Plain,
    Tls,
    Flood,
}

#[derive(Clone, Copy, Default)]
struct Sample {
    per_second: f64,
    peak_rss_mib: f64,
}

/// Prints each measurement, then the ratios within rounds.
pub(crate) fn run(options: &Options) -> Result<(), String> {
    usage::raise_descriptor_limit()?;

    let mut rounds = Vec::new();
    let mut modes = [Mode::Plain, Mode::Tls, Mode::Flood];
    for round in 1..=options.rounds {
        let mut samples = [Sample::default(); 3];
        for mode in modes {
            let sample = measure(options, mode).map_err(|error| format!("{mode:?}: {error}"))?;
            println!(
                "round {round}, {mode:?}: {:.0} msg/s, peak RSS {:.0} MiB",
                sample.per_second, sample.peak_rss_mib
            );
            samples[mode as usize] = sample;
        }
        rounds.push(samples);
        modes.rotate_left(1);
    }

    let print = |what: &str, figure: fn(&[Sample; 3]) -> f64| {
        if let Some(Range {
            median,
            least,
            most,
            ..
        }) = Range::of(rounds.iter().map(figure).collect())
        {
            println!("{what}: {median:.2} ({least:.2} to {most:.2})");
        }
    };

    print("TLS / plain, target 0.70", |[plain, tls, _]| {
        tls.per_second / plain.per_second
    });
    print("flood / TLS, target 0.80", |[_, tls, flood]| {
        flood.per_second / tls.per_second
    });
    print("memory added by the flood, MiB", |[_, tls, flood]| {
        flood.peak_rss_mib - tls.peak_rss_mib
    });
    Ok(())
}

fn measure(options: &Options, mode: Mode) -> Result<Sample, Box<dyn Error>> {
    let dir = tempfile::Builder::new()
        .prefix("packhorse-bench")
        .tempdir_in(&options.dir)?;
    let ca = Authority::new(&dir);
    let files = ca.server(&["127.0.0.1"]);
    let arguments = vec![
        "--listen-tls=127.0.0.1:0".into(),
        format!("--tls-cert={}", files.cert.display()),
        format!("--tls-key={}", files.key.display()),
        format!("--set=auth.admin_password={PASSWORD}"),
    ];

    let (mut broker, _) = System::Ours {
        binary: options.broker.clone(),
        arguments,
    }
    .start(dir.path(), &[])?;
    let ready: Value = serde_json::from_slice(&std::fs::read(dir.path().join("ready.json"))?)?;
    let address = ready["amqps"][0]
        .as_str()
        .ok_or("the ready file names no TLS listener")?;
    broker.login = Some((USER.into(), PASSWORD.into()));
    if mode != Mode::Plain {
        broker.amqp = format!("amqps://{address}");
        broker.ca_file = Some(ca.cert.clone());
    }

    let load = || load(options, &broker);
    if mode == Mode::Flood {
        during_flood(options, address, &ca.cert, load)
    } else {
        Ok(load()?)
    }
}

fn during_flood(
    options: &Options,
    address: &str,
    ca: &Path,
    load: impl FnOnce() -> Result<Sample, String>,
) -> Result<Sample, Box<dyn Error>> {
    let files = ClientOptions {
        ca_file: Some(ca.into()),
        ..ClientOptions::default()
    };
    let mut tls = files.load()?;
    Arc::make_mut(&mut tls).resumption = Resumption::disabled();

    let flood = Flood {
        address: address.into(),
        tls,
        stop: false.into(),
    };
    std::thread::scope(|scope| {
        let threads = [
            scope.spawn(|| flood.wrong_passwords(USER, options.wrong_passwords)),
            scope.spawn(|| flood.stalled_handshakes(options.stalled)),
        ];
        pause(Duration::from_secs(1));

        let sample = load();
        flood.stop.store(true, Ordering::Relaxed);
        let [wrong, stalled] =
            threads.map(|thread| thread.join().expect("the flood does not panic"));
        println!(
            "sent {:.0} wrong passwords and {:.0} stalled handshakes per second",
            wrong?, stalled?
        );
        Ok(sample?)
    })
}

fn load(options: &Options, broker: &Running) -> Result<Sample, String> {
    let mut peak_rss_mib = 0.0;
    let per_second = pipe::measure(
        &options.broker,
        broker,
        &options.case,
        options.seconds,
        || {
            pause(Duration::from_millis(200));
            peak_rss_mib = usage::rss_mib(&[broker.pid]).max(peak_rss_mib);
            Ok(())
        },
    )?;
    Ok(Sample {
        per_second,
        peak_rss_mib,
    })
}
