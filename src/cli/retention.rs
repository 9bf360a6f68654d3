//! `aft retention`: shows or sets the times for which a store keeps garbage.

use std::process::ExitCode;
use std::time::{Duration, UNIX_EPOCH};

use aft_core::Timestamp;
use aft_storage::horizon::{Horizon, Retention};
use aft_tools::retention;
use clap::Args;
use serde_json::json;

use super::output;
use super::store::{self, StoreArgs};

/// Show or lower the times for which a store keeps garbage and outcomes.
///
/// A store keeps the longest --txn-lifetime, --clock-bound, --retry-window and --orphans-after that any sidecar has run
/// with. So a script with shorter times deletes nothing that a service still needs. The times stay when that sidecar
/// has ended. The embedded store keeps only --retry-window.
///
/// With --set, the four options of this command replace the stored times. An option that is not given has its default.
/// A running sidecar stores its longer times again, so restart the sidecars with the new options first. After a shorter
/// --retry-window, an older id can take effect a second time.
#[derive(Args)]
#[command(after_long_help = MANUAL, mut_args(store::hide_unrelated))]
pub struct RetentionArgs {
    /// Replace the stored times by the options of this command
    #[arg(long, help_heading = "Work")]
    set: bool,
    /// Print the times in seconds, and the marks in nanoseconds since 1970, as JSON
    #[arg(long, help_heading = "Work")]
    json: bool,
    #[command(flatten)]
    store: StoreArgs,
}

const MANUAL: &str = "Examples:
  aft retention --config sidecar.toml
  aft retention --set --config sidecar.toml     # from now on, the times of this file";

pub fn run(args: RetentionArgs) -> ExitCode {
    let (config, _log) = match args.store.start() {
        Ok(started) => started,
        Err(error) => return super::fail(&error, super::EXIT_USAGE),
    };
    let found = if args.set { retention::set(&config) } else { retention::show(&config) };
    match found {
        Ok(horizon) if args.json => output::print_json(&as_json(&horizon)),
        Ok(horizon) => output::print_line(as_text(&horizon)),
        Err(error) => return super::fail(&error, 1),
    }
    ExitCode::SUCCESS
}

fn as_json(horizon: &Horizon) -> serde_json::Value {
    let kept = horizon.retention;
    json!({
        "txn_lifetime_s": kept.txn_lifetime.as_secs_f64(),
        "clock_bound_s": kept.clock_bound.as_secs_f64(),
        "retry_window_s": kept.retry_window.as_secs_f64(),
        "orphans_after_s": kept.orphans_after.as_secs_f64(),
        "commits_before_ns": horizon.commits_before.0,
        "keys_before_ns": horizon.keys_before.0,
        "ids_before_ns": horizon.ids_before.0,
        "outcomes_before_ns": horizon.outcomes_before.0,
    })
}

fn as_text(horizon: &Horizon) -> String {
    let kept = horizon.retention;
    if kept == Retention::default() {
        return "The store keeps no times yet. The next sidecar stores its own.".to_owned();
    }
    let times = [
        ("--txn-lifetime", kept.txn_lifetime),
        ("--clock-bound", kept.clock_bound),
        ("--retry-window", kept.retry_window),
        ("--orphans-after", kept.orphans_after),
    ];
    let marks = [
        ("commits are refused from before", horizon.commits_before),
        ("deleted keys may be gone from before", horizon.keys_before),
        ("ids are refused from before", horizon.ids_before),
        ("outcomes may be gone from before", horizon.outcomes_before),
    ];
    let times = times.into_iter().filter(|(_, time)| !time.is_zero());
    let times = times.map(|(name, time)| format!("{name:38}{}", humantime::format_duration(time)));
    let marks = marks.map(|(name, mark)| format!("{name:38}{}", date(mark)));
    let shown = times.chain(marks.into_iter().filter(|_| horizon.has_marks()));
    shown.collect::<Vec<_>>().join("\n")
}

fn date(mark: Timestamp) -> impl std::fmt::Display {
    humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_nanos(mark.0))
}
