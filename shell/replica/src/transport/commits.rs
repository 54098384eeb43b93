//! Lets followers learn of a commit with the next entries.
//!
//! Raft announces each commit with a request of its own, which would double the messages between
//! members. No client waits for it, and the next request carries the same commit or a later one.

use futures_util::{Stream, StreamExt, stream};
use openraft::raft::AppendEntriesRequest;
use packhorse_consensus::types::Types;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// How long a request without entries waits for another one that replaces it.
const DELAY: Duration = Duration::from_millis(20);

type Request = AppendEntriesRequest<Types>;

/// Omits each request without entries that another follows within [`DELAY`].
pub(super) fn merge<S>(input: S) -> impl Stream<Item = Request>
where
    S: Stream<Item = Request> + Unpin,
{
    merge_by(input, |request| request.entries.is_empty())
}

fn merge_by<S>(input: S, is_empty: fn(&S::Item) -> bool) -> impl Stream<Item = S::Item>
where
    S: Stream + Unpin,
{
    let is_first = true;
    stream::unfold(
        (input.fuse(), is_first),
        move |(mut input, is_first)| async move {
            let mut request = input.next().await?;

            // The first request finds out where the follower's log ends, and Raft waits for that.
            let deadline = Instant::now() + DELAY;
            while !is_first
                && is_empty(&request)
                && Instant::now() < deadline
                && let Ok(Some(next)) = timeout_at(deadline, input.next()).await
            {
                request = next;
            }
            Some((request, (input, false)))
        },
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::sleep;

    /// Sends each request after its pause in milliseconds. Even numbers stand for empty requests.
    async fn merged(requests: &[(u64, u32)]) -> Vec<u32> {
        let input = stream::iter(requests).then(async |&(pause_ms, request)| {
            sleep(Duration::from_millis(pause_ms)).await;
            request
        });
        let output = merge_by(Box::pin(input), |request| request % 2 == 0);
        output.collect().await
    }

    #[tokio::test(start_paused = true)]
    async fn entries_replace_the_empty_requests_before_them() {
        let requests = [(0, 1), (1, 2), (1, 4), (1, 5), (1, 7)];
        assert_eq!(merged(&requests).await, [1, 5, 7]);
    }

    #[tokio::test(start_paused = true)]
    async fn the_first_and_the_last_request_are_always_sent() {
        assert_eq!(merged(&[(0, 0), (1, 1), (1, 2)]).await, [0, 1, 2]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_series_of_commits_is_not_postponed_forever() {
        let requests = [(0, 1), (1, 2), (15, 4), (15, 6), (50, 7)];
        assert_eq!(merged(&requests).await, [1, 4, 6, 7]);
    }
}
