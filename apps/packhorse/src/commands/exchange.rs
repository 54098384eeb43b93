//! `packhorse exchange`.

use crate::CommandResult;
use crate::client::http::{Answer, Method, body, get, request};
use crate::client::options::Online;
use crate::client::paging::Paging;
use crate::client::url::{encode, query};
use crate::commands::parsers::assignment;
use crate::output::escape;
use crate::output::format::text;
use clap::{Args, Subcommand};
use packhorse_api::routing::{
    Binding, BindingPage, Exchange, ExchangeArguments, ExchangePage, Route,
};

const PATH: &str = "/api/v1/exchanges";

#[derive(Subcommand)]
pub(crate) enum ExchangeVerb {
    /// List exchanges
    List(Paging),
    /// Create an exchange; succeeds if it already exists with the same properties
    Create {
        #[command(flatten)]
        exchange: Named,
        /// How it routes: direct, fanout, topic, headers or x-consistent-hash
        #[arg(long = "type", value_name = "TYPE", default_value = "direct")]
        kind: String,
        /// Delay messages by the milliseconds in their header x-delay
        #[arg(long)]
        delayed: bool,
        /// Refuse messages from clients
        #[arg(long)]
        internal: bool,
        /// Exchange for the messages that match no binding
        #[arg(long, value_name = "EXCHANGE")]
        alternate: Option<String>,
        /// For x-consistent-hash: hash this header instead of the routing key
        #[arg(long, value_name = "NAME")]
        hash_header: Option<String>,
        /// For x-consistent-hash: hash message_id, correlation_id or timestamp instead
        #[arg(long, value_name = "NAME")]
        hash_property: Option<String>,
    },
    /// Delete an exchange and its bindings
    Delete(Named),
    /// List the bindings from an exchange
    Bindings {
        /// Name of the exchange
        name: String,
        #[command(flatten)]
        list: Paging,
    },
    /// Bind a queue or another exchange to an exchange
    Bind(Bound),
    /// Remove a binding
    Unbind(Bound),
    /// Show which queues a message would reach
    Explain {
        #[command(flatten)]
        exchange: Named,
        /// Routing key of the message
        #[arg(long, value_name = "KEY")]
        routing_key: Option<String>,
        /// A text header of the message; may be repeated
        #[arg(long, value_name = "NAME=VALUE", value_parser = assignment)]
        header: Vec<(String, String)>,
    },
}

#[derive(Args)]
pub(crate) struct Named {
    /// Name of the exchange
    name: String,
    #[command(flatten)]
    online: Online,
}

#[derive(Args)]
pub(crate) struct Bound {
    #[command(flatten)]
    source: Named,
    /// Queue that gets the messages
    destination: String,
    /// The destination is an exchange
    #[arg(long)]
    to_exchange: bool,
    /// Routing key; for a topic exchange a pattern, and for x-consistent-hash a weight
    #[arg(long, value_name = "KEY")]
    routing_key: Option<String>,
    /// For a headers exchange: a header to match, or x-match=any; may be repeated
    #[arg(long, value_name = "NAME=VALUE", value_parser = assignment)]
    header: Vec<(String, String)>,
}

impl Named {
    fn change(&self, method: Method, body: &str, done: &str) -> CommandResult {
        request(
            &self.online,
            method,
            &format!("{PATH}/{}", encode(&self.name)),
            body,
            |exchange: Answer<Exchange>| {
                outln!(
                    "exchange {} {}",
                    escape(&exchange.body.name),
                    if exchange.status == 201 {
                        "created"
                    } else {
                        done
                    }
                );
            },
        )
    }
}

impl Bound {
    fn change(self, action: &str, done: &str) -> CommandResult {
        let Bound {
            source: Named { name, online },
            destination,
            to_exchange,
            routing_key,
            header,
        } = self;
        let binding = Binding {
            destination,
            to_exchange: Some(to_exchange),
            key: routing_key,
            arguments: Some(
                header
                    .into_iter()
                    .map(|(name, text)| (name, text.into()))
                    .collect(),
            ),
        };

        request(
            &online,
            Method::POST,
            &format!("{PATH}/{}/{action}", encode(&name)),
            &body(&binding),
            |binding: Answer<Binding>| {
                outln!(
                    "{} {done} {}",
                    escape(&binding.body.destination),
                    escape(&name)
                );
            },
        )
    }
}

pub(crate) fn run(verb: ExchangeVerb) -> CommandResult {
    match verb {
        ExchangeVerb::List(list) => list.print::<ExchangePage>(
            PATH,
            &[],
            &["EXCHANGE", "TYPE", "DELAYED", "INTERNAL", "ALTERNATE"],
            |exchange| {
                cells![
                    exchange.name,
                    exchange.kind,
                    exchange.delayed,
                    exchange.internal,
                    exchange.alternate
                ]
            },
        ),

        ExchangeVerb::Create {
            exchange,
            kind,
            delayed,
            internal,
            alternate,
            hash_header,
            hash_property,
        } => {
            let arguments = ExchangeArguments {
                kind: Some(kind),
                delayed: Some(delayed),
                durable: None,
                auto_delete: None,
                internal: Some(internal),
                alternate,
                hash_header,
                hash_property,
                ignored_arguments: None,
            };
            exchange.change(Method::PUT, &body(&arguments), "exists")
        }
        ExchangeVerb::Delete(exchange) => exchange.change(Method::DELETE, "", "deleted"),

        ExchangeVerb::Bindings { name, list } => list.print::<BindingPage>(
            &format!("{PATH}/{}/bindings", encode(&name)),
            &[],
            &["DESTINATION", "KIND", "KEY", "HEADERS"],
            binding_row,
        ),
        ExchangeVerb::Explain {
            exchange,
            routing_key,
            header,
        } => explain(&exchange, routing_key.as_deref(), header),
        ExchangeVerb::Bind(binding) => binding.change("bind", "bound to"),
        ExchangeVerb::Unbind(binding) => binding.change("unbind", "unbound from"),
    }
}

fn binding_row(binding: &Binding) -> Vec<String> {
    let kind = if binding.to_exchange == Some(true) {
        "exchange"
    } else {
        "queue"
    };
    let headers: Vec<_> = binding
        .arguments
        .iter()
        .flatten()
        .map(|(name, value)| format!("{name}={}", text(value)))
        .collect();
    cells![binding.destination, kind, binding.key, headers.join(" ")]
}

fn explain(
    exchange: &Named,
    routing_key: Option<&str>,
    headers: Vec<(String, String)>,
) -> CommandResult {
    let headers = serde_json::Value::from_iter(headers).to_string();
    let query = query(&[("key", routing_key), ("headers", Some(&headers))]);
    let path = format!("{PATH}/{}/explain{query}", encode(&exchange.name));

    get(&exchange.online, &path, |answer: Answer<Route>| {
        let route = answer.body;
        outln!("{}", escape(&route.explanation));
        if route.queues.len() > 1 {
            for queue in &route.queues {
                outln!("  {}", escape(queue));
            }
        }
    })
}
