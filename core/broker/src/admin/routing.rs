//! Commands about forwarding rules, on the registry.

use super::{Executor, Step, conflict, invalid, missing};
use crate::command::{Reply, RoutingCommand, RoutingReply, TopicReply};
use crate::error::{Error, ErrorKind};
use crate::mail::{CommandStep, Kind, Principal};
use crate::topology::Rule;
use packhorse_access::Role;

fn wrap(reply: RoutingReply) -> Reply {
    Reply::Topics(TopicReply::Routing(reply))
}

impl Executor<'_> {
    pub(super) fn run_routing_command(&mut self, id: u64, user: &Principal, command: RoutingCommand) -> Step {
        if self.cx.access.role(user) != Some(Role::Admin) {
            return Err(Error::new(ErrorKind::Unauthorized, "this command needs the role admin").into());
        }
        let rules = self.topology.forwarding();
        let reply = match command {
            RoutingCommand::RuleList => return Ok(Some(wrap(RoutingReply::Rules(rules.definitions().collect())))),
            RoutingCommand::RulePut(definition) => {
                let (name, rule) =
                    (&definition.name, Rule::new(&definition).map_err(|why| invalid("invalid-rule", why))?);
                rules.check(name, &rule).map_err(|why| conflict("rule-conflict", why))?;
                let reply = RoutingReply::Rule(rule.definition(name), rules.get(name).is_none());
                self.topology.define_route(self.cx, Kind::Forward, name, Some(rule.encode()));
                self.cx.outbox.info(format!("forwarding rule {name:?} defined"));
                reply
            }
            RoutingCommand::RuleDelete(name) => {
                let absent = || missing("rule-not-found", format!("there is no forwarding rule {name:?}"));
                let reply = RoutingReply::Rule(rules.get(&name).ok_or_else(absent)?.definition(&name), false);
                self.topology.define_route(self.cx, Kind::Forward, &name, None);
                self.cx.outbox.info(format!("forwarding rule {name:?} deleted"));
                reply
            }
        };
        self.continue_when_defined(CommandStep::Reply(wrap(reply)).of(id))
    }
}
