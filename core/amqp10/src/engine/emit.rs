//! Events that hold offsets in place of references. Each becomes an [`Event`] when it is combined
//! with its frame.
//!
//! An [`Event`] borrows the input, which the engine still modifies while it parses frames. So the
//! borrow begins only when the event is returned.

use super::event::{
    AttachEvent, AttachFrame, BeginFrame, Event, Fault, FlowFrame, MechanismsFrame, OpenFrame,
    TransferEvent,
};
use super::input::frame_body;
use super::{LinkId, SessionId};
use crate::codec::{
    Close, DeliveryState, Detach, Disposition, End, Role, SaslChallenge, SaslInit, SaslOutcome,
    SaslResponse, TransactionalState, Transfer,
};
use crate::limits::Limits;

/// A byte range of a frame.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Part {
    from: u32,
    to: u32,
}

impl Part {
    /// Returns the range of `part`, which must be a subslice of `frame`.
    pub(crate) fn of(frame: &[u8], part: &[u8]) -> Self {
        if part.is_empty() {
            return Self::default();
        }

        let from = (part.as_ptr() as usize).wrapping_sub(frame.as_ptr() as usize);
        debug_assert!(from + part.len() <= frame.len());
        Self {
            from: from as u32,
            to: (from + part.len()) as u32,
        }
    }

    fn get<'i>(&self, frame: &'i [u8]) -> &'i [u8] {
        &frame[self.from as usize..self.to as usize]
    }
}

/// An [`Event`] without the fields that come from its frame.
#[derive(Debug)]
pub(crate) enum Emit {
    SaslInit,
    SaslResponse,
    SaslMechanisms,
    SaslChallenge,
    SaslOutcome,
    Opened,
    SessionBegun {
        session: SessionId,
        by_peer: bool,
    },
    SessionEnded {
        session: SessionId,
        token: u64,
        answered: bool,
    },
    SessionFailed {
        session: SessionId,
        token: u64,
        fault: Fault,
    },
    Attach {
        session: SessionId,
        link: LinkId,
        token: u64,
        role: Role,
        answer: bool,
        refused: bool,
        stolen: Option<LinkId>,
    },
    Detached {
        link: LinkId,
        token: u64,
        answered: bool,
        midway: bool,
    },
    LinkFailed {
        link: LinkId,
        token: u64,
        fault: Fault,
    },
    Credit {
        link: LinkId,
        token: u64,
        credit: u32,
        drain: bool,
        window_opened: bool,
    },
    SenderFlow {
        link: LinkId,
        token: u64,
        available: u32,
        drained: bool,
        window_opened: bool,
    },
    Drained {
        link: LinkId,
        token: u64,
    },
    SessionFlow {
        session: SessionId,
        token: u64,
        window_opened: bool,
    },
    Transfer(EmitTransfer),
    Disposition {
        session: SessionId,
        ours: bool,
        count: u32,
        /// The state is `accepted`, so the frame need not be decoded again.
        is_accepted: bool,
    },
    Closed {
        answered: bool,
    },
}

/// The fields of a [`TransferEvent`], with ranges in place of slices.
#[derive(Debug)]
pub(crate) struct EmitTransfer {
    pub(crate) link: LinkId,
    pub(crate) token: u64,
    pub(crate) delivery_id: u32,
    pub(crate) tag: Part,
    pub(crate) format: u32,
    pub(crate) settled: bool,
    pub(crate) first: bool,
    pub(crate) last: bool,
    pub(crate) aborted: bool,
    pub(crate) resume: bool,
    pub(crate) batchable: bool,
    pub(crate) settle_first: bool,
    pub(crate) state: TransferState,
    pub(crate) payload: Part,
}

impl EmitTransfer {
    /// Builds the event from the frame that caused it.
    #[inline(always)]
    pub(crate) fn event<'i>(&self, frame: &'i [u8], limits: &Limits) -> Event<'i> {
        Event::Transfer(TransferEvent {
            link: self.link,
            token: self.token,
            delivery_id: self.delivery_id,
            tag: self.tag.get(frame),
            format: self.format,
            settled: self.settled,
            first: self.first,
            last: self.last,
            aborted: self.aborted,
            resume: self.resume,
            batchable: self.batchable,
            settle_first: self.settle_first,
            state: match self.state {
                TransferState::None => None,
                TransferState::InTransaction(id) => {
                    let state = TransactionalState {
                        txn_id: id.get(frame),
                        outcome: None,
                    };
                    Some(DeliveryState::Transactional(state))
                }
                TransferState::Other => {
                    let (transfer, _) = Transfer::decode(frame_body(frame), limits)
                        .expect("decoded before the event was made");
                    transfer.state
                }
            },
            payload: self.payload.get(frame),
        })
    }
}

/// The delivery state in a `transfer`.
#[derive(Clone, Copy, Debug)]
pub(crate) enum TransferState {
    None,
    /// A `transactional-state` with this `txn-id` and no outcome, as every message in a transaction
    /// has.
    InTransaction(Part),
    /// Any other state. This is rare, so the frame is decoded a second time.
    Other,
}

impl TransferState {
    /// Classifies the state of a `transfer` that was decoded from `frame`.
    #[inline]
    pub(crate) fn of(transfer: &Transfer<'_>, frame: &[u8]) -> Self {
        match &transfer.state {
            None => Self::None,
            Some(DeliveryState::Transactional(TransactionalState {
                txn_id,
                outcome: None,
            })) => Self::InTransaction(Part::of(frame, txn_id)),
            Some(_) => Self::Other,
        }
    }
}

impl Emit {
    /// Builds the event. `frame` must be the frame that caused it, and may be empty for a failure
    /// or a drain.
    pub(crate) fn event<'i>(self, frame: &'i [u8], limits: &Limits) -> Event<'i> {
        let body = frame_body(frame);

        /// Decodes a performative that has already been decoded successfully.
        macro_rules! decode_again {
            ($of:ident) => {
                $of::decode(body, limits)
                    .expect("decoded before the event was made")
                    .0
            };
        }

        match self {
            Emit::SaslInit => {
                let init = decode_again!(SaslInit);
                Event::SaslInit {
                    mechanism: init.mechanism,
                    initial_response: init.initial_response,
                    hostname: init.hostname,
                }
            }
            Emit::SaslResponse => Event::SaslResponse(decode_again!(SaslResponse).response),
            Emit::SaslMechanisms => Event::SaslMechanisms(MechanismsFrame::new(body, limits)),
            Emit::SaslChallenge => Event::SaslChallenge(decode_again!(SaslChallenge).challenge),
            Emit::SaslOutcome => {
                let outcome = decode_again!(SaslOutcome);
                Event::SaslOutcome {
                    code: outcome.code,
                    additional_data: outcome.additional_data,
                }
            }
            Emit::Opened => Event::Opened(OpenFrame::new(body, limits)),
            Emit::SessionBegun { session, by_peer } => Event::SessionBegun {
                session,
                by_peer,
                frame: BeginFrame::new(body, limits),
            },
            Emit::SessionEnded {
                session,
                token,
                answered,
            } => Event::SessionEnded {
                session,
                token,
                error: decode_again!(End).error,
                answered,
            },
            Emit::SessionFailed {
                session,
                token,
                fault,
            } => Event::SessionFailed {
                session,
                token,
                fault,
            },
            Emit::Attach {
                session,
                link,
                token,
                role,
                answer,
                refused,
                stolen,
            } => Event::Attach(AttachEvent {
                session,
                link,
                token,
                role,
                answer,
                refused,
                stolen,
                frame: AttachFrame::new(body, limits),
            }),
            Emit::Detached {
                link,
                token,
                answered,
                midway,
            } => {
                let detach = decode_again!(Detach);
                Event::Detached {
                    link,
                    token,
                    closed: detach.closed,
                    error: detach.error,
                    answered,
                    midway,
                }
            }
            Emit::LinkFailed { link, token, fault } => Event::LinkFailed { link, token, fault },
            Emit::Credit {
                link,
                token,
                credit,
                drain,
                window_opened,
            } => Event::Credit {
                link,
                token,
                credit,
                drain,
                window_opened,
                frame: FlowFrame::new(body, limits),
            },
            Emit::SenderFlow {
                link,
                token,
                available,
                drained,
                window_opened,
            } => Event::SenderFlow {
                link,
                token,
                available,
                drained,
                window_opened,
                frame: FlowFrame::new(body, limits),
            },
            Emit::Drained { link, token } => Event::Drained { link, token },
            Emit::SessionFlow {
                session,
                token,
                window_opened,
            } => Event::SessionFlow {
                session,
                token,
                window_opened,
                frame: FlowFrame::new(body, limits),
            },
            Emit::Transfer(transfer) => transfer.event(frame, limits),
            Emit::Disposition {
                session,
                ours,
                count,
                is_accepted,
            } => Event::Disposition {
                session,
                ours,
                state: if is_accepted {
                    Some(DeliveryState::Accepted)
                } else {
                    decode_again!(Disposition).state
                },
                count,
            },
            Emit::Closed { answered } => Event::Closed {
                error: decode_again!(Close).error,
                answered,
            },
        }
    }
}
