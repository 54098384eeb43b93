//! An exhaustive bounded model of one lane, on the real `Source` and `Target`.
//!
//! The model is their host: a log per side that loses its unflushed part in a crash, and a network
//! that delays, reorders and loses any frame, even across reconnects. A dropped rule is a fault of
//! that host.

use packhorse_lane::wire::{MessageRefusal, Request, Response};
use packhorse_lane::{
    Action, Phase, Source, SourceAction, SourceRecord, Target, TargetAction, TargetRecord,
};
use stateright::{Checker, HasDiscoveries, Model, Property};
use std::collections::BTreeSet;

const MESSAGES: usize = 2;
const EXACTLY_ONCE: &str = "no message is lost or doubled";
const NOT_STUCK: &str = "the source can resolve every moving message";

/// A rule of the protocol, which the model can drop to show that it is needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rule {
    LeaveDurableBeforeSending,
    ArriveDurableBeforeConfirming,
    FenceDurableBeforeAnswering,
    LeftDurableBeforeClose,
    ReclaimDurableBeforeVoid,
    AnswerCountsEveryArrive,
    EpochsInConfirms,
    EpochDurableBeforeProposing,
    EqualEpochRefused,
    RefusedOutsideFloor,
    FloorOutlivesQueue,
    LeftByNumber,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Frame {
    Request(Request),
    Transfer {
        epoch: u64,
        number: u64,
        message: usize,
    },
    Response(Response),
}

/// The state of one message at the source.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Entry {
    #[default]
    Available,
    /// Sent under this epoch and number, and not resolved yet.
    Moving(u64, u64),
    /// Available again, and last sent under this epoch and number.
    Returned(u64, u64),
    Gone,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct SourceLog {
    entries: [Entry; MESSAGES],
    epoch: u64,
    used: u64,
    issued: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct TargetLog {
    /// Copies of each message that were stored, whether or not they have been consumed since.
    copies: [u8; MESSAGES],
    epoch: u64,
    floors: Vec<(u64, u64)>,
}

/// One broker: its end of the lane, and its log both as written and as flushed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Side<End, Log> {
    end: End,
    written: Log,
    durable: Log,
    /// Frames that wait for the next flush.
    held: Vec<Frame>,
}

impl<End, Log: Clone + PartialEq> Side<End, Log> {
    /// Sends a frame, or holds it until the log is durable. With `early`, it does not wait.
    fn send(&mut self, frame: Frame, early: bool, network: &mut BTreeSet<Frame>) {
        let is_flushed = self.written == self.durable && self.held.is_empty();
        if early || is_flushed {
            network.insert(frame);
        } else {
            self.held.push(frame);
        }
    }

    fn flush(&mut self, network: &mut BTreeSet<Frame>) {
        self.durable = self.written.clone();
        network.extend(self.held.drain(..));
    }

    fn crash(&mut self, recover: impl FnOnce(&Log) -> End) {
        self.end = recover(&self.durable);
        self.written = self.durable.clone();
        self.held = Vec::new();
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct State {
    source: Side<Source, SourceLog>,
    target: Side<Target, TargetLog>,
    network: BTreeSet<Frame>,
    faults: u8,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Step {
    /// The first attach, or one after a lost connection.
    Attach,
    Close,
    Leave(usize),
    FlushSource,
    FlushTarget,
    Deliver(Frame),
    Fault(Fault),
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    CrashSource,
    CrashTarget,
    Refuse(Frame),
    /// A message takes a number but is never sent.
    Withdraw(usize),
    /// A proposal arrives again after its answer.
    RepeatProposal,
    DeleteQueue,
    ReturnToOrigin(usize),
}

/// The model: the rule that it drops, if any, and its bounds.
#[derive(Clone, Copy)]
struct Lane {
    dropped: Option<Rule>,
    messages: usize,
    epochs: u64,
    faults: u8,
}

impl Lane {
    fn drops(&self, rule: Rule) -> bool {
        self.dropped == Some(rule)
    }

    fn at_source(&self, state: &mut State, act: impl FnOnce(&mut Source, &mut Vec<SourceAction>)) {
        let mut actions = Vec::new();
        act(&mut state.source.end, &mut actions);

        for action in actions {
            match action {
                Action::Write(record) => self.write_source(&mut state.source.written, record),
                Action::Send(request) => {
                    let early = self.drops(match request {
                        Request::Propose { .. } => Rule::EpochDurableBeforeProposing,
                        Request::Void { .. } => Rule::ReclaimDurableBeforeVoid,
                        Request::Close { .. } => Rule::LeftDurableBeforeClose,
                    });
                    state
                        .source
                        .send(Frame::Request(request), early, &mut state.network);
                }
            }
        }
    }

    fn write_source(&self, log: &mut SourceLog, record: SourceRecord) {
        let (epoch, numbers, result) = match record {
            SourceRecord::Epoch(epoch) => {
                log.epoch = epoch;
                return;
            }
            SourceRecord::Left(epoch, numbers) => (epoch, numbers, Entry::Gone),
            SourceRecord::Reclaim(epoch, numbers) => (epoch, numbers, Entry::Available),
        };

        for entry in &mut log.entries {
            let is_named = match *entry {
                Entry::Returned(..) if !self.drops(Rule::LeftByNumber) => false,
                Entry::Moving(sent_in, number) | Entry::Returned(sent_in, number) => {
                    sent_in == epoch && numbers.contains(&number)
                }
                Entry::Available | Entry::Gone => false,
            };
            if is_named {
                *entry = result;
            }
        }
    }

    fn at_target(&self, state: &mut State, act: impl FnOnce(&mut Target, &mut Vec<TargetAction>)) {
        let side = &mut state.target;
        let mut actions = Vec::new();
        act(&mut side.end, &mut actions);
        side.end.confirm(&mut actions);

        for action in actions {
            match action {
                Action::Write(TargetRecord::Fence(epoch)) => {
                    side.written.epoch = epoch;
                    side.written.floors.push((epoch, 0));
                }
                Action::Write(TargetRecord::Close(epoch)) => {
                    side.written.floors.retain(|(open, _)| *open > epoch)
                }
                Action::Send(Response::Answer { epoch, mut floor }) => {
                    if self.drops(Rule::AnswerCountsEveryArrive) {
                        let durable_floors = side.durable.floors.iter().map(|(_, floor)| *floor);
                        floor = floor.min(durable_floors.max().unwrap_or(0));
                    }
                    let early = self.drops(Rule::FenceDurableBeforeAnswering);
                    side.send(
                        Frame::Response(Response::Answer { epoch, floor }),
                        early,
                        &mut state.network,
                    );
                }
                Action::Send(response) => {
                    let early = self.drops(Rule::ArriveDurableBeforeConfirming);
                    side.send(Frame::Response(response), early, &mut state.network);
                }
            }
        }
    }

    /// Gives a message the next number, and returns its epoch and number.
    fn leave(state: &mut State, message: usize) -> (u64, u64) {
        let Side { end, written, .. } = &mut state.source;
        let epoch = end.epoch();
        let number = end.leave(1).start;

        written.entries[message] = Entry::Moving(epoch, number);
        written.used = epoch;
        written.issued = number + 1;
        (epoch, number)
    }

    fn deliver(&self, state: &mut State, frame: Frame) {
        match frame {
            Frame::Request(request) => {
                self.at_target(state, |target, out| target.handle(request, out))
            }
            Frame::Transfer {
                epoch,
                number,
                message,
            } if state.target.end.expects(epoch, number) => {
                state.target.written.copies[message] += 1;
                *state.target.written.floors.last_mut().unwrap() = (epoch, number + 1);
                self.at_target(state, |target, _| target.arrive());
            }
            Frame::Transfer { .. } => {}
            Frame::Response(Response::Confirm { floor, .. })
                if self.drops(Rule::EpochsInConfirms) =>
            {
                self.at_source(state, |end, out| {
                    end.handle(
                        Response::Confirm {
                            epoch: end.epoch(),
                            floor,
                        },
                        out,
                    )
                })
            }
            Frame::Response(response) => {
                self.at_source(state, |source, out| source.handle(response, out))
            }
        }
    }

    fn inject(&self, state: &mut State, fault: Fault) {
        let epoch = state.target.end.epoch();
        match fault {
            Fault::CrashSource => state.source.crash(|log| {
                let moving = log.entries.iter().filter_map(|entry| match entry {
                    Entry::Moving(_, number) => Some(*number),
                    _ => None,
                });
                let first_moving = moving.min().unwrap_or(log.issued);
                Source::recover(log.epoch, log.used, first_moving..log.issued)
            }),
            Fault::CrashTarget => state
                .target
                .crash(|log| Target::recover(log.epoch, log.floors.clone())),
            Fault::Refuse(frame) => {
                state.network.remove(&frame);
                self.at_target(state, |target, out| {
                    target.refuse(MessageRefusal::Busy, out)
                });
                if self.drops(Rule::RefusedOutsideFloor) {
                    state.target.end.arrive();
                }
            }
            Fault::Withdraw(message) => {
                let (_, number) = Lane::leave(state, message);
                self.at_source(state, |source, out| {
                    source.withdraw(number..number + 1, out)
                });
            }
            Fault::RepeatProposal => {
                if self.drops(Rule::EqualEpochRefused) {
                    state.target.end = Target::recover(epoch - 1, Vec::new());
                }
                state.target.end.handle(
                    Request::Propose {
                        epoch,
                        used: 0,
                        issued: 0,
                    },
                    &mut Vec::new(),
                );
            }
            Fault::DeleteQueue if self.drops(Rule::FloorOutlivesQueue) => {
                state.target.end = Target::recover(epoch, Vec::new())
            }
            Fault::DeleteQueue => {}
            // The lane back is modeled as one atomic step.
            Fault::ReturnToOrigin(message) => {
                state.target.written.copies[message] -= 1;
                state.target.durable.copies[message] -= 1;
                let entry = &mut state.source.written.entries[message];
                *entry = match *entry {
                    Entry::Moving(epoch, number) => Entry::Returned(epoch, number),
                    _ => Entry::Available,
                };
                state.source.flush(&mut state.network);
            }
        }
    }
}

impl Model for Lane {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        vec![State::default()]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        let State {
            source,
            target,
            network,
            ..
        } = state;
        let is_active = source.end.phase() == Phase::Active;
        let is_available = |message: &usize| {
            matches!(
                source.written.entries[*message],
                Entry::Available | Entry::Returned(..)
            )
        };
        let next_to_leave = if is_active {
            (0..self.messages).find(is_available)
        } else {
            None
        };

        steps.extend([Step::FlushSource, Step::FlushTarget]);
        if source.end.epoch() < self.epochs {
            steps.push(Step::Attach);
        }
        if source.written.used > 0 && source.end.moving().is_empty() {
            steps.push(Step::Close);
        }
        steps.extend(next_to_leave.map(Step::Leave));
        steps.extend(network.iter().copied().map(Step::Deliver));

        if state.faults >= self.faults {
            return;
        }

        let mut faults = vec![Fault::CrashSource, Fault::CrashTarget, Fault::DeleteQueue];
        if is_active {
            faults.push(Fault::RepeatProposal);
        }
        faults.extend(next_to_leave.map(Fault::Withdraw));
        for &frame in network {
            if let Frame::Transfer { epoch, number, .. } = frame
                && target.end.expects(epoch, number)
            {
                faults.push(Fault::Refuse(frame));
            }
        }
        for message in 0..self.messages {
            if target.durable.copies[message] > 0 {
                faults.push(Fault::ReturnToOrigin(message));
            }
        }
        steps.extend(faults.into_iter().map(Step::Fault));
    }

    fn next_state(&self, before: &State, step: Step) -> Option<State> {
        let mut state = before.clone();
        match step {
            Step::Attach => self.at_source(&mut state, Source::attach),
            Step::Close => self.at_source(&mut state, Source::close),
            Step::Leave(message) => {
                let (epoch, number) = Lane::leave(&mut state, message);
                let early = self.drops(Rule::LeaveDurableBeforeSending);
                state.source.send(
                    Frame::Transfer {
                        epoch,
                        number,
                        message,
                    },
                    early,
                    &mut state.network,
                );
            }
            Step::FlushSource => state.source.flush(&mut state.network),
            Step::FlushTarget => state.target.flush(&mut state.network),
            Step::Deliver(frame) => self.deliver(&mut state, frame),
            Step::Fault(fault) => self.inject(&mut state, fault),
        }

        // A frame without effect is the same as one that stays in the network forever.
        if state == *before {
            return None;
        }

        if let Step::Deliver(frame) = step {
            state.network.remove(&frame);
        }
        state
            .network
            .remove(&Frame::Request(Request::Close { epoch: 0 }));
        state.faults += u8::from(matches!(step, Step::Fault(_)));
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Lane>> {
        vec![
            Property::always(EXACTLY_ONCE, |_, State { source, target, .. }: &State| {
                (0..MESSAGES).all(|message| match source.written.entries[message] {
                    Entry::Available | Entry::Returned(..) => target.written.copies[message] == 0,
                    Entry::Moving(..) => target.written.copies[message] <= 1,
                    Entry::Gone => {
                        (
                            target.written.copies[message],
                            target.durable.copies[message],
                        ) == (1, 1)
                    }
                })
            }),
            Property::always(NOT_STUCK, |_, State { source, .. }: &State| {
                let is_forgotten = |entry| matches!(entry, Entry::Moving(_, number) if !source.end.moving().contains(&number));
                !matches!(source.end.phase(), Phase::Conflict(_))
                    && !source.written.entries.into_iter().any(is_forgotten)
            }),
            Property::sometimes(
                "all messages arrive and the lane closes",
                |lane: &Lane, state: &State| {
                    let all_gone = state.source.durable.entries[..lane.messages]
                        .iter()
                        .all(|entry| *entry == Entry::Gone);
                    all_gone && state.faults == lane.faults && !state.target.end.is_open()
                },
            ),
        ]
    }
}

#[test]
#[ignore = "needs an optimized build"]
fn every_interleaving_moves_each_message_exactly_once() {
    for (messages, epochs, faults) in [(2, 2, 2), (1, 3, 1)] {
        let lane = Lane {
            dropped: None,
            messages,
            epochs,
            faults,
        };
        let checker = lane.checker().spawn_dfs().join();
        checker.assert_properties();
        println!(
            "{messages} messages, {epochs} epochs, {faults} faults: {} states",
            checker.unique_state_count()
        );
    }
}

#[test]
fn dropping_any_one_rule_breaks_the_lane() {
    for (rule, messages, epochs, faults, broken) in [
        (Rule::LeaveDurableBeforeSending, 1, 1, 1, EXACTLY_ONCE),
        (Rule::ArriveDurableBeforeConfirming, 1, 1, 1, EXACTLY_ONCE),
        (Rule::FenceDurableBeforeAnswering, 1, 2, 0, EXACTLY_ONCE),
        (Rule::LeftDurableBeforeClose, 1, 2, 1, EXACTLY_ONCE),
        (Rule::ReclaimDurableBeforeVoid, 1, 2, 2, EXACTLY_ONCE),
        (Rule::AnswerCountsEveryArrive, 1, 2, 0, EXACTLY_ONCE),
        (Rule::EpochsInConfirms, 2, 2, 0, EXACTLY_ONCE),
        (Rule::EpochDurableBeforeProposing, 1, 1, 1, NOT_STUCK),
        (Rule::EqualEpochRefused, 1, 2, 1, EXACTLY_ONCE),
        (Rule::RefusedOutsideFloor, 1, 2, 1, EXACTLY_ONCE),
        (Rule::FloorOutlivesQueue, 1, 2, 1, EXACTLY_ONCE),
        (Rule::LeftByNumber, 1, 1, 1, EXACTLY_ONCE),
    ] {
        let lane = Lane {
            dropped: Some(rule),
            messages,
            epochs,
            faults,
        };

        let checker = lane
            .checker()
            .finish_when(HasDiscoveries::AnyOf([broken].into()))
            .spawn_bfs()
            .join();
        let path = checker
            .discovery(broken)
            .unwrap_or_else(|| panic!("the model holds without {rule:?}"));
        println!(
            "without {rule:?}: fails after {} steps",
            path.into_actions().len()
        );
    }
}
