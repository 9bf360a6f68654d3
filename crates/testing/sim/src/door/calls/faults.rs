//! The faults of schedulers, links and executors, drawn once per seed.

use fastrand::Rng;

use crate::Options;

/// How much goes wrong in a run. A call needs so many messages that few get through under the usual rates of faults.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Severity {
    /// Nothing fails, so the judge can count attempts.
    Calm,
    /// The store and the nodes fail seldom.
    Mild,
    Usual,
    /// The same as `Mild` for the store and the nodes. Two schedulers keep running the same calls.
    Rivals,
}

impl Severity {
    pub(crate) fn of(seed: u64, options: &Options) -> Self {
        match Rng::with_seed(seed.rotate_left(41) ^ 0xCA11).u32(..10) {
            0..2 if !options.failovers => Self::Calm,
            2..4 => Self::Rivals,
            0..8 => Self::Mild,
            _ => Self::Usual,
        }
    }
}

/// The probability of each fault after each message of a process.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct ProcessFaults {
    pub(super) kill: f64,
    pub(super) pause: f64,
    pub(super) cut: f64,
}

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Faults {
    pub(super) scheduler: ProcessFaults,
    pub(super) sidecar: ProcessFaults,
    pub(super) executor: ProcessFaults,
    /// A scheduler is killed when it has just sent a value, which the next one must show, too.
    pub(super) kill_after_value: f64,
    /// A scheduler gets SIGTERM.
    pub(super) stop: f64,
    /// One of two schedulers is paused until the other one has taken its calls over.
    pub(super) stall: f64,
    /// After a scheduler has returned a future, a new process at the same address takes its calls, although it is only paused.
    pub(super) rival: f64,
    /// A commit reaches its door late, so that another one can pass between the read of its premise and itself.
    pub(super) slow_commit: f64,
    /// A message on a link is lost.
    pub(super) lose: f64,
    /// A message on a link takes up to many seconds, so that later ones overtake it.
    pub(super) delay: f64,
    /// A message between a sidecar and an executor on ZeroMQ is lost.
    pub(super) lose_local: f64,
}

impl Faults {
    pub(super) fn draw(rng: &mut Rng, severity: Severity, options: &Options) -> Self {
        if severity == Severity::Calm {
            return Self::default();
        }
        // Races for one call are so rare among the other faults that they need runs of their own.
        if severity == Severity::Rivals {
            return Self { rival: 0.3, slow_commit: 0.8, ..Self::default() };
        }
        let mut share = |most: f64| if rng.bool() { rng.f64() * most } else { 0.0 };
        let mut process =
            |most: f64| ProcessFaults { kill: share(most), pause: share(most), cut: share(most) };
        let mut faults = Self {
            scheduler: process(0.006),
            sidecar: process(0.004),
            executor: process(0.02),
            lose: share(0.04),
            delay: share(0.08),
            lose_local: share(0.05),
            kill_after_value: share(0.5).min(share(1.0)),
            stop: share(0.006),
            stall: share(0.03),
            ..Self::default()
        };
        if options.fair {
            faults.sidecar = ProcessFaults { cut: faults.sidecar.cut, ..ProcessFaults::default() };
        }
        faults
    }
}
