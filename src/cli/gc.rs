//! `aft gc`: sweeps a store for garbage.

use std::process::ExitCode;
use std::str::FromStr;

use aft_config::Config;
use aft_daemon::child::control::Control;
use aft_storage::{Share, Sweep};
use aft_tools::gc::{self, GcError, GcOptions, GcSummary};
use aft_tools::offline::OfflineError;
use clap::Args;

use super::output;
use super::store::{self, StoreArgs};

/// Sweep a store, and delete the garbage that sidecars have not collected.
///
/// Sidecars sweep their store themselves (--sweep-each), so most operators never need this command. It is useful in
/// three cases: no sidecar runs, the sidecars run with --collect-garbage false, or a shared store is so large that the
/// sidecars would take long.
///
/// The latest version of each key always stays. If a running transaction needs an older version that the command
/// deletes, the transaction is aborted, and its client has to try again. To avoid this beside running sidecars, use the
/// options of the sidecars, best with their --config file. The clock of this machine must be right to within
/// --clock-bound. Sidecars compare their clocks with each other. This command can only ask the store for its clock.
///
/// Several processes can share the work, and need not know each other. For example, three processes with --share 1/3,
/// 2/3 and 3/3 together do the work of one process. Each process reads the names of all entries, and deletes its own
/// part of the garbage.
///
/// The command runs until SIGTERM or SIGINT ends it, and pauses for --sweep-each after each complete sweep. With
/// --once, the command ends after two complete sweeps, because the second one finds records whose versions the first
/// one deleted. The exit status is 0 in all these cases. Complete sweeps are logged at level info (--log info).
///
/// If aft.start has an embedded store open, its sidecar sweeps for this command, and keeps outcomes and deleted keys until
/// it collects them itself. A daemon must end first. The age of the outcomes in an
/// embedded store is known only from this machine's clock. If the clock was far behind when the store was last used,
/// wait for twice the --retry-window before you run this command. Otherwise an outcome may be forgotten too early, and
/// its transaction id can take effect a second time.
#[derive(Args)]
#[command(after_long_help = MANUAL, mut_args(store::hide_unrelated))]
pub struct GcArgs {
    /// Delete only part I of N parts of the garbage
    #[arg(long, value_name = "I/N", default_value = "1/1", value_parser = share, help_heading = "Work")]
    share: Share,
    /// End after two complete sweeps
    #[arg(long, help_heading = "Work")]
    once: bool,
    /// Largest number of entries to examine in a second [default: no limit]
    #[arg(
        long,
        value_name = "N",
        value_parser = clap::value_parser!(u32).range(1..),
        help_heading = "Work"
    )]
    entries_per_second: Option<u32>,
    /// Print the summary as JSON
    #[arg(long, help_heading = "Work")]
    json: bool,
    #[command(flatten)]
    store: StoreArgs,
}

const MANUAL: &str = "What the command deletes:
  versions   that were superseded longer ago than --txn-lifetime plus twice
             --clock-bound
  records    of commits without versions, and their entries in the commit log
  outcomes   older than twice --retry-window, if only COMMITTED or ABORTED is
             left of them
  values     whose commit has not arrived within --orphans-after plus
             --clock-bound. First, their transaction id is settled as ABORTED

Examples:
  aft gc --once --data-dir /var/lib/aft                       # while no sidecar runs
  aft gc --share 2/3 --config sidecar.toml --log info         # one of three, beside sidecars
  aft gc --entries-per-second 2000 --config sidecar.toml";

/// Reads `2/3`: the second of three parts.
fn share(text: &str) -> Result<Share, String> {
    let parts = text.split_once('/').map(|(part, of)| (u32::from_str(part), u32::from_str(of)));
    match parts {
        Some((Ok(part), Ok(of))) if (1..=of).contains(&part) => Ok(Share { part: part - 1, of }),
        _ => Err("expected a part and the number of parts, such as 1/3, 2/3 or 3/3".to_owned()),
    }
}

pub fn run(args: GcArgs) -> ExitCode {
    let (config, _log) = match args.store.start() {
        Ok(started) => started,
        Err(error) => return super::fail(&error, super::EXIT_USAGE),
    };
    let GcArgs { share, once, entries_per_second, json, .. } = args;
    let options = GcOptions { share, once, entries_per_s: entries_per_second };
    let line = output::progress_line();
    let done = sweep(&config, &options, |done| {
        line.inc(1);
        line.set_message(summary(done));
    });
    line.finish_and_clear();
    match done {
        Ok(done) if json => output::print_json(&done),
        Ok(done) => output::print_line(summary(&done)),
        Err(error) => return super::fail(&error, 1),
    }
    ExitCode::SUCCESS
}

/// Opens the store, or lets the child sweep that has it open.
fn sweep(
    config: &Config,
    options: &GcOptions,
    mut progress: impl FnMut(&GcSummary),
) -> Result<GcSummary, GcError> {
    let done = gc::run(config, options, &mut progress);
    let is_in_use = matches!(done, Err(GcError::Offline(OfflineError::InUse(_))));
    if !is_in_use || Control::of_store(&config.store).is_none() {
        return done;
    }
    // A connection for each step outlasts a restart of the child.
    let mut step = |sweep: &Sweep| {
        Control::of_store(&config.store)
            .ok_or("the sidecar of the application has ended")?
            .sweep(sweep)
    };
    gc::run_remotely(config, options, &mut step, progress)
}

fn summary(done: &GcSummary) -> String {
    let swept = &done.swept;
    format!(
        "{} complete sweeps, {} entries examined; deleted {} versions, {} records, {} outcomes, {} values without a \
         commit; {:.1} s",
        done.passes,
        swept.looked_at,
        swept.versions,
        swept.records,
        swept.outcomes,
        swept.orphans,
        done.seconds
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_share_counts_from_one() {
        assert_eq!(share("1/1"), Ok(Share::ALL));
        assert_eq!(share("3/3"), Ok(Share { part: 2, of: 3 }));
        for wrong in ["0/3", "4/3", "1", "a/b", "-1/2", "1/0"] {
            assert!(share(wrong).is_err(), "{wrong}");
        }
    }
}
