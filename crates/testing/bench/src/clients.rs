//! Clients in threads of their own, and the times at which they send.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::BenchError;

/// Runs each client in a thread of its own, and `body` in this thread. The flag that both get is set when `body` has ended
/// or a client has failed.
pub(crate) fn beside<C: Send, T: Send, R>(
    clients: Vec<C>,
    client: impl Fn(C, &AtomicBool) -> Result<T, BenchError> + Sync,
    body: impl FnOnce(&AtomicBool) -> Result<R, BenchError>,
) -> Result<(Vec<T>, R), BenchError> {
    let (stop, client) = (&AtomicBool::new(false), &client);
    std::thread::scope(|scope| {
        let spawn = |one| {
            scope.spawn(move || {
                client(one, stop).inspect_err(|_| stop.store(true, Ordering::Relaxed))
            })
        };
        let threads: Vec<_> = clients.into_iter().map(spawn).collect();
        let result = body(stop);
        stop.store(true, Ordering::Relaxed);
        let panicked = |_| BenchError::Failed("a client thread panicked".to_owned());
        let done = threads.into_iter().map(|thread| thread.join().map_err(panicked)?);
        Ok((done.collect::<Result<_, _>>()?, result?))
    })
}

/// The moments at which a client should send, at a steady rate.
pub(crate) struct Pace {
    period: Duration,
    due: Instant,
}

impl Pace {
    /// A client that is later than this drops what it has missed, and sends no burst. Shorter than a turn, because the
    /// client sends nothing in the turns of others.
    const LATE_MAX: Duration = Duration::from_millis(40);

    pub(crate) fn new(per_s: f64) -> Self {
        Self { period: Duration::from_secs_f64(1.0 / per_s), due: Instant::now() }
    }

    /// Waits until the next request is due. Returns the time from which its latency counts: the time at which the request
    /// was due if the client was still busy then.
    pub(crate) fn wait(&mut self) -> Instant {
        let now = Instant::now();
        if self.due + Self::LATE_MAX < now {
            self.due = now;
        }
        std::thread::sleep(self.due.saturating_duration_since(now));
        let begins = if self.due < now { self.due } else { Instant::now() };
        self.due += self.period;
        begins
    }
}
