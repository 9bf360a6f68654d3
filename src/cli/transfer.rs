//! `aft backup`, `aft check`, `aft export` and `aft import`: commands that read or write a whole store.

use std::io::{self, BufReader, BufWriter, IsTerminal};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use aft_config::Config;
use aft_store_open::StorageKind;
use aft_tools::transfer::{self, Copied, CopyOptions, Totals, TransferError};
use clap::parser::ValueSource;
use clap::{ArgMatches, Args};

use super::direct_values::{self, DirectArgs};
use super::store::{self, StoreArgs};
use super::{EXIT_USAGE, output, text};

/// `aft check` has found damage. Status 1 means that the check has not reached its end.
const EXIT_DAMAGED: u8 = 3;
const BUFFER_BYTES: usize = 256 << 10;
const PROGRESS_EACH: Duration = Duration::from_millis(200);

/// Copy a store into a new directory, also while its sidecar runs.
///
/// The copy shows the store at one moment: all commits that were acknowledged before the command began, with the outcomes of
/// their transaction ids. The copy is an embedded store. To restore it, start a sidecar with it as --data-dir.
///
/// If the command is interrupted, run it again with the same directory. It keeps the values that it has copied. No sidecar
/// starts on an unfinished copy. Run the command as the sidecar's user or as root.
///
/// The command also copies a shared store, if no transaction commits meanwhile. That copy has the ids that the sidecars remember
/// for --id-lifetime, but may lack other ids whose values were all replaced. To restore it, pipe aft export of the copy into aft import.
///
/// A copy of Anna also has Cloudburst's functions, DAGs and sets, and the other directly written values that aft knows of.
#[derive(Args)]
#[command(after_long_help = BACKUP_EXAMPLES, mut_args(store::hide_unrelated))]
pub struct BackupArgs {
    /// Directory for the copy: new, empty, or that of an interrupted backup
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    #[command(flatten)]
    direct: DirectArgs,
    /// Print the totals as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    store: StoreArgs,
}

const BACKUP_EXAMPLES: &str = "Examples:
  aft backup --config /etc/aft/aft.toml /backups/monday
  aft check --data-dir /backups/monday";

/// Read a whole store, and say what is damaged.
///
/// The command reads the commit log and the current value of each key, and changes nothing. Sidecars may run meanwhile. The
/// exit status is 0 for a sound store, 3 if the command has found damage, and 1 if it cannot open or read the store.
#[derive(Args)]
#[command(mut_args(store::hide_unrelated))]
pub struct CheckArgs {
    /// Print the findings as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    store: StoreArgs,
}

/// Write the contents of a store to standard output, for aft import.
///
/// The export has the current value of each key, with its lifetime and the transaction that wrote it. The embedded store can
/// be exported while its sidecar commits. On a shared store, stop all writers first: the command fails if a transaction
/// commits meanwhile.
#[derive(Args)]
#[command(after_long_help = MOVE_EXAMPLES, mut_args(store::hide_unrelated))]
pub struct ExportArgs {
    #[command(flatten)]
    direct: DirectArgs,
    /// Print the totals as JSON, on standard error
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    store: StoreArgs,
}

/// Fill an empty store with an export from standard input.
///
/// Start the sidecars of the new store only after this command has succeeded. If the command is interrupted, run it again with
/// the same export and --resume. Values that were written directly to Anna are restored into Anna as direct writes.
#[derive(Args)]
#[command(after_long_help = MOVE_EXAMPLES, mut_args(store::hide_unrelated))]
pub struct ImportArgs {
    /// Go on with a store that holds a part of the same export
    #[arg(long)]
    resume: bool,
    /// Print the totals as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    store: StoreArgs,
}

const MOVE_EXAMPLES: &str = "Examples:
  aft export --data-dir /var/lib/aft | aft import --storage redis --redis-url redis://10.0.0.5
  aft export --config /etc/aft/aft.toml | gzip > store.aft.gz
  gunzip < store.aft.gz | aft import --data-dir /var/lib/aft";

pub fn backup(args: BackupArgs) -> ExitCode {
    let copied = copy(args.store, &args.direct, true, |config, options, progress| {
        transfer::backup(config, options, &args.directory, progress)
    });
    copied.map_or_else(|failed| failed, |copied| report("copied", &copied, args.json))
}

pub fn import(args: ImportArgs) -> ExitCode {
    if io::stdin().is_terminal() {
        output::print_error(
            "aft import reads an export from standard input; use a pipe, or < FILE",
        );
        return ExitCode::from(EXIT_USAGE);
    }
    let input = BufReader::with_capacity(BUFFER_BYTES, io::stdin());
    let imported = run(args.store, |config, progress| {
        transfer::import(config, input, args.resume, progress)
            .inspect(|totals| direct_values::warn_if_only_kept(config, &totals.direct))
    });
    imported.map_or_else(|failed| failed, |totals| report("imported", &totals, args.json))
}

pub fn export(args: ExportArgs) -> ExitCode {
    if io::stdout().is_terminal() {
        output::print_error("an export is not text; use a pipe, or > FILE");
        return ExitCode::from(EXIT_USAGE);
    }
    let out = BufWriter::with_capacity(BUFFER_BYTES, io::stdout());
    match copy(args.store, &args.direct, !args.json, |config, options, progress| {
        transfer::export(config, options, out, progress)
    }) {
        Ok(copied) if args.json => output::print_beside(serde_json::json!(copied)),
        Ok(copied) => output::print_beside(summary("exported", &copied.totals)),
        Err(failed) => return failed,
    }
    ExitCode::SUCCESS
}

pub fn check(args: CheckArgs) -> ExitCode {
    let found = match run(args.store, |config, progress| transfer::check(config, progress)) {
        Ok(found) => found,
        Err(failed) => return failed,
    };
    if args.json {
        output::print_json(&found);
    } else {
        output::print(text::table(
            found.described.iter().map(|what| ["damaged:".into(), what.clone()]),
        ));
        let verdict = match found.problems {
            0 => "no damage".into(),
            count => format!("damage in {count} places: restore a backup"),
        };
        output::print_line(format_args!("{}; {verdict}", summary("checked", &found.totals)));
        if found.changed {
            output::print_line(
                "transactions have committed meanwhile; their values were not checked",
            );
        }
    }
    if found.problems == 0 { ExitCode::SUCCESS } else { ExitCode::from(EXIT_DAMAGED) }
}

/// Runs a backup or an export. With `warns`, says on standard error what the copy lacks.
fn copy(
    store: StoreArgs,
    direct: &DirectArgs,
    warns: bool,
    command: impl FnOnce(
        &Config,
        &CopyOptions,
        &mut dyn FnMut(&Totals),
    ) -> Result<Copied, TransferError>,
) -> Result<Copied, ExitCode> {
    let selection = direct.read().map_err(|error| super::fail(&error, EXIT_USAGE))?;
    let copied = run(store, |config, progress| {
        let mut copied = command(config, &selection.options, progress)?;
        copied.gaps.missing = selection.not_found(&copied.gaps.missing);
        if warns && !is_empty(&copied.totals) {
            warn_of_unlisted_ids(config);
        }
        if warns {
            direct_values::warn_of_gaps(config, &copied.gaps);
        }
        Ok(copied)
    })?;
    // A wrong prefix or database looks like an empty store, and a scheduled backup is judged only by its status.
    if is_empty(&copied.totals) { Err(ExitCode::FAILURE) } else { Ok(copied) }
}

fn is_empty(totals: &Totals) -> bool {
    totals.keys == 0 && totals.outcomes == 0 && totals.direct.is_empty()
}

fn report_emptiness(config: &Config) {
    let advice = match config.store.kind {
        StorageKind::Redis => "; if your data has another prefix, pass it in --redis-prefix",
        StorageKind::Postgres => {
            "; if your data is in another schema, pass it in --postgres-schema"
        }
        _ => "",
    };
    output::print_error(format_args!("the store {} is empty{advice}", config.store.description()));
}

/// A shared store cannot list its outcomes, so a copy finds an id only by a current value. Each remembered id has one.
fn warn_of_unlisted_ids(config: &Config) {
    if config.store.kind.is_shared() {
        output::print_beside(
            "the copy has the ids that clients have chosen within --id-lifetime. It may lack UUIDs of version 7 and ids of the \
             original's protocol whose writes were all overwritten, so do not retry those operations on the copy",
        );
    }
}

/// Refuses an option of another store than the chosen one. A sidecar ignores such an option. These commands would then read
/// or fill a store that the user does not mean.
pub fn check_options(given: &ArgMatches) -> Result<(), String> {
    let Some(("backup" | "check" | "export" | "import", given)) = given.subcommand() else {
        return Ok(());
    };
    let chosen = given.get_one::<StorageKind>("storage").copied();
    let typed =
        given.ids().filter(|id| given.value_source(id.as_str()) == Some(ValueSource::CommandLine));
    for option in typed.map(|id| id.as_str().replace('_', "-")) {
        if let Some(kind) = StorageKind::of_option(&option).filter(|kind| Some(*kind) != chosen) {
            return Err(format!(
                "--{option} belongs to another store; add --storage {}",
                kind.name()
            ));
        }
    }
    Ok(())
}

/// Runs a command with a progress line. After an error, prints the error and returns the exit status.
fn run<T: AsRef<Totals>>(
    store: StoreArgs,
    command: impl FnOnce(&Config, &mut dyn FnMut(&Totals)) -> Result<T, TransferError>,
) -> Result<T, ExitCode> {
    let (config, _log) = store.start().map_err(|error| super::fail(&error, EXIT_USAGE))?;
    let (line, mut shown_at) = (output::progress_line(), Duration::ZERO);
    line.enable_steady_tick(PROGRESS_EACH);
    let done = command(&config, &mut |totals| {
        if line.elapsed() >= shown_at + PROGRESS_EACH {
            shown_at = line.elapsed();
            line.set_message(summary("read", totals));
        }
    });
    line.finish_and_clear();
    let done = done.map_err(|error| super::fail(&error, 1))?;
    if is_empty(done.as_ref()) {
        report_emptiness(&config);
    }
    Ok(done)
}

fn report(verb: &str, result: &(impl AsRef<Totals> + serde::Serialize), is_json: bool) -> ExitCode {
    if is_json {
        output::print_json(result)
    } else {
        output::print_line(summary(verb, result.as_ref()))
    }
    ExitCode::SUCCESS
}

fn summary(verb: &str, totals: &Totals) -> String {
    let Totals { keys, bytes, outcomes, keys_resumed, direct } = *totals;
    let resumed = if keys_resumed > 0 {
        format!("; {keys_resumed} keys were there already")
    } else {
        String::new()
    };
    let direct = direct_values::summary(&direct);
    format!(
        "{verb} {keys} keys, {} of values and {outcomes} outcomes{direct}{resumed}",
        text::bytes(bytes)
    )
}
