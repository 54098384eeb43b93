//! `packhorse tx prepare`: prepares a branch and disconnects, like a transaction manager that
//! crashes. Operators use it to practice resolving in-doubt branches.

use crate::client::amqp;
use crate::client::options::Amqp;
use crate::commands::parsers::pairs;
use crate::output::format::quoted;
use crate::{CommandResult, End};
use clap::Args;
use packhorse_client::{Address, Error, XaSession};
use packhorse_client_core::{Body, Draft};
use packhorse_model::Xid;
use std::time::Duration;

/// A branch for a rehearsal.
#[derive(Args)]
pub(crate) struct Prepare {
    /// XID of the branch
    #[arg(allow_hyphen_values = true)]
    pub(crate) xid: String,
    /// Send a message in the branch; may be repeated
    #[arg(long, value_name = "ADDRESS=TEXT")]
    pub(crate) send: Vec<String>,
    /// Receive one message in the branch; may be repeated
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) receive: Vec<String>,
    #[command(flatten)]
    pub(crate) amqp: Amqp,
}

/// Time allowed for each step.
const TIMEOUT: Duration = Duration::from_secs(10);
const XAER_RMFAIL: i32 = -7;
const XAER_DUPID: i32 = -8;

pub(super) fn run(args: &Prepare) -> CommandResult {
    let xid =
        Xid::parse(&args.xid).map_err(|error| End::Usage(format!("{}: {error}", args.xid)))?;
    if args.send.is_empty() && args.receive.is_empty() {
        return Err(End::Usage(
            "the branch needs work; use --send ADDRESS=TEXT, --receive ADDRESS, or both".into(),
        ));
    }

    let sends = pairs("send", "ADDRESS=TEXT", &args.send)?;
    let branch = packhorse_client::Xid::new(xid.format_id(), xid.global(), xid.qualifier())?;

    amqp::run(
        &args.amqp,
        Some(amqp::container_id("prepare")),
        async |connection| {
            let session = step("credit on the coordinator link", connection.xa_session()).await?;
            step("response", session.start(&branch)).await?;
            for (address, text) in sends {
                send(&session, address, text).await?;
            }
            for address in &args.receive {
                let consumer =
                    session.consumer_with(Address::verbatim(address), amqp::consumer_options());
                step(&format!("message from {address}"), async {
                    consumer.await?.receive().await
                })
                .await?;
            }

            step("response", session.end(&branch)).await?;
            step("response", session.prepare(&branch)).await?;
            amqp::close(connection).await
        },
    )?;

    outln!(
        "branch {xid} is prepared, and now in doubt: packhorse tx show {}",
        quoted(&xid.to_string())
    );
    Ok(())
}

async fn send(session: &XaSession, address: &str, text: &str) -> CommandResult {
    let message = amqp::encode(&Draft {
        durable: Some(true),
        ..Draft::new(Body::Text(text))
    })?;
    let send = async {
        session
            .producer(Address::verbatim(address))
            .await?
            .send(message)
            .await
    };
    step(
        &format!("credit for {address} (the queue or the data disk may be full)"),
        send,
    )
    .await
}

/// Awaits a call. `what` names what is missing if it times out.
async fn step<T>(what: &str, call: impl Future<Output = Result<T, Error>>) -> Result<T, End> {
    let Ok(result) = tokio::time::timeout(TIMEOUT, call).await else {
        let seconds = TIMEOUT.as_secs();
        return Err(End::Refused(format!(
            "received no {what} within {seconds} s; the branch was not prepared and is rolled back"
        )));
    };

    result.map_err(|error| match error.xa_code() {
        None | Some(XAER_RMFAIL) => error.into(),
        Some(code) => {
            let advice =
                "; a branch with this xid already exists: choose another, or see packhorse tx list";
            let advice = if code == XAER_DUPID { advice } else { "" };
            End::Refused(format!("XA error {code}: {}{advice}", amqp::cause(&error)))
        }
    })
}
