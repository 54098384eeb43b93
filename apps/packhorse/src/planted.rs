//! Selects the planted fault of this process. Such builds exist only to test the harnesses.
//!
//! With the feature `planted`, `PACKHORSE_PLANTED=NAME[:N]` selects the fault at run time. A
//! feature `planted-NAME` fixes it at build time. `packhorse_model::Planted` describes the faults.

use packhorse_model::{Planted, choose_planted};

const VARIABLE: &str = "PACKHORSE_PLANTED";

/// Each fault, and whether its feature is enabled.
const FIXED: [(bool, Planted); Planted::ALL.len()] = [
    (cfg!(feature = "planted-skip-flush"), Planted::SkipFlush),
    (
        cfg!(feature = "planted-confirm-early"),
        Planted::ConfirmEarly,
    ),
    (
        cfg!(feature = "planted-drop-last-record"),
        Planted::DropLastRecord,
    ),
    (
        cfg!(feature = "planted-forget-acknowledgement"),
        Planted::ForgetAcknowledgement,
    ),
    (
        cfg!(feature = "planted-swap-messages"),
        Planted::SwapMessages,
    ),
    (
        cfg!(feature = "planted-redeliver-unflagged"),
        Planted::RedeliverUnflagged,
    ),
    (
        cfg!(feature = "planted-deliver-twice"),
        Planted::DeliverTwice,
    ),
    (
        cfg!(feature = "planted-drop-when-full"),
        Planted::DropWhenFull,
    ),
    (cfg!(feature = "planted-wrong-queue"), Planted::WrongQueue),
    (cfg!(feature = "planted-count-twice"), Planted::CountTwice),
    (
        cfg!(feature = "planted-deliver-to-two"),
        Planted::DeliverToTwo,
    ),
    (cfg!(feature = "planted-leak-credit"), Planted::LeakCredit),
    (
        cfg!(feature = "planted-resurrect-acknowledged"),
        Planted::ResurrectAcknowledged,
    ),
    (cfg!(feature = "planted-show-early"), Planted::ShowEarly),
    (
        cfg!(feature = "planted-forget-dead-letter-half"),
        Planted::ForgetDeadLetterHalf,
    ),
    (
        cfg!(feature = "planted-return-to-tail"),
        Planted::ReturnToTail,
    ),
    (cfg!(feature = "planted-lose-mark"), Planted::LoseMark),
    (cfg!(feature = "planted-forget-count"), Planted::ForgetCount),
    (
        cfg!(feature = "planted-reuse-sequence"),
        Planted::ReuseSequence,
    ),
    (cfg!(feature = "planted-keep-source"), Planted::KeepSource),
    (cfg!(feature = "planted-leak-memory"), Planted::LeakMemory),
    (
        cfg!(feature = "planted-forget-branch"),
        Planted::ForgetBranch,
    ),
    (cfg!(feature = "planted-halve-commit"), Planted::HalveCommit),
    (
        cfg!(feature = "planted-time-out-prepared"),
        Planted::TimeOutPrepared,
    ),
    (
        cfg!(feature = "planted-release-remove"),
        Planted::ReleaseRemove,
    ),
    (cfg!(feature = "planted-store-again"), Planted::StoreAgain),
    (
        cfg!(feature = "planted-forward-twice"),
        Planted::ForwardTwice,
    ),
    (cfg!(feature = "planted-forget-floor"), Planted::ForgetFloor),
    (
        cfg!(feature = "planted-accept-old-epoch"),
        Planted::AcceptOldEpoch,
    ),
    (
        cfg!(feature = "planted-send-before-leave"),
        Planted::SendBeforeLeave,
    ),
    (
        cfg!(feature = "planted-count-restarts"),
        Planted::CountRestarts,
    ),
    (
        cfg!(feature = "planted-ignore-store-clock"),
        Planted::IgnoreStoreClock,
    ),
    (
        cfg!(feature = "planted-route-before-join"),
        Planted::RouteBeforeJoin,
    ),
    (cfg!(feature = "planted-proposal-gap"), Planted::ProposalGap),
    (cfg!(feature = "planted-omit-head"), Planted::OmitHead),
    (
        cfg!(feature = "planted-await-silent-follower"),
        Planted::AwaitSilentFollower,
    ),
];

/// Returns the names of all faults.
pub(crate) fn names() -> Vec<&'static str> {
    Vec::from_iter(Planted::ALL.iter().map(|fault| fault.name()))
}

/// Activates the selected fault and announces it on standard error.
///
/// # Errors
/// The fault is unknown, or more than one is selected.
pub(crate) fn choose() -> Result<(), String> {
    let requested = std::env::var(VARIABLE)
        .ok()
        .filter(|requested| !requested.is_empty());
    let built: Vec<Planted> = FIXED
        .iter()
        .filter(|(fixed, _)| *fixed)
        .map(|(_, fault)| *fault)
        .collect();

    let (fault, one_in) = match (built.as_slice(), requested.as_deref()) {
        ([], None) => {
            errln!("packhorse: A BUILD FOR TESTS: faults can be planted by {VARIABLE}; none is");
            return Ok(());
        }
        ([], Some(requested)) => parse_fault(requested)?,
        ([fault], None) => (*fault, fault.usual()),
        (built, requested) => {
            let built: Vec<&str> = built.iter().map(|fault| fault.name()).collect();
            return Err(format!(
                "one fault at a time: this was built with {}, {VARIABLE} is {:?}",
                built.join(", "),
                requested.unwrap_or("not set")
            ));
        }
    };

    choose_planted(Some(fault), one_in);
    errln!(
        "packhorse: A BUILD FOR TESTS LOSES OR SPOILS MESSAGES: planted {}, one in {one_in}",
        fault.name()
    );
    Ok(())
}

/// Parses `NAME` or `NAME:N`, where the fault occurs once in N opportunities.
fn parse_fault(requested: &str) -> Result<(Planted, u32), String> {
    let (name, one_in) = requested
        .split_once(':')
        .map_or((requested, None), |(name, n)| (name, Some(n)));
    let fault = Planted::named(name).ok_or_else(|| {
        format!(
            "{VARIABLE}={requested}: there is no such fault; there are {}",
            names().join(", ")
        )
    })?;
    let one_in = one_in
        .map_or(Ok(fault.usual()), str::parse)
        .ok()
        .filter(|n| *n > 0);
    Ok((
        fault,
        one_in.ok_or_else(|| {
            format!("{VARIABLE}={requested}: write NAME or NAME:N with N from 1 on")
        })?,
    ))
}
