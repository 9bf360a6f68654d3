//! What transactions may do, and for how long.

use std::time::Duration;

use aft_node::Isolation;
use clap::{ArgAction, Args, ValueEnum};
use serde::Serialize;

use super::units::seconds;
use super::{ConfigError, refused};

/// What transactions may do, and for how long.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Transactions")]
pub struct Transactions {
    /// What reads may return
    #[arg(long, value_name = "LEVEL", value_enum, default_value = "read-atomic")]
    pub consistency: ConsistencyKind,
    /// The isolation level of transactions that name none
    ///
    /// Without this option, such a transaction is serializable if it writes, and read-atomic if it only reads.
    #[arg(long, value_name = "LEVEL", value_enum)]
    pub default_isolation: Option<IsolationKind>,
    /// Time after which the sidecar aborts an idle transaction
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = seconds(0.001..=1e10))]
    pub txn_timeout: Duration,
    /// Time after which the sidecar aborts a running transaction
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = seconds(0.001..=1e10))]
    pub txn_lifetime: Duration,
    /// How long a transaction id may be used after it was made
    ///
    /// The store keeps outcomes for twice this time. At least 10 times --txn-lifetime and 4 times --clock-bound.
    #[arg(long, value_name = "DURATION", default_value = "2h", value_parser = seconds(0.001..=1e10))]
    pub retry_window: Duration,
    /// The least time for which the store keeps the result of work with an id
    ///
    /// A result always stays for twice --retry-window. Lower this only if no sidecar of the store has a longer window.
    #[arg(long, value_name = "DURATION", default_value = "4h", value_parser = seconds(0.001..=1e10))]
    pub result_lifetime: Duration,
    /// How long the store remembers an id that a client has chosen, with its result
    ///
    /// Without the option, it is 24h, or --result-lifetime if you pass that. 0 leaves only the --retry-window. A UUID of version 7 is
    /// not remembered, because it is refused after that window.
    #[arg(long, value_name = "DURATION", value_parser = seconds(0.0..=31_622_400.0))]
    pub id_lifetime: Option<Duration>,
    /// How far the newest commit of this node may be ahead of this machine's clock at the start
    ///
    /// The sidecar does not start with a larger difference, because one of the two was dated by a wrong clock.
    #[arg(long, value_name = "DURATION", default_value = "1d", value_parser = seconds(0.001..=1e10))]
    pub clock_ahead_max: Duration,
    /// Start although the newest commit is ahead of the clock. Check the clock first
    ///
    /// On a store of its own, the node continues above its newest commit. On a shared store, the node refuses to
    /// overwrite the values that are ahead.
    #[arg(long, value_name = "BOOL", default_value = "false", num_args = 0..=1, require_equals = true,
          default_missing_value = "true", action = ArgAction::Set)]
    pub accept_clock_ahead: bool,
}

/// What a read may return.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum ConsistencyKind {
    /// All writes of a transaction or none of them
    ReadAtomic,
    /// The newest value of each key, without regard to the values read before
    Lww,
}

/// What the commit of a transaction checks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum IsolationKind {
    /// Nothing, so an update can be lost
    ReadAtomic,
    /// The keys that the transaction has read and written
    UpdateAtomic,
    /// All that the transaction has read, also if it writes nothing
    Serializable,
}

impl Transactions {
    /// The level of a transaction that names none, on a store with levels.
    pub fn default_level(&self) -> Isolation {
        match self.default_isolation {
            None => Isolation::SerializableIfWriting,
            Some(IsolationKind::ReadAtomic) => Isolation::ReadAtomic,
            Some(IsolationKind::UpdateAtomic) => Isolation::UpdateAtomic,
            Some(IsolationKind::Serializable) => Isolation::Serializable,
        }
    }

    pub(super) fn check(&self, clock_bound: Duration) -> Result<(), ConfigError> {
        let window = self.retry_window;
        if window < 10 * self.txn_lifetime {
            let why = format!(
                "{window:?} is less than 10 times --txn-lifetime ({:?}); a retry could outlive the stored outcome",
                self.txn_lifetime
            );
            return Err(refused("retry-window", why));
        }
        if window < 4 * clock_bound {
            let why = format!(
                "{window:?} is less than 4 times --clock-bound ({clock_bound:?}); a commit could arrive after its \
                 outcome was deleted"
            );
            return Err(refused("retry-window", why));
        }
        Ok(())
    }
}
