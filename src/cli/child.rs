//! `aft child`: the sidecar that `aft.start` of the clients runs.

use std::ffi::OsString;
use std::io::{BufRead, Read};
use std::process::ExitCode;

use aft_config::{CommandLine, ParseError};
use aft_daemon::child;
use aft_daemon::reload::Loaded;
use aft_daemon::sidecar::SidecarError;
use aft_ops::logging;
use aft_store_open::StoreAddress;
use clap::{Arg, ArgAction, Args, FromArgMatches};

use super::sidecar::{self, SidecarArgs};
use super::{EXIT_USAGE, output};

/// Longest URL, in bytes.
const URL_BYTES_MAX: u64 = 64 << 10;
/// Variables that name another sidecar for clients and for commands such as `aft health`. A child ignores them.
const OF_OTHER_SIDECARS: [&str; 4] = ["AFT_IPC_DIR", "AFT_ADMIN", "AFT_HTTP", "AFT_STORE"];
/// The fixture of pytest names its sidecar in this variable, so that the processes of a test reach no real store.
const OF_TEST: &str = "AFT_TEST_SIDECAR";
/// Flags that only a child has. See [`child::Options`].
pub(super) const FOR_COMMAND: &str = "for-command";
pub(super) const ONLY_READS: &str = "only-reads";
const RENEWS_ADDRESS: &str = "renews-address";

/// Why the child does not serve, and its exit status.
struct Failure(String, u8);

fn usage(why: impl ToString) -> Failure {
    Failure(why.to_string(), EXIT_USAGE)
}

/// The options of the command, unless the arguments name another command or ask for help.
pub fn given_options() -> Option<Vec<OsString>> {
    let mut arguments = std::env::args_os().skip(1);
    let options: Vec<_> =
        arguments.next().filter(|name| name == "child").map(|_| arguments)?.collect();
    (!options.iter().any(|option| option == "-h" || option == "--help")).then_some(options)
}

/// Runs the command. A function waits for it, so it does not build the descriptions of all other commands.
pub fn run(options: Vec<OsString>) -> ExitCode {
    match serve(options) {
        Ok(()) => ExitCode::SUCCESS,
        Err(Failure(why, status)) => {
            // The parent makes an exception of this text.
            output::print_line(why.trim_end());
            ExitCode::from(status)
        }
    }
}

fn serve(options: Vec<OsString>) -> Result<(), Failure> {
    if let Some(directory) = std::env::var(OF_TEST).ok().filter(|text| !text.is_empty()) {
        output::print_line(format_args!("ready ipc={directory} storage=\"memory\" joined"));
        return Ok(());
    }
    let own = ["aft", "child", "--ephemeral"].map(str::to_owned);
    let own = own.into_iter().chain(store_options(&read_url()?)?).map(OsString::from);
    let child = SidecarArgs::augment_args(clap::Command::new("child"))
        .mut_arg("create", |create| create.default_value("true"))
        .args(
            [FOR_COMMAND, ONLY_READS, RENEWS_ADDRESS]
                .map(|name| Arg::new(name).long(name).action(ArgAction::SetTrue)),
        );
    let line = CommandLine::new(clap::Command::new("aft").subcommand(child), own.chain(options));
    let parsed =
        line.without_variables(&OF_OTHER_SIDECARS).parse().map_err(|error| match error {
            ParseError::Usage(error) => usage(error.to_string().lines().next().unwrap_or_default()),
            ParseError::Config(error) => usage(error),
        })?;
    let given = parsed.matches.subcommand_matches("child").unwrap_or(&parsed.matches);
    let args = SidecarArgs::from_arg_matches(given).map_err(usage)?;
    if !args.serves() {
        return Err(usage("--check-config and --print-config are options of aft sidecar"));
    }
    let mut config = sidecar::checked(args.config).map_err(usage)?;
    config.store.only_reads = given.get_flag(ONLY_READS);
    let _log = logging::init(&config.logs.filter, config.logs.format).map_err(usage)?;
    parsed.doubts.log();
    let options = child::Options {
        has_directory: parsed.is_given("ipc-dir"),
        is_for_command: given.get_flag(FOR_COMMAND),
        renews_address: given.get_flag(RENEWS_ADDRESS),
    };
    child::run(Loaded { config, values: parsed.values }, options).map_err(|error| match error {
        SidecarError::Descriptors(_) | SidecarError::Directory(_) => usage(error),
        _ => Failure(without_statements(error.to_string()), 1),
    })
}

/// A thousand lines of SQL would push the cause off the screen, or fill an exception.
fn without_statements(text: String) -> String {
    match text.split_once(":\n\n") {
        Some((cause, _)) => format!("{cause}. `aft sidecar --store URL` prints the statements"),
        None => text,
    }
}

fn read_url() -> Result<String, Failure> {
    let mut line = String::new();
    let read = std::io::stdin().lock().take(URL_BYTES_MAX).read_line(&mut line);
    read.map_err(|error| usage(format!("cannot read the URL of the store: {error}")))?;
    match line.strip_suffix('\n') {
        Some(url) if !url.is_empty() => Ok(url.to_owned()),
        _ => Err(usage(
            "the first line of standard input must be the URL of a store, or a directory",
        )),
    }
}

/// The options that an address stands for.
fn store_options(url: &str) -> Result<[String; 2], Failure> {
    let StoreAddress { kind, option, value } = StoreAddress::parse(url).map_err(usage)?;
    Ok([format!("--storage={}", kind.name()), format!("--{option}={}", value.0)])
}
