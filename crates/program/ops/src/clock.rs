//! The clocks that a node needs, and random seeds.

use std::time::Duration;

use aft_node::Now;
use aft_storage::clock;
pub use aft_storage::clock::random_seed;

/// The machine's wall clock, and the time since a start.
#[derive(Debug, Clone, Copy)]
pub struct Clock {
    began: Duration,
}

impl Clock {
    /// A clock whose elapsed time begins now.
    pub fn start() -> Self {
        Self { began: clock::since_boot() }
    }

    /// Time since the start. Time during which the machine was suspended counts, because other machines went on.
    pub fn elapsed(&self) -> Duration {
        clock::since_boot().saturating_sub(self.began)
    }

    /// A reading of both clocks.
    pub fn now(&self) -> Now {
        Now { wall_ns: clock::wall_ns(), elapsed: self.elapsed() }
    }
}
