//! Checks and records changes of exchanges and bindings, on the registry.
//!
//! Some error texts here begin with RabbitMQ's exact words, because client libraries and
//! applications match on them.

use super::{Rule, Topology};
use crate::context::Context;
use crate::error::{Error, ErrorKind};
use crate::mail::{ExchangeChange, Principal};
use packhorse_access::Right;
use packhorse_catalog::{Exchange, ExchangeBinding, ExchangeKind, Kind};
use packhorse_content::table::Table;
use packhorse_lane::wire::Wire;
use packhorse_model::{
    Address, DuplicateId, FullName, Host, QueueKind, QueueName, is_system_queue,
};
use std::sync::Arc;

const MAX_EXCHANGES: usize = 100_000;
/// Limit on the estimated memory of all bindings, on each shard.
const MAX_BINDING_BYTES: usize = 256 << 20;
const MAX_ARGUMENT_BYTES: usize = 2048;

/// Changes exchanges and bindings.
pub struct ExchangeEditor<'a> {
    /// The shard's context.
    pub cx: &'a mut Context,
    /// The shard's destinations and routes.
    pub topology: &'a mut Topology,
}

/// Formats a queue's or exchange's full name as RabbitMQ's errors do: `'NAME' in vhost 'HOST'`.
pub fn located(name: &str) -> String {
    format!(
        "'{}' in vhost '{}'",
        FullName::parse(name).local().escape_debug(),
        Host::of(name).name().escape_debug()
    )
}

fn check_same_host(from: &str, to: &str) -> Result<(), Error> {
    if Host::of(from) == Host::of(to) {
        return Ok(());
    }
    Err(Error::new(
        ErrorKind::Invalid,
        format!("exchange {} cannot route to {}", located(from), located(to)),
    ))
}

/// Returns the error for an exchange or queue that does not exist.
pub fn missing(what: &str, name: &str) -> Error {
    Error::new(ErrorKind::NotFound, format!("no {what} {}", located(name)))
}

/// Fails if the `received` value of a field in a declaration differs from the `current` value.
pub fn check_equivalent(
    what: &str,
    name: &str,
    field: &str,
    [received, current]: [Option<impl ToString>; 2],
) -> Result<(), Error> {
    let [received, current] = [received, current]
        .map(|value| value.map_or("none".into(), |value| format!("'{}'", value.to_string())));
    if received == current {
        return Ok(());
    }

    let text = format!(
        "inequivalent arg '{field}' for {what} {}: received {received} but current is {current}",
        located(name)
    );
    Err(Error::new(ErrorKind::Invalid, text))
}

/// Fails at the first property in which a declaration differs from the existing exchange.
fn check_redeclaration(name: &str, new: &Exchange, old: &Exchange) -> Result<(), Error> {
    let check_text =
        |field, values: [Option<&str>; 2]| check_equivalent("exchange", name, field, values);
    let check_flag =
        |field, values: [bool; 2]| check_equivalent("exchange", name, field, values.map(Some));
    let type_of = |exchange: &Exchange| {
        if exchange.delays {
            "x-delayed-message"
        } else {
            exchange.kind.name()
        }
    };

    check_text("type", [Some(type_of(new)), Some(type_of(old))])?;
    check_text(
        "x-delayed-type",
        [Some(new.kind.name()), Some(old.kind.name())],
    )?;
    check_flag("durable", [new.durable, old.durable])?;
    check_flag("auto_delete", [new.auto_delete, old.auto_delete])?;
    check_flag("internal", [new.internal, old.internal])?;
    check_text(
        "alternate-exchange",
        [new.alternate.as_deref(), old.alternate.as_deref()],
    )
}

fn check_not_default(name: &str) -> Result<(), Error> {
    if FullName::parse(name).local().is_empty() {
        Err(Error::new(
            ErrorKind::Unauthorized,
            "operation not permitted on the default exchange",
        ))
    } else {
        Ok(())
    }
}

fn check_not_reserved(name: &str) -> Result<(), Error> {
    let local = FullName::parse(name).local();
    if local.starts_with("amq.") {
        return Err(Error::new(
            ErrorKind::Unauthorized,
            format!("exchange name '{local}' contains reserved prefix 'amq.*'"),
        ));
    }
    check_not_default(name)
}

/// Fails if a binding of a headers exchange has an unknown `x-match`.
fn check_match_mode(binding: &ExchangeBinding) -> Result<(), Error> {
    let Some(mode) = Table(&binding.arguments).get("x-match") else {
        return Ok(());
    };
    let mode = mode.as_text().unwrap_or_default();
    if matches!(mode, "all" | "any" | "all-with-x" | "any-with-x") {
        return Ok(());
    }

    let text = format!("x-match must be all, any, all-with-x or any-with-x, got '{mode:.40}'");
    Err(Error::new(ErrorKind::Invalid, text))
}

/// Returns the name of a binding's record in the catalog, which is a hash of the binding.
fn record_name(binding: &ExchangeBinding) -> String {
    format!(
        "{:032x}",
        u128::from_be_bytes(DuplicateId::of(&binding.encode()).0)
    )
}

impl ExchangeEditor<'_> {
    /// Carries out a request, if the user is permitted to make it.
    pub fn change(&mut self, user: &Principal, change: ExchangeChange) -> Result<(), Error> {
        match change {
            ExchangeChange::Inspect(name) => {
                check_not_default(&name)?;
                self.authorize_any(user, &name)?;
                self.find(&name).map(drop)
            }
            ExchangeChange::Declare(name, exchange) => self.declare(user, &name, exchange),
            ExchangeChange::Delete { name, if_unused } => self.delete(user, &name, if_unused),
            ExchangeChange::Bind(binding) => {
                self.authorize_binding(user, &binding)?;
                self.bind(&binding)
            }
            ExchangeChange::Unbind(binding) => {
                self.authorize_binding(user, &binding)?;
                self.unbind(vec![binding.into()]);
                Ok(())
            }
        }
    }

    fn delete(&mut self, user: &Principal, name: &str, if_unused: bool) -> Result<(), Error> {
        check_not_reserved(name)?;

        // A user without the right to delete may still delete an exchange that this user has
        // created, or one that does not exist. That requires the right to create.
        if let Err(error) = self.cx.access.authorize(user, Right::Delete, name) {
            let user_name = user.user().map(|name| &**name);
            if let Ok(exchange) = self.find(name)
                && exchange.creator.as_deref() != user_name
            {
                return Err(error.into());
            }
            self.cx.access.authorize(user, Right::Create, name)?;
        }

        if if_unused && self.has_bindings(name) {
            let text = format!("exchange {} in use", located(name));
            return Err(Error::new(ErrorKind::Invalid, text));
        }

        let bindings = self.remove(name);
        self.unbind(bindings);
        Ok(())
    }

    fn has_bindings(&self, source: &str) -> bool {
        self.topology
            .exchanges
            .bindings_from(source)
            .next()
            .is_some()
    }

    /// Fails unless the user has at least one right on `name`. Any right is enough to learn whether
    /// the name exists, and to declare it again.
    pub fn authorize_any(&self, user: &Principal, name: &str) -> Result<(), Error> {
        if self.cx.access.rights(user, name).is_empty() {
            // This check fails, and provides the error.
            self.cx.access.authorize(user, Right::Create, name)?;
        }
        Ok(())
    }

    fn find(&self, name: &str) -> Result<&Exchange, Error> {
        self.topology
            .exchanges
            .all()
            .get(name)
            .ok_or_else(|| missing("exchange", name))
    }

    fn declare(&mut self, user: &Principal, name: &str, new: Exchange) -> Result<(), Error> {
        self.authorize_any(user, name)?;
        if let Ok(old) = self.find(name) {
            return check_redeclaration(name, &new, old);
        }

        check_not_reserved(name)?;
        self.cx
            .access
            .authorize(user, Right::Create, QueueName::new(name)?.as_str())?;
        self.topology.hosts.limits_for(self.cx, name)?;

        if let Some(alternate) = &new.alternate {
            check_not_default(alternate)?;
            check_same_host(name, alternate)?;
            self.cx.access.authorize(user, Right::Receive, name)?;
            self.cx
                .access
                .authorize_route(user, QueueName::new(alternate)?.as_str())?;
        }

        if self.topology.exchanges.all().len() >= MAX_EXCHANGES {
            return Err(Error::new(
                ErrorKind::Limit,
                format!("cannot create exchange '{name}': there can be at most {MAX_EXCHANGES}"),
            ));
        }

        let exchange = Exchange {
            creator: user.user().map(Arc::to_string),
            ..new
        };
        self.create(Kind::Exchange, name, exchange.encode())
    }

    fn create(&mut self, kind: Kind, name: &str, value: Vec<u8>) -> Result<(), Error> {
        if self.cx.storage.pressure().low_space {
            return Err(Error::disk_full());
        }
        self.topology.define_route(self.cx, kind, name, Some(value));
        Ok(())
    }

    fn authorize_binding(&self, user: &Principal, binding: &ExchangeBinding) -> Result<(), Error> {
        check_not_default(&binding.source)?;
        check_not_default(&binding.destination)?;
        check_same_host(&binding.source, &binding.destination)?;
        self.cx
            .access
            .authorize(user, Right::Receive, &binding.source)?;
        Ok(self.cx.access.authorize_route(user, &binding.destination)?)
    }

    fn bind(&mut self, binding: &ExchangeBinding) -> Result<(), Error> {
        let kind = self.find(&binding.source)?.kind;
        let to = &binding.destination;
        let name = record_name(binding);
        let queue = self
            .topology
            .directory
            .by_name(to)
            .filter(|queue| queue.id.kind() == QueueKind::Queue && !queue.id.is_transient());
        if binding.to_exchange {
            self.find(to)?;
        } else if queue.is_none() || is_system_queue(to) {
            return Err(missing("queue", to));
        }

        if kind == ExchangeKind::Headers {
            check_match_mode(binding)?;
        }

        let exists = self.cx.catalog.value(Kind::Binding, &name).is_some();
        if exists {
            return Ok(());
        }

        self.check_binding_size(binding)?;
        self.create(Kind::Binding, &name, binding.encode())
    }

    /// Fails if a new binding is too large, by itself or together with all others.
    fn check_binding_size(&self, binding: &ExchangeBinding) -> Result<(), Error> {
        let invalid = |text: String| Err(Error::new(ErrorKind::Invalid, text));
        let to = &binding.destination;

        if binding.arguments.len() > MAX_ARGUMENT_BYTES {
            return invalid(format!(
                "the arguments of a binding must have at most {MAX_ARGUMENT_BYTES} bytes, got {}",
                binding.arguments.len()
            ));
        }
        if self.topology.exchanges.binding_bytes() + binding.weight() > MAX_BINDING_BYTES {
            return invalid(format!(
                "cannot bind '{to}': all bindings together can take at most {MAX_BINDING_BYTES} bytes"
            ));
        }
        Ok(())
    }

    /// Deletes a record. Returns whether it existed.
    fn erase(&mut self, kind: Kind, name: &str) -> bool {
        let exists = self.cx.catalog.value(kind, name).is_some();
        if exists {
            self.topology.define_route(self.cx, kind, name, None);
        }
        exists
    }

    /// Removes an exchange. Returns the bindings from and to it, which the caller must remove.
    fn remove(&mut self, name: &str) -> Vec<Arc<ExchangeBinding>> {
        self.erase(Kind::Exchange, name);

        let exchanges = &self.topology.exchanges;
        let is_exchange = true;
        let outgoing = exchanges.bindings_from(name);
        let incoming = exchanges.bindings_to(name, is_exchange);
        outgoing.chain(incoming).cloned().collect()
    }

    /// Removes bindings, and the auto-delete exchanges that they leave unused.
    fn unbind(&mut self, mut bindings: Vec<Arc<ExchangeBinding>>) {
        while let Some(binding) = bindings.pop() {
            let existed = self.erase(Kind::Binding, &record_name(&binding));
            if !existed {
                continue;
            }

            let is_auto_delete = self
                .find(&binding.source)
                .is_ok_and(|source| source.auto_delete);
            if is_auto_delete && !self.has_bindings(&binding.source) {
                bindings.extend(self.remove(&binding.source));
            }
        }
    }

    /// Removes a virtual host that has no queues. Also removes its exchanges, and its addresses
    /// from the forwarding rules.
    pub fn remove_host(&mut self, prefix: &str) {
        let names = self
            .topology
            .exchanges
            .all()
            .range(Arc::<str>::from(prefix)..)
            .map(|(name, _)| name.clone());
        for name in Vec::from_iter(names.take_while(|name| FullName::parse(name).is_in(prefix))) {
            let bindings = self.remove(&name);
            self.unbind(bindings);
        }

        self.remove_forwarding(prefix);
        self.erase(Kind::VirtualHost, &Host::of(prefix).name());
    }

    /// Removes the rules whose source is in a virtual host, and that host's addresses from the
    /// other rules.
    fn remove_forwarding(&mut self, prefix: &str) {
        let is_in_host = |text: &str| {
            Address::parse(text)
                .is_ok_and(|address| FullName::parse(address.name().as_str()).is_in(prefix))
        };

        for mut rule in Vec::from_iter(self.topology.forwarding().definitions()) {
            let targets = rule.to.len();
            rule.to.retain(|to| !is_in_host(to));

            if is_in_host(&rule.from) || rule.to.is_empty() {
                self.erase(Kind::Forward, &rule.name);
                self.cx.outbox.info(format!(
                    "forwarding rule {:?} deleted with its virtual host",
                    rule.name
                ));
            } else if rule.to.len() < targets {
                let rest = Rule::new(&rule).expect("a rule stays valid with fewer targets");
                self.topology
                    .define_route(self.cx, Kind::Forward, &rule.name, Some(rest.encode()));
            }
        }
    }

    /// Removes the declaration and the bindings of a queue that is gone.
    pub fn forget_queue(&mut self, name: &str) {
        self.erase(Kind::DeclaredQueue, name);
        self.unbind_queue(name);
    }

    /// Removes all bindings to a queue.
    pub fn unbind_queue(&mut self, name: &str) {
        let is_exchange = false;
        let bindings = self.topology.exchanges.bindings_to(name, is_exchange);
        self.unbind(bindings.cloned().collect());
    }
}
