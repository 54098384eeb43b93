//! Acts as the shell of a simulated broker: collects the input of a turn, and applies the turn's effects.

use super::World;
use crate::client::Person;
use crate::host::Host;
use crate::net::{Remote, Stream, Way};
use packhorse_broker::{Effect, Endpoint, Input, Lost, Security};
use packhorse_model::{ConnectionId, ShardId};
use packhorse_workload::Protocol;

/// Input bytes that a broker reads in one turn, over all its connections.
const TURN_BYTES: usize = 256 << 10;

/// Returns the connection properties that a listener for `protocol` passes to the broker.
fn listener(protocol: Protocol) -> Security {
    Security {
        protocol: match protocol {
            Protocol::Amqp | Protocol::Amqp091 => packhorse_broker::Protocol::Amqp10,
            Protocol::OpenWire { .. } | Protocol::Core => packhorse_broker::Protocol::OpenWire,
            Protocol::Stomp => packhorse_broker::Protocol::Stomp,
        },
        ..Security::default()
    }
}

/// Returns the input that announces a new stream to its broker.
fn connection_input(id: usize, stream: &Stream, people: &[Person]) -> Input<'static> {
    let connection = ConnectionId(id as u64);
    let peer = match stream.client() {
        Some(client) => format!("client:{client}"),
        None => format!("peer:{id}"),
    };
    let endpoint = Endpoint {
        peer,
        local: "sim:0".into(),
        loopback: true,
        binding: None,
    };

    match stream.remote {
        Remote::Broker {
            token: Some(token), ..
        } => Input::Connected {
            token,
            connection,
            endpoint,
        },
        Remote::Client(client) => Input::Established {
            connection,
            endpoint,
            security: listener(people[client].protocol),
        },
        _ => Input::Accepted {
            connection,
            endpoint,
        },
    }
}

impl World {
    /// Runs a broker's turn: passes it the pending input, and applies its effects.
    pub(super) fn turn(&mut self, host: usize) {
        self.turns += 1;
        self.hosts[host].catch_up(self.now_us);
        let now = self.hosts[host].now(self.now_us);

        let mut effects = std::mem::take(&mut self.effects);
        let mut read_streams = Vec::new();
        let mut deferred_streams = Vec::new();
        {
            let Host {
                process, starts, ..
            } = &mut self.hosts[host];
            let Some(process) = process else { return };
            process.turn_at = None;
            let ready = std::mem::take(&mut process.ready);
            let mut inputs: Vec<(ShardId, Input<'_>)> = std::mem::take(&mut process.shell_inputs);

            let mut bytes = 0;
            for stream in ready {
                let socket = self.net.get(stream);
                if socket.forgotten
                    || socket.generation != *starts
                    || read_streams.contains(&stream)
                {
                    continue;
                }

                if bytes >= TURN_BYTES {
                    deferred_streams.push(stream);
                    continue;
                }

                let shard = ShardId(socket.shard);
                let connection = ConnectionId(stream as u64);
                if !socket.accepted {
                    inputs.push((shard, connection_input(stream, socket, &self.people)));
                }

                read_streams.push(stream);
                if socket.stopped {
                    continue;
                }

                let inbox = self.net.inbox(stream, Way::ToBroker);
                bytes += inbox.len();
                if !inbox.is_empty() {
                    self.digest.number(self.now_us << 20 | stream as u64);
                    self.digest.add(inbox);
                    inputs.push((
                        shard,
                        Input::Received {
                            connection,
                            bytes: inbox,
                        },
                    ));
                }

                if self.net.is_ended(stream, Way::ToBroker) {
                    inputs.push((
                        shard,
                        Input::Lost {
                            connection,
                            how: Lost::Eof,
                        },
                    ));
                }
            }

            for (shard, id, command) in std::mem::take(&mut process.commands) {
                inputs.push((shard, Input::Admin { id, command }));
                self.operators.asking.push(id);
            }

            process.node.turn(inputs, now, &mut effects);
            process.ready.extend(&deferred_streams);
        }

        for stream in read_streams {
            self.finish_reading(stream);
        }

        self.apply_effects(host, &mut effects);
        self.exchange_with_log(host);
        self.operators.asking.clear();
        effects.clear();
        self.effects = effects;

        if !deferred_streams.is_empty() {
            self.want_turn(host, 1);
        }
        self.advance(host);
    }

    /// Consumes the input of a stream that a turn has passed to the broker.
    fn finish_reading(&mut self, stream: usize) {
        let socket = self.net.get_mut(stream);
        socket.accepted = true;
        if socket.stopped {
            return;
        }

        if self.net.is_ended(stream, Way::ToBroker) {
            self.forget(stream);
            // The shell closes a connection when it reads the end of the stream.
            let at = self.net.end(self.now_us, stream, Way::ToClient);
            self.arm_net(at, stream, Way::ToClient);
        }
        if self.net.read(stream, Way::ToBroker) {
            self.wake_sender(stream);
        }
    }

    pub(super) fn apply_effects(&mut self, host: usize, effects: &mut Vec<(ShardId, Effect)>) {
        if let Some(death) = self.hosts[host].seam.take_termination() {
            self.die(host, death);
            return;
        }

        for (_, effect) in effects.iter() {
            if let Effect::StoreFailed { what } = effect {
                // The process exits before any other effect of this turn is applied.
                self.exit_failed(host, what);
                return;
            }
        }

        if let Some(process) = &mut self.hosts[host].process {
            for moved in process.node.take_moves() {
                self.net.get_mut(moved.connection.0 as usize).shard = moved.to.0;
            }
        }

        for (shard, effect) in effects.drain(..) {
            self.apply_effect(host, shard, effect);
        }
    }

    fn apply_effect(&mut self, host: usize, shard: ShardId, effect: Effect) {
        match effect {
            Effect::Output { connection } => self.write(host, shard, connection.0 as usize),
            Effect::Close { connection } => {
                let stream = connection.0 as usize;
                self.net.get_mut(stream).closing = true;
                self.write(host, shard, stream);
            }
            Effect::Reading { connection, paused } => {
                let stream = connection.0 as usize;
                self.net.get_mut(stream).stopped = paused;
                if !paused && let Some(process) = &mut self.hosts[host].process {
                    process.ready.push(stream);
                    self.want_turn(host, 1);
                }
            }
            Effect::AdminReply { id, reply } => {
                if !self.operator_answered(id, &reply) {
                    self.replies.push((id, *reply));
                }
            }
            // Only nodes log in. Their shard has checked the proof, and waits for the throttle.
            Effect::CheckLogin(check) => {
                if let Some(process) = &mut self.hosts[host].process {
                    let answer = check.answer(packhorse_broker::Verdict::Right);
                    process.shell_inputs.push((shard, Input::Mail(answer)));
                }
                self.want_turn(host, 100);
            }
            Effect::ShutdownProgress => {}
            Effect::Stopped => self.stopped(host),
            Effect::Log {
                level,
                connection,
                text,
            } => self.note(|world| {
                let client = connection.and_then(|id| world.net.get(id.0 as usize).client());
                let client = client.map_or("-".into(), |client| client.to_string());
                format!(
                    "{} shard {} {level:?}, client {client}: {text}",
                    world.hosts[host].name, shard.0
                )
            }),
            Effect::Connect { token, address, .. } => self.dial(host, shard, token, &address),
            Effect::Forward(_) => unreachable!("simulated nodes share no database"),
            Effect::StoreFailed { .. } | Effect::Mail { .. } => {}
        }
    }

    /// Writes as much of a broker's output for a connection as the stream has space for.
    pub(super) fn write(&mut self, host: usize, shard: ShardId, stream: usize) {
        if self.net.get(stream).forgotten
            || self.net.get(stream).generation != self.hosts[host].starts
        {
            return;
        }

        let closing = self.net.get(stream).closing;
        // On a close, write all remaining output even if the peer is not reading. A real socket would eventually time
        // out.
        let capacity = if closing {
            usize::MAX
        } else {
            self.net.free_bytes(stream, Way::ToClient)
        };

        let mut bytes = self.net.buffer();
        let Some(process) = &mut self.hosts[host].process else {
            return;
        };
        let node = process.node.shard_mut(shard);
        let connection = ConnectionId(stream as u64);

        let mut is_stream_full = false;
        for chunk in node.output(connection) {
            let count = chunk.len().min(capacity.saturating_sub(bytes.len()));
            bytes.extend_from_slice(&chunk[..count]);
            if count < chunk.len() {
                is_stream_full = true;
                break;
            }
        }
        if !bytes.is_empty() {
            node.written(connection, bytes.len());
        }

        self.digest.number(self.now_us << 20 | stream as u64);
        self.digest.add(&bytes);
        let at = self.net.send(self.now_us, stream, Way::ToClient, bytes);
        self.arm_net(at, stream, Way::ToClient);
        if is_stream_full {
            self.net.wait(stream, Way::ToClient);
        }

        if closing {
            let at = self.net.end(self.now_us, stream, Way::ToClient);
            self.arm_net(at, stream, Way::ToClient);
            self.forget(stream);
        }
        if let Some(at) = self.hosts[host].turn_next() {
            self.want_turn(host, at.saturating_sub(self.now_us).max(1));
        }
    }
}
