//! The runtime on backends other than the journal.
//!
//! `serve_from` takes over signals and panics, so each test runs itself again as a child process
//! that serves.

use packhorse_model::{BrokerId, ShardId};
use packhorse_runtime::{
    Backend, Effective, ExitReason, Flags, OpenContext, Opened, ServeConfig, serve_from,
};
use packhorse_store::{Failure, Memory, MemoryStore};
use packhorse_test_support::{BrokerProcess, Log, Signal, Wait, clean_command};
use std::cell::Cell;
use std::time::Duration;

const CHILD: &str = "SERVE_FROM_TEST_BACKEND";
const TIMEOUT: Duration = Duration::from_secs(60);

/// A memory store for one shard, with a choice of misbehavior.
#[derive(Clone, Copy, PartialEq, Eq)]
enum TestBackend {
    Healthy,
    Standby,
    HangsInOpen,
    HangsInShutdown,
}

fn hang() -> ! {
    tracing::info!("backend hangs");
    loop {
        std::thread::park();
    }
}

impl Backend for TestBackend {
    type Handle = ShardId;
    type Store = MemoryStore;

    fn descriptor_budget(&self, _limit: u64) -> u64 {
        0
    }

    fn open(
        &mut self,
        _config: &ServeConfig,
        context: &OpenContext<'_>,
    ) -> Result<Opened<ShardId>, ExitReason> {
        match self {
            TestBackend::HangsInOpen => hang(),
            TestBackend::Standby => {
                tracing::info!("backend waits");
                assert!(context.wait_canceled(Duration::MAX));
                Err(ExitReason::Stopped)
            }
            _ => {
                // The memory store cannot announce its events, so the shard is woken regularly to
                // poll for them.
                let wake = context.waker();
                std::thread::spawn(move || {
                    loop {
                        std::thread::park_timeout(Duration::from_millis(10));
                        wake(ShardId(0));
                    }
                });
                Ok(Opened::new(BrokerId([7; 16]), 0, vec![ShardId(0)]))
            }
        }
    }

    fn store(shard: ShardId) -> MemoryStore {
        Memory::new(1, true).handle(shard)
    }

    fn shutdown(&mut self) -> Result<(), Failure> {
        if *self == TestBackend::HangsInShutdown {
            hang();
        }
        tracing::info!("backend closed");
        Ok(())
    }
}

struct Server {
    process: BrokerProcess,
    /// Number of log lines that [`Server::logged`] has passed.
    lines_read: Cell<usize>,
    /// Lies outside `dir`, which must stay empty.
    _log: tempfile::NamedTempFile,
    dir: tempfile::TempDir,
}

impl Server {
    /// In the child process, this serves and never returns.
    fn start(backend: TestBackend, shutdown_timeout: &str) -> Server {
        if std::env::var_os(CHILD).is_some() {
            let mut flags = Flags::default();
            let timeout = format!("broker.shutdown_timeout_ms={shutdown_timeout}");
            for setting in [
                "broker.shards=1",
                "amqp.listen=:0",
                "http.listen=:0",
                "ready.file=ready.json",
                &timeout,
            ] {
                flags.set_text(setting).unwrap();
            }
            let config = ServeConfig::new(Effective::gather(&flags, []).unwrap()).unwrap();
            std::process::exit(serve_from(config, backend).code().into());
        }

        let dir = tempfile::tempdir().unwrap();
        let mut command = clean_command(&std::env::current_exe().unwrap());
        command
            .args(["--exact", std::thread::current().name().unwrap()])
            .env(CHILD, "1")
            .current_dir(&dir);

        let log = tempfile::NamedTempFile::new().unwrap();
        Server {
            process: BrokerProcess::spawn(&mut command, Log::File(log.path().into())).unwrap(),
            lines_read: Cell::new(0),
            _log: log,
            dir,
        }
    }

    /// Waits for `text` in the log and returns the rest of its line.
    fn logged(&self, text: &str) -> String {
        let found = Wait::up_to(TIMEOUT).every_ms(1).until_some(|| {
            let log = self.process.log();
            let (complete_lines, _) = log.rsplit_once('\n')?;

            for line in complete_lines.lines().skip(self.lines_read.get()) {
                self.lines_read.update(|count| count + 1);
                println!("{line}");
                if let Some((_, rest)) = line.split_once(text) {
                    return Some(rest.to_owned());
                }
            }
            None
        });
        found.unwrap_or_else(|| panic!("no line with {text:?}"))
    }

    fn terminate_after(&self, text: &str) {
        self.logged(text);
        self.terminate();
    }

    fn terminate(&self) {
        self.process.signal(Signal::TERM).unwrap();
    }

    fn assert_stops_with(mut self, text: &str) {
        self.logged(text);
        self.logged("INFO stopped");
        assert_eq!(self.process.wait_exit(TIMEOUT).unwrap().code(), Some(0));
        assert_eq!(
            std::fs::read_dir(&self.dir).unwrap().count(),
            0,
            "no ready file and no data directory"
        );
    }
}

/// Sends `message` through a queue and returns what is delivered.
fn round_trip(address: &str, message: &[u8]) -> Vec<u8> {
    let session = packhorse_client::blocking::connect(address)
        .unwrap()
        .session()
        .unwrap();
    let consumer = session.consumer("q").unwrap();
    session
        .producer("q")
        .unwrap()
        .send(packhorse_client::Message::from_encoded(message.to_vec()).unwrap())
        .unwrap();
    consumer
        .receive_timeout(TIMEOUT)
        .unwrap()
        .expect("a delivery")
        .encoded()
        .to_vec()
}

#[test]
fn a_second_backend_serves_messages() {
    let server = Server::start(TestBackend::Healthy, "1h");
    let ready = server.logged("ready amqp=");
    let message = b"\x00\x53\x75\xa0\x05hello";
    assert!(round_trip(ready.split(' ').next().unwrap(), message).ends_with(message));

    server.terminate();
    server.assert_stops_with("backend closed");
}

#[test]
fn a_standby_waits_until_a_signal() {
    let server = Server::start(TestBackend::Standby, "1h");
    server.terminate_after("backend waits");
    server.assert_stops_with("SIGTERM during start-up");
}

#[test]
fn a_signal_ends_an_open_that_hangs() {
    let server = Server::start(TestBackend::HangsInOpen, "1h");
    server.terminate_after("backend hangs");
    server.assert_stops_with("SIGTERM during start-up");
}

#[test]
fn a_shutdown_that_hangs_times_out() {
    let server = Server::start(TestBackend::HangsInShutdown, "1s");
    server.terminate_after("ready amqp=");
    server.assert_stops_with("longer than broker.shutdown_timeout_ms = 1000");
}

#[test]
fn a_second_signal_ends_a_shutdown_that_hangs() {
    let server = Server::start(TestBackend::HangsInShutdown, "1h");
    server.terminate_after("ready amqp=");
    server.terminate_after("backend hangs");
    server.assert_stops_with("SIGTERM again");
}
