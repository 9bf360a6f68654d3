//! When garbage is deleted.

use std::time::Duration;

use clap::{ArgAction, Args};

use super::units::seconds;

/// When garbage is deleted.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Garbage")]
pub struct GarbageCollection {
    /// Whether to delete garbage from memory and from the store
    #[arg(long, value_name = "true|false", default_value = "true", action = ArgAction::Set)]
    pub collect_garbage: bool,
    /// Time between two collections of superseded versions
    #[arg(long, value_name = "DURATION", default_value = "1s", value_parser = seconds(0.001..=1e10))]
    pub collect_each: Duration,
    /// Time between two sweeps through the whole store
    ///
    /// A sweep finds garbage that the collections missed, for instance after a restart. `auto` stands for 10 minutes on
    /// Anna, in a Redis cluster and in memory, and for a day on all other stores.
    #[arg(long, value_name = "DURATION|auto", default_value = "auto", value_parser = interval_or_auto)]
    pub sweep_each: SweepInterval,
    /// Time after which values without a commit are deleted
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = seconds(0.001..=1e10))]
    pub orphans_after: Duration,
}

/// Time between two sweeps. `None`: the store's own default.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SweepInterval(pub Option<Duration>);

/// Parses `auto` or a duration.
fn interval_or_auto(text: &str) -> Result<SweepInterval, String> {
    if text.eq_ignore_ascii_case("auto") {
        return Ok(SweepInterval(None));
    }
    seconds(0.001..=1e6)(text).map(|interval| SweepInterval(Some(interval)))
}
