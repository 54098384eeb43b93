//! The CPU time per message of four shards against one, with clients whose connections stay on the
//! shard that has accepted them.

use super::{Options, Result};
use crate::java::{self, Sample};
use crate::perftest;
use crate::stats::{print_target, report, rotation};
use crate::system::listener;

const SHARDS: [u16; 2] = [1, 4];
const MAX_RATIO: f64 = 1.2;

#[derive(Clone, Copy, Debug)]
enum Client {
    /// B3 over AMQP 0-9-1.
    PerfTest,
    /// 64 sessions of activemq-client, each of which forwards one message per local transaction.
    TransactedJms,
}

pub(super) fn run(options: &Options) -> Result<()> {
    compare(options, Client::PerfTest)?;
    compare(options, Client::TransactedJms)
}

fn compare(options: &Options, client: Client) -> Result<()> {
    let mut rounds = vec![[Sample::default(); 2]; options.rounds.into()];
    for (round, samples) in rounds.iter_mut().enumerate() {
        for index in rotation(round, SHARDS.len()) {
            let shards = SHARDS[index];
            let sample = measure(options, client, shards)?;
            println!("round {}, {client:?}, {shards} shards: {sample}", round + 1);
            samples[index] = sample;
        }
    }

    let rates = rounds
        .iter()
        .map(|[one, four]| four.per_second / one.per_second);
    report(&format!("{client:?}, rate, four shards / one"), rates);

    let costs = rounds
        .iter()
        .map(|[one, four]| four.server_us / one.server_us);
    let ratio = report(&format!("{client:?}, CPU time, four shards / one"), costs);
    print_target(&format!("at most {MAX_RATIO}"), ratio <= MAX_RATIO);
    Ok(())
}

fn measure(options: &Options, client: Client, shards: u16) -> Result<Sample> {
    let dir = options.temporary()?;
    let arguments = vec![
        format!("--shards={shards}"),
        "--openwire=127.0.0.1:0".into(),
    ];
    let (broker, _) = options.ours(arguments).start(dir.path(), &[])?;

    let mut command = match client {
        Client::PerfTest => perftest::client(&perftest::plain_uri(&broker), perftest::B3),
        Client::TransactedJms => {
            let mut command = java::client("classic");
            command.args([&listener(dir.path(), "openwire")?, "64", "1", "local"]);
            command
        }
    };
    Ok(java::measure(
        &mut command,
        options.java_seconds(),
        &[broker.pid],
    )?)
}
