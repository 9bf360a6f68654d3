//! Panics are faults of this program. A panic loses no acknowledged commit, because such a commit is in the store.
//!
//! A panic while one message or one store request is handled costs only that message or request. A panic in the node
//! itself may leave the node's state half changed, so the process ends in order. Its supervisor starts the process
//! again, and the new process reads the store.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::panic::{AssertUnwindSafe, PanicHookInfo, catch_unwind};

use metrics::counter;

/// Runs `work`. Returns `None` if `work` panics, and counts the panic under this name.
pub fn catch<T>(place: &'static str, work: impl FnOnce() -> T) -> Option<T> {
    // The caller does not use state again that may be half changed.
    match catch_unwind(AssertUnwindSafe(work)) {
        Ok(done) => Some(done),
        Err(_) => {
            count(place);
            None
        }
    }
}

/// Counts a panic. The panic's message is already in the log.
pub fn count(place: &'static str) {
    counter!("aft_panics_total", "where" => place).increment(1);
}

/// Writes the messages of all panics to the log. The default is to write them to standard error, where a reader that has
/// stopped to read would stop the thread that serves.
pub fn log_all() {
    std::panic::set_hook(Box::new(log));
}

fn log(panic: &PanicHookInfo<'_>) {
    let thread = std::thread::current();
    let thread = thread.name().unwrap_or("unnamed");
    let place = panic.location().map(ToString::to_string).unwrap_or_default();
    let payload = panic.payload();
    let why = payload.downcast_ref::<&str>().copied();
    let why = why.or_else(|| payload.downcast_ref::<String>().map(String::as_str));
    let why = why.unwrap_or("no message");
    // Only captured if RUST_BACKTRACE asks for it.
    let backtrace = Backtrace::capture();
    let backtrace = match backtrace.status() {
        BacktraceStatus::Captured => format!("\n{backtrace}"),
        _ => String::new(),
    };
    tracing::error!(
        event = "daemon.panicked",
        code = "INTERNAL",
        // Each place has its own share of the log, so that one that panics often does not hide the others.
        kind = place.as_str(),
        "the thread {thread} panicked at {place}, which is a fault of this program; please report it: {why}{backtrace}"
    );
}
