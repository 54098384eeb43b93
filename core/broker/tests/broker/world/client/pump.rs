//! Moves bytes between a client's engine and its pipe, and records the engine's events.

use super::{Client, Diary, Got};
use crate::world::Pipe;
use packhorse_amqp10::Limits;
use packhorse_amqp10::codec::{
    AttachTarget, DeliveryState, Map, Open, Rejected, SaslCode, TransactionalState,
};
use packhorse_amqp10::engine::{Decision, Event, Input, Piece, SendParams, SessionId};
use packhorse_amqp10::producer;
use packhorse_amqp10::transaction::Response;

impl Client {
    /// Reads, says what is due, writes. True: something happened.
    pub(in crate::world) fn pump(&mut self, pipe: &mut Pipe, now_ms: u64) -> bool {
        if pipe.gone || pipe.closed && pipe.from_broker.is_empty() || self.failed.is_some() {
            pipe.from_broker.clear();
            return false;
        }

        self.now_ms = now_ms;
        let fresh = std::mem::take(&mut pipe.from_broker);
        let mut partial = std::mem::take(&mut self.partial);
        let mut input = Input {
            partial: &mut partial,
            fresh: &fresh,
        };
        loop {
            match self.engine.next(&mut input, now_ms) {
                Ok(Some(event)) => self.on(event, now_ms),
                Ok(None) => break,
                Err(fault) => {
                    self.failed = Some(fault.to_string());
                    break;
                }
            }
        }
        self.partial = partial;

        if self.engine.next_deadline().is_some_and(|at| at <= now_ms)
            && let Err(fault) = self.engine.on_tick(now_ms)
        {
            self.failed = Some(fault.to_string());
        }

        for link in 0..self.links.len() {
            self.write_out(link);
        }
        self.engine.flush(now_ms);

        let mut count = 0;
        for chunk in self.engine.output() {
            pipe.to_broker.extend_from_slice(chunk);
            count += chunk.len();
        }
        self.engine.advance_output(count);

        !fresh.is_empty() || count > 0
    }

    fn write_out(&mut self, link: usize) {
        let diary = &mut self.links[link];
        while let Some(out) = diary.outbox.front_mut() {
            let state = DeliveryState::Transactional(TransactionalState {
                txn_id: &out.txn,
                outcome: None,
            });
            let state = (!out.txn.is_empty()).then_some(&state);
            let token = out.token;
            let settled = out.settled;
            let format = out.format;
            let tag = (!out.tag.is_empty()).then_some(&out.tag[..]);
            let params = SendParams {
                token,
                settled,
                format,
                state,
                tag,
                ..SendParams::default()
            };

            if !out.begun {
                if !self.engine.sendable(diary.id) {
                    return;
                }
                if self.engine.fits(diary.id, out.bytes.len()) && out.bytes.len() < 256 << 10 {
                    self.engine
                        .send(diary.id, &params, &[Piece::Copy(&out.bytes)])
                        .expect("it is sendable");
                    diary.outbox.pop_front();
                    continue;
                }

                self.engine
                    .begin_delivery(diary.id, &params)
                    .expect("it is sendable");
                out.begun = true;
            }

            let Ok(sent) =
                self.engine
                    .send_chunk(diary.id, Piece::Copy(&out.bytes[out.sent..]), true)
            else {
                return;
            };
            out.sent += sent.consumed;
            if !sent.done {
                return;
            }
            diary.outbox.pop_front();
        }
    }

    fn on(&mut self, event: Event<'_>, now_ms: u64) {
        match event {
            Event::SaslMechanisms(_) => {
                let (mechanism, response) = match &self.user {
                    Some(token) if token.starts_with("eyJ") => ("PLAIN", format!("\0\0{token}")),
                    Some(user) => ("PLAIN", format!("\0{user}\0secret")),
                    None => ("ANONYMOUS", String::new()),
                };
                self.engine
                    .sasl_init(mechanism, Some(response.as_bytes()), None)
                    .expect("it was asked for");
            }
            Event::SaslOutcome {
                code: SaslCode::Ok, ..
            } => {
                let open = Open {
                    container_id: &self.container,
                    hostname: self.hostname.as_deref(),
                    properties: Map::from_encoded(&self.properties, &Limits::default()).ok(),
                    ..Open::default()
                };
                self.engine.open(&open, now_ms).expect("the login is done");
            }
            Event::Opened(frame) => {
                self.opened = true;
                self.open_answer = format!("{frame:?}");
            }
            Event::SessionEnded {
                session,
                token,
                error,
                answered,
            } => {
                self.session_ends
                    .push((token, error.map_or("", |e| e.condition).into()));
                if !answered {
                    self.engine.end(session, None).expect("the end is owed");
                }
            }
            Event::SessionFailed { fault, .. } | Event::LinkFailed { fault, .. } => {
                panic!("the broker breaks a rule: {fault}");
            }
            Event::Attach(attach) if attach.answer => {
                let diary = &mut self.links[attach.token as usize];
                diary.attached = !attach.refused;
                diary.refused = attach.refused;
                diary.floor = producer::floor(attach.frame.decode().properties);

                let reply = attach.frame.decode();
                let address = match reply.target {
                    Some(AttachTarget::Target(target)) if diary.sender => target.address,
                    _ => reply.source.and_then(|source| source.address),
                };
                diary.address = address.unwrap_or_default().into();
                diary.answer = format!("{:?}", attach.frame);
            }
            Event::Detached {
                link,
                token,
                closed,
                error,
                answered,
                ..
            } => {
                let diary = &mut self.links[token as usize];
                diary.ended = Some(error.map_or("", |e| e.condition).into());
                diary.why = error.and_then(|e| e.description).unwrap_or_default().into();
                diary.attached = false;
                if !answered {
                    self.engine
                        .detach(link, closed, None)
                        .expect("the detach is owed");
                }
            }
            Event::Credit { drain, .. } => assert!(!drain, "the broker does not drain"),
            Event::SenderFlow { token, drained, .. } => {
                self.links[token as usize].drained += u32::from(drained)
            }
            Event::Drained { token, .. } => self.links[token as usize].drained += 1,
            Event::Transfer(transfer) => self.on_transfer(&transfer),
            Event::Disposition {
                session,
                ours,
                state,
                ..
            } => self.on_disposition(session, ours, state.as_ref()),
            Event::Closed { error, answered } => {
                self.closed = Some(error.map_or("", |e| e.condition).into());
                if !answered {
                    let _ = self.engine.close(None, now_ms);
                }
            }
            _ => {}
        }
    }

    fn on_transfer(&mut self, transfer: &packhorse_amqp10::engine::TransferEvent<'_>) {
        let got = &mut self.links[transfer.token as usize].got;
        if transfer.first {
            got.push(Got {
                delivery: transfer.delivery_id,
                settled: false,
                format: transfer.format,
                bytes: Vec::new(),
                whole: false,
                aborted: false,
                decided: false,
                settled_later: false,
            });
        }
        let last = got
            .last_mut()
            .expect("a delivery begins with its first frame");
        last.bytes.extend_from_slice(transfer.payload);
        last.settled |= transfer.settled;
        last.whole = transfer.last;
        last.aborted = transfer.aborted;
    }

    fn on_disposition(
        &mut self,
        session: SessionId,
        ours: bool,
        state: Option<&DeliveryState<'_>>,
    ) {
        let mut outcomes = std::mem::take(&mut self.outcomes);
        self.engine.take_outcomes(&mut outcomes);

        for outcome in &outcomes {
            let diary = &mut self.links[outcome.link_token as usize];
            if !ours {
                let got = diary
                    .got
                    .iter_mut()
                    .rev()
                    .find(|got| got.delivery == outcome.delivery_id);
                got.expect("a delivery that came").settled_later = true;
                continue;
            }

            assert!(diary.sender);
            if outcome.settled {
                diary.settled.push(outcome.token);
            } else if outcome.state != Decision::Transactional {
                self.engine
                    .settle_outgoing(session, outcome.delivery_id)
                    .expect("it was decided");
            }
            if !outcome.repeated {
                let text = diary.words(outcome.state, state);
                diary.outcomes.push((outcome.token, text));
            }
        }

        outcomes.clear();
        self.outcomes = outcomes;
    }
}

impl Diary {
    /// A state as text; what comes with it is kept.
    fn words(&mut self, decision: Decision, state: Option<&DeliveryState<'_>>) -> String {
        let state = match (decision, state) {
            // The source's default outcome stands for what was not said.
            (Decision::Released, _) => return "released".into(),
            (_, Some(state)) => state,
            (other, None) => return format!("{other:?}"),
        };

        match state {
            DeliveryState::Accepted => "accepted".into(),
            DeliveryState::Rejected(Rejected { error }) => {
                self.why = error
                    .and_then(|error| error.description)
                    .unwrap_or_default()
                    .into();
                format!("rejected {}", error.map_or("", |error| error.condition))
            }
            DeliveryState::Declared(declared) => {
                self.declared.push(declared.txn_id.into());
                "declared".into()
            }
            DeliveryState::Transactional(TransactionalState {
                outcome: Some(outcome),
                ..
            }) => {
                format!(
                    "in transaction {}",
                    self.words(Decision::Other, Some(&(*outcome).into()))
                )
            }
            state => match Response::read(state, &Limits::default())
                .expect("the broker's outcomes decode")
            {
                Response::Result(result) => {
                    let xids = result
                        .xids(&Limits::default())
                        .expect("the broker's pages decode");
                    self.listed
                        .extend(xids.iter().map(|xid| xid.global_id.to_vec()));
                    format!(
                        "xa {}{}",
                        result.code,
                        if result.more { " more" } else { "" }
                    )
                }
                Response::Status(status) => format!("{status:?}").to_lowercase(),
                _ => format!("{decision:?}"),
            },
        }
    }
}
