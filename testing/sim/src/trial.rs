//! Runs one world and catches its panics, so that a panic fails the seed and not the caller.

use crate::coverage::Coverage;
use crate::fault::Kind;
use crate::plan::Settings;
use crate::verdict::{Breach, Totals, Verdict};
use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind, set_hook, take_hook};
use std::sync::Once;

thread_local! {
    /// The panic message of this thread's world, or `None` if the thread is not running a world.
    static PANIC_MESSAGE: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Runs a world, and reports a panic as a breach with the code `panic`. The first call installs a panic hook that
/// suppresses the output of such panics.
pub fn trial(settings: &Settings) -> Verdict {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let usual = take_hook();
        set_hook(Box::new(move |panic| {
            let ours = PANIC_MESSAGE.with_borrow_mut(|message| match message {
                Some(message) => {
                    *message = panic.to_string();
                    true
                }
                None => false,
            });
            if !ours {
                usual(panic);
            }
        }));
    });
    PANIC_MESSAGE.set(Some(String::new()));

    // Unwinding is safe, because a panic drops the whole world.
    let verdict = catch_unwind(AssertUnwindSafe(|| crate::world::run(settings)));
    let message = PANIC_MESSAGE.take().unwrap_or_default();
    verdict.unwrap_or_else(|_| Verdict {
        digest: 0,
        totals: Totals::default(),
        breaches: vec![Breach::new("panic", message)],
        hits: [0; Kind::COUNT],
        coverage: Coverage::begin(),
        faults: Vec::new(),
        files: Vec::new(),
        notes: Vec::new(),
    })
}
