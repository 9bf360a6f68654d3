//! `aft anna-fill`: fills a storage node of Anna that has returned without its data.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use aft_options::units::seconds;
use aft_store_open::{FillReport, fill_anna};
use clap::{Arg, Args};

use super::key_file::{SHOWN_KEYS_MAX, is_blank, keys_in, missing_lines, read_keys};
use super::output;
use super::store::{self, StoreArgs};

/// Fill a storage node of Anna after its restart, and say when the next one may restart.
///
/// Anna sends a node that returns only 50 of its names. This command reads each name that aft knows from all replicas,
/// and writes the name again where it is missing or older. It repeats that until no name is missing. Calls may go on
/// meanwhile, if the sidecars have --anna-durability living, majority or all.
///
/// aft knows its own objects, each key that was read or written through a sidecar, and the functions and DAGs of Cloudburst.
/// Anna cannot list the other keys. So if other programs are known to write to Anna, the command needs --keys or --no-other-keys.
///
/// The exit status is 0 if the next storage node may restart, and otherwise 1.
#[derive(Args)]
#[command(after_long_help = MANUAL, mut_args(hide_unrelated))]
pub struct AnnaFillArgs {
    /// Only count the names that replicas lack, and write nothing
    #[arg(long, help_heading = "Work")]
    check: bool,
    /// File with more keys to fill, one on each line
    #[arg(long, value_name = "FILE", help_heading = "Work")]
    keys: Option<PathBuf>,
    /// Confirm that Anna has no keys to keep beside those that aft knows
    #[arg(long, conflicts_with = "keys", help_heading = "Work")]
    no_other_keys: bool,
    /// How long the command tries again while a storage node does not answer
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = seconds(0.0..=1e6), help_heading = "Work")]
    wait: Duration,
    #[command(flatten)]
    store: StoreArgs,
}

const MANUAL: &str = "Examples:
  aft anna-fill --config sidecar.toml
  aft anna-fill --storage anna --anna-routing 10.0.0.7 --ip 10.0.0.21 --keys uploaded.txt
  aft anna-fill --check --config sidecar.toml     # how far the replicas are behind";

/// The options of a sidecar that matter to the command.
const RELATED: [&str; 5] = ["storage", "anna-routing", "ip", "log", "log-format"];

fn hide_unrelated(arg: Arg) -> Arg {
    let is_own = matches!(arg.get_help_heading(), None | Some("Configuration" | "Work"));
    let is_related = is_own || RELATED.contains(&arg.get_long().unwrap_or_default());
    if is_related { store::hide_unrelated(arg) } else { arg.hide(true) }
}

pub fn run(args: AnnaFillArgs) -> ExitCode {
    let (config, _log) = match args.store.start() {
        Ok(started) => started,
        Err(error) => return super::fail(&error, super::EXIT_USAGE),
    };
    let text = match args.keys.as_deref().map(read_keys).transpose() {
        // An empty file confirms nothing: the command that should write it may have failed.
        Ok(text) => text.filter(|text| !is_blank(text)).or(args.no_other_keys.then(String::new)),
        Err(error) => return super::fail(&error, super::EXIT_USAGE),
    };
    let keys = text.as_deref().map(keys_in);
    let runtime = match tokio::runtime::Builder::new_current_thread().build() {
        Ok(runtime) => runtime,
        Err(error) => return super::fail(&error, 1),
    };
    let print = |pass: &FillReport| {
        output::print_line(summary(pass, args.check));
        if pass.lacking == 0 {
            warn_of_missing(text.as_deref().unwrap_or_default(), &pass.missing);
        }
    };
    match runtime.block_on(fill_anna(
        &config.store_config(),
        keys.as_deref(),
        args.check,
        args.wait,
        print,
    )) {
        Ok(()) => {
            if keys.is_none() {
                output::print_line(
                    "No sidecar has met a value of another program. If Anna has such values, first run the command with --keys.",
                );
            }
            output::print_line(
                "Each replica has all that aft knows. The next storage node may restart.",
            );
            ExitCode::SUCCESS
        }
        Err(error) => super::fail(&error, 1),
    }
}

/// A list may name deleted keys, so a missing one is no error.
fn warn_of_missing(text: &str, missing: &[String]) {
    let unknown = missing_lines(text, missing);
    if !unknown.is_empty() {
        output::print_line(format!(
            "warning: no replica has {} of the keys in --keys, such as {:?}. A misspelled key is not filled: correct it before a restart.",
            unknown.len(),
            &unknown[..unknown.len().min(SHOWN_KEYS_MAX)]
        ));
    }
}

fn summary(FillReport { read, lacking, .. }: &FillReport, is_check: bool) -> String {
    let written = if *lacking > 0 && !is_check { "; these were written again" } else { "" };
    format!("read {read} names, and a replica lacked {lacking} of them{written}")
}
