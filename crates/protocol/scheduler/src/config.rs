//! The settings of a scheduler.

use std::time::Duration;

/// The settings of a scheduler.
#[derive(Debug, Clone)]
pub struct Config {
    /// For how long a call is retried after its first failure.
    pub deadline: Duration,
    /// New callers wait while this many calls have not ended.
    pub calls_max: usize,
    /// New callers wait while the calls that have not ended have this many bytes.
    pub call_bytes_max: usize,
    /// For how long the value of a future stays. `None` for no limit.
    pub future_lifetime: Option<Duration>,
    /// Whether the calls with one `client_id` take effect once. Otherwise that id names the client, and is ignored.
    pub deduplicates: bool,
    /// The functions that run only on certain executors.
    pub places: Vec<Place>,
    /// Whether a function prefers the executor that last had the same reference.
    pub prefers_locality: bool,
    /// Whether clients read Anna directly, so that an answer must wait until its commit is published there.
    pub publishes: bool,
    /// Whether calls with futures are stored, so that they outlive the scheduler.
    pub stores_calls: bool,
    /// Where clients reach the scheduler. It takes over the calls of an earlier process with this address at once.
    pub address: String,
    /// The time since the Unix epoch at which the driver's clock showed 0. No guarantee depends on it.
    pub epoch: Duration,
}

/// Keeps a function on the executors of one machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Place {
    /// The name of the function.
    pub function: String,
    /// The part of the executors' names in front of the last colon.
    pub machine: String,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            deadline: Duration::from_secs(60),
            calls_max: 500_000,
            call_bytes_max: 512 << 20,
            future_lifetime: None,
            deduplicates: true,
            places: Vec::new(),
            prefers_locality: true,
            publishes: false,
            stores_calls: true,
            address: String::new(),
            epoch: Duration::ZERO,
        }
    }
}
