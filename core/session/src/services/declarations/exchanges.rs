//! Runs a client's request about an exchange or a binding.

use super::{answer, editor, success};
use crate::links::Broker;
use packhorse_catalog::Kind;
use packhorse_engine::error::Error;
use packhorse_engine::mail::{
    AgentMail, Body, Declaration, ExchangeChange, LinkRef, Principal, REGISTRY, Requester,
};
use packhorse_engine::storage::Due;
use packhorse_engine::topology::{Outcomes, RouteChange};

pub(super) fn change_exchange(
    broker: &mut Broker<'_>,
    link: LinkRef,
    user: Principal,
    change: ExchangeChange,
) {
    let queue = change.queue();
    let is_own = queue.is_some_and(|queue| broker.cx.catalog.is_own(Kind::Queue, queue));
    if broker.cx.may_await_read_lease() && !is_own {
        let retry = retry_mail(link, user, change);
        return broker.cx.when_current(Due::mail(REGISTRY, retry));
    }
    if queue.is_some_and(|queue| broker.topology.is_reconciling(broker.cx, queue)) {
        let retry = retry_mail(link, user, change);
        return broker.cx.when_replicated(Due::mail(REGISTRY, retry));
    }

    let fail = move |error| answer(Requester::Link(link), Err(error));
    match prepare(broker, link, &user, &change) {
        Ok(prepared) => {
            let outcomes = Outcomes {
                done: success(link),
                retry: retry_mail(link, user, change),
                fail,
            };
            prepared.submit(broker.cx, broker.topology, outcomes);
        }
        Err(error) => broker.cx.when_replicated(fail(error)),
    }
}

fn prepare(
    broker: &mut Broker<'_>,
    link: LinkRef,
    user: &Principal,
    change: &ExchangeChange,
) -> Result<RouteChange, Error> {
    // A missing right is reported ahead of an exclusive queue.
    if let ExchangeChange::Bind(binding) | ExchangeChange::Unbind(binding) = change {
        editor(broker).authorize_binding(user, binding)?;
    }
    if let Some(queue) = change.queue() {
        broker.addresses().check_not_exclusive(link, queue)?;
    }
    editor(broker).prepare(user, change)
}

fn retry_mail(link: LinkRef, user: Principal, change: ExchangeChange) -> Body {
    AgentMail::Declare(link, user, Declaration::Exchange(change)).into()
}
