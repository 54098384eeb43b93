//! The stand-in broker's forwarding rules, exchanges and policies.

use packhorse_broker::{
    PolicyCommand, PolicyDefinition, PolicyReply, Reply, RoutingCommand, RoutingReply,
};

pub(crate) fn play(command: RoutingCommand) -> Reply {
    Reply::Routing(match command {
        RoutingCommand::RuleList => RoutingReply::Rules(Vec::new()),
        RoutingCommand::RulePut(rule) => RoutingReply::Rule(rule, true),
        RoutingCommand::RuleDelete(_) => RoutingReply::Rule(Default::default(), false),
        RoutingCommand::ExchangeList(..) => RoutingReply::Exchanges(Vec::new()),
        RoutingCommand::ExchangePut(exchange) => RoutingReply::Exchange(exchange, true),
        RoutingCommand::ParameterList => RoutingReply::Parameters(Vec::new()),
        RoutingCommand::ParameterPut(parameter) => RoutingReply::Parameter(parameter, true),
        RoutingCommand::ParameterDelete(_) => RoutingReply::Parameter(Default::default(), false),
        RoutingCommand::HostList => RoutingReply::Hosts(Vec::new()),
        RoutingCommand::HostPut(_) | RoutingCommand::HostDelete(_) => {
            let mut host = packhorse_broker::VirtualHost::default();
            host.metadata.description = "The shop".into();
            host.metadata.tags = vec!["eu".into()];
            RoutingReply::Host(host, false)
        }
        RoutingCommand::Route(..) => RoutingReply::Queues(Vec::new()),
        RoutingCommand::BindingsTo(..) => RoutingReply::Bindings(Vec::new()),
        RoutingCommand::Declarations(names) => RoutingReply::Declarations(vec![None; names.len()]),
        RoutingCommand::ExchangeGet(_) | RoutingCommand::ExchangeDelete(_) => {
            let mut exchange = packhorse_broker::ExchangeDefinition::default();
            let team = packhorse_broker::Argument::Text("sales".into());
            exchange.ignored_arguments.insert("team".into(), team);
            RoutingReply::Exchange(exchange, false)
        }
        RoutingCommand::Policies(command) => RoutingReply::Policies(play_policies(command)),
        _ => RoutingReply::Bindings(vec![Default::default()]),
    })
}

fn play_policies(command: PolicyCommand) -> PolicyReply {
    let definition = match command {
        PolicyCommand::Put(definition) => definition,
        PolicyCommand::Get(id) | PolicyCommand::Delete(id) => {
            Box::new(PolicyDefinition::new(id, "#", false))
        }
        PolicyCommand::OfQueues(names) | PolicyCommand::OfExchanges(names) => {
            return PolicyReply::Applied(vec![Default::default(); names.len()]);
        }
        _ => return PolicyReply::List(Vec::new()),
    };
    PolicyReply::Policy {
        definition,
        is_new: false,
    }
}

/// Returns the body that a request needs.
pub(crate) fn body(method: &str, path: &str) -> Option<&'static str> {
    match method {
        "put" if path.contains("/forwards/") => Some(r#"{"from": "a", "to": "b"}"#),
        "put" if path.contains("/policies/") => Some(r#"{"match": "a"}"#),
        "put" if path.contains("/exchanges/") => Some(r#"{"ignored_arguments": {"team": "a"}}"#),
        "post" if path.contains("/exchanges/") => Some(r#"{"destination": "q"}"#),
        _ => None,
    }
}
