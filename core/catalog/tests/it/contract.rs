//! The model keeps the same contract as the real logs.

use packhorse_catalog::contract::{self, Logs};
use packhorse_catalog::log::{LogEvent, LogRequest};
use packhorse_catalog::model::{Behavior, ModelLog};

struct Model {
    log: ModelLog,
    now_ms: u64,
}

impl Logs for Model {
    fn start(&mut self, _: usize) {}

    fn kill(&mut self, node: usize) {
        self.log.kill(node);
    }

    fn request(&mut self, node: usize, request: LogRequest) {
        self.log.request(node, request, self.now_ms);
    }

    fn poll(&mut self, node: usize) -> Vec<LogEvent> {
        self.log.poll(node, self.now_ms)
    }

    fn pass(&mut self, ms: u64) {
        self.now_ms += ms;
    }

    fn needs_majority(&self) -> bool {
        !self.log.behavior.is_database
    }
}

#[test]
fn the_model_keeps_the_contract_with_and_without_faults() {
    for is_database in [false, true] {
        for behavior in [Behavior::default(), crate::cluster::faulty()] {
            let log = ModelLog::new(
                Behavior {
                    is_database,
                    ..behavior
                },
                1,
            );
            contract::run(&mut Model { log, now_ms: 0 });
        }
    }
}
