//! Passes a tenure's proposals to Raft, in order and without a gap.

use super::Tenure;
use crate::Raft;
use crate::log::Log;
use openraft::impls::ProgressResponder;
use packhorse_consensus::codec::Codec;
use packhorse_consensus::types::{Proposal, Types};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

/// The pause before refused proposals are repeated, and before a full log is looked at again.
const RETRY: Duration = Duration::from_millis(20);
/// At most this much is proposed and not applied, or a quarter of the log.
const MAX_WINDOW_BYTES: u64 = 8 << 20;

/// Runs until Raft stops. The caller aborts it at the end of the tenure.
pub(crate) async fn run(tenure: Arc<Tenure>, raft: Raft, log: Log) {
    let window_bytes = MAX_WINDOW_BYTES.min(log.layout().capacity_bytes() / 4);
    // The proposals that have yet to be applied, oldest first. The first of them have a result each.
    let mut unapplied = VecDeque::<Proposal>::new();
    let mut results = VecDeque::new();
    let mut sent_bytes = 0;

    loop {
        let is_log_full = log.is_full(tenure.mirror.applied());
        while sent_bytes < window_bytes && !is_log_full {
            if results.len() == unapplied.len() {
                let Some(next) = tenure.take_queued() else {
                    break;
                };
                unapplied.push_back(Proposal(next.to_bytes()));
            }

            let proposal = unapplied[results.len()].clone();
            sent_bytes += proposal.0.len() as u64;
            let (responder, result) = ProgressResponder::<Types, _>::complete_only();
            let write = raft.write(proposal).with_leader(tenure.leader);
            if write.responder(responder).await.is_err() {
                return;
            }
            results.push_back(result);
        }

        let oldest = async {
            match results.front_mut() {
                Some(result) => result.await,
                None => std::future::pending().await,
            }
        };
        let result = tokio::select! {
            result = oldest => result,
            () = tenure.has_queued.notified() => continue,
            () = tokio::time::sleep(RETRY), if is_log_full => continue,
        };

        match result {
            Ok(Ok(_)) => {
                results.pop_front();
                let applied = unapplied.pop_front().expect("each result has a proposal");
                sent_bytes -= applied.0.len() as u64;
            }
            // Raft refuses proposals while its lease has lapsed. It may have accepted later ones,
            // which the mirrors skip.
            Ok(Err(_)) => {
                results.clear();
                sent_bytes = 0;
                tokio::time::sleep(RETRY).await;
            }
            Err(_) => return,
        }
    }
}
