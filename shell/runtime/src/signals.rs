//! Signals that would otherwise end the process silently: each one requests a shutdown or a reload,
//! or is ignored.

use signal_hook::consts::{
    SIGALRM, SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2, SIGXCPU, SIGXFSZ,
};
use signal_hook::iterator::Signals;
use signal_hook::low_level::signal_name;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};

const SHUTDOWN: [i32; 4] = [SIGTERM, SIGINT, SIGQUIT, SIGXCPU];
/// Typically sent by log rotation or an inherited timer.
const LOGGED: [i32; 3] = [SIGUSR1, SIGUSR2, SIGALRM];

static IS_SHUTDOWN_REQUESTED: LazyLock<Arc<AtomicBool>> = LazyLock::new(Arc::default);

/// SIGXFSZ is not logged: the write that caused it reports an error, and may have been a write to the
/// log.
fn handled() -> Vec<i32> {
    [&SHUTDOWN[..], &LOGGED, &[SIGHUP, SIGXFSZ]].concat()
}

/// Makes signals wait until the program that this thread executes has called [`watch`].
pub(crate) fn hold_until_watched() {
    packhorse_os::hold_signals(&handled(), true);
}

/// Starts a thread that calls `on_shutdown` with the name of each shutdown signal, until that
/// returns false.
pub(crate) fn watch(
    on_reload: impl Fn() + Send + 'static,
    on_shutdown: impl Fn(&'static str) -> bool + Send + 'static,
) -> io::Result<()> {
    for signal in SHUTDOWN {
        signal_hook::flag::register(signal, Arc::clone(&IS_SHUTDOWN_REQUESTED))?;
    }

    let mut signals = Signals::new(handled())?;
    packhorse_os::hold_signals(&handled(), false);

    let watch = move || {
        for signal in signals.forever() {
            let name = signal_name(signal).unwrap_or("signal");
            if signal == SIGHUP {
                on_reload();
            } else if LOGGED.contains(&signal) {
                tracing::warn!(
                    "{name} ignored: send SIGHUP to reload the configuration, or SIGTERM to stop the broker"
                );
            } else if SHUTDOWN.contains(&signal) && !on_shutdown(name) {
                return;
            }
        }
    };

    std::thread::Builder::new()
        .name("signals".into())
        .spawn(watch)
        .map(drop)
}

/// Returns whether a signal has asked the process to stop.
pub(crate) fn is_shutdown_requested() -> bool {
    IS_SHUTDOWN_REQUESTED.load(Ordering::Relaxed)
}

/// Makes any further shutdown signal end the process at once. A handler would lose the signal if the
/// program is replaced before it is acted on.
pub(crate) fn exit_on_shutdown_signal() {
    for signal in SHUTDOWN {
        let always = Arc::new(AtomicBool::new(true));
        signal_hook::flag::register_conditional_shutdown(signal, 0, always)
            .expect("the signal is valid");
    }
}

/// Starts a graceful shutdown from within the process.
pub(crate) fn request_shutdown() {
    signal_hook::low_level::raise(SIGTERM).expect("the signal is valid");
}
