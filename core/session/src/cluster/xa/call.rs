//! A call about XA branches to another node.

use super::wire::{Request, Response};
use packhorse_engine::gather::Call;
use packhorse_engine::mail::Service;
use packhorse_lane::wire::Wire;

#[derive(Clone, Debug)]
pub(super) struct XaCall {
    pub(super) request: Request,
    pub(super) timeout_ms: u64,
}

impl Call for XaCall {
    const SERVICE: Service = Service::Transactions;
    type Answer = Response;

    fn timeout_ms(&self) -> u64 {
        self.timeout_ms
    }

    fn payload(&self) -> Vec<u8> {
        self.request.encode()
    }

    fn decode_answer(payload: &[u8]) -> Option<Response> {
        Response::decode(payload).ok()
    }
}
