//! The clocks that a node needs, and random seeds.

use std::time::Duration;

use aft_node::Now;
use aft_storage::clock;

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

/// A random number of 64 bits, which in practice no other incarnation of any node has.
pub fn random_seed() -> std::io::Result<u64> {
    let mut seed = [0; 8];
    rustix::rand::getrandom(&mut seed, rustix::rand::GetRandomFlags::empty())?;
    Ok(u64::from_le_bytes(seed))
}
