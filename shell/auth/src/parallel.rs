//! Runs a slow function on a few items at once.

use std::panic::resume_unwind;
use std::thread;

/// Returns the result for each item, in order. The calling thread takes the first item, and any for
/// which no thread can be started.
pub(crate) fn map<T: Sync, R: Send>(items: &[T], function: impl Fn(&T) -> R + Sync) -> Vec<R> {
    let Some((first, others)) = items.split_first() else {
        return Vec::new();
    };

    thread::scope(|scope| {
        let mut threads = Vec::new();
        for item in others {
            // The thread's name decides whether a panic ends the process.
            let name = thread::current().name().unwrap_or_default().to_owned();
            let builder = thread::Builder::new().name(name);
            threads.push(builder.spawn_scoped(scope, || function(item)));
        }

        let mut results = vec![function(first)];
        for (item, thread) in others.iter().zip(threads) {
            results.push(match thread {
                Ok(thread) => thread.join().unwrap_or_else(|panic| resume_unwind(panic)),
                Err(_) => function(item),
            });
        }
        results
    })
}
