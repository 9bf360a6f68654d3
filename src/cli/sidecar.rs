//! `aft sidecar`: the daemon.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;

use aft_client::Address;
use aft_cluster::channels::LinkError;
use aft_cluster::peer::PeerError;
use aft_config::{CommandLine, Config, ConfigError, Parsed};
use aft_daemon::preflight;
use aft_daemon::reload::{ConfigFile, Loaded};
use aft_daemon::sidecar;
use aft_daemon::sidecar::SidecarError;
use aft_ops::{limits, logging};
use clap::{Args, FromArgMatches, ValueEnum};

use super::{Command, output};

/// Serve the functions on this machine.
///
/// Each option can be a flag, an environment variable, or a line in a TOML file: --txn-timeout 30s, AFT_TXN_TIMEOUT=30s,
/// or txn-timeout = "30s". Flags win over the environment, the environment over the file, and the file over the defaults.
/// docs/configuration.md lists all options.
///
/// The sidecar prints one line that begins with "ready" when it serves, and writes logs to standard error.
///
/// SIGTERM and SIGINT end the sidecar with status 0. Running transactions get up to 5 seconds; a second signal
/// ends the sidecar at once.
///
/// SIGHUP makes the sidecar read the list of peers in the --config file again. A file that cannot be used is refused,
/// and the list stays. Other changes in the file need a restart. Without --config, the sidecar logs and ignores SIGHUP.
#[derive(Args)]
pub struct SidecarArgs {
    #[command(flatten)]
    pub(super) config: Config,
    /// TOML file with options
    #[arg(
        id = "config",
        long = "config",
        env = "AFT_CONFIG",
        value_name = "FILE",
        help_heading = "Configuration"
    )]
    file: Option<PathBuf>,
    /// Check the configuration on this machine, and exit
    ///
    /// The checks change, lock and bind nothing, so they can run beside a sidecar. --check-config=connect also asks the
    /// store.
    #[arg(long, value_name = "connect", value_enum, num_args = 0..=1, require_equals = true,
          default_missing_value = "local", help_heading = "Configuration")]
    check_config: Option<Checks>,
    /// Print the effective configuration as a file, without secrets, and exit
    #[arg(long, help_heading = "Configuration")]
    print_config: bool,
}

impl SidecarArgs {
    /// Whether the command starts a sidecar, and does not only check or print the configuration.
    pub(super) fn serves(&self) -> bool {
        !self.print_config && self.check_config.is_none()
    }
}

/// What `--check-config` checks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Checks {
    /// Only this machine
    Local,
    /// This machine and the servers of the store
    Connect,
}

pub fn run(args: SidecarArgs, parsed: Parsed, line: CommandLine) -> ExitCode {
    let config = match checked(args.config) {
        Ok(config) => config,
        Err(error) => return super::fail(&error, super::EXIT_USAGE),
    };
    if let Err(error) = limits::check_threads() {
        return super::fail(&error, super::EXIT_USAGE);
    }
    let _log = match logging::init(&config.logs.filter, config.logs.format) {
        Ok(log) => log,
        Err(error) => return super::fail(&error, super::EXIT_USAGE),
    };
    parsed.doubts.log();
    if args.print_config {
        output::print(parsed.to_toml());
        return ExitCode::SUCCESS;
    }
    if let Err(error) = parsed.check_file_is_private() {
        return super::fail(&error, super::EXIT_USAGE);
    }
    if let Some(checks) = args.check_config {
        for remark in &parsed.doubts.remarks {
            output::print_line(format_args!("unused  {remark}"));
        }
        return check(&config, checks);
    }
    let file = args.file.map(|path| ConfigFile { path, load: Arc::new(move || load(&line)) });
    match sidecar::run(Loaded { config, values: parsed.values }, file) {
        Ok(()) => ExitCode::SUCCESS,
        Err(
            error @ (SidecarError::Descriptors(_)
            | SidecarError::Peer(PeerError::Link(LinkError::NoKey(_)))),
        ) => super::fail(&error, super::EXIT_USAGE),
        Err(error) => super::fail(&error, 1),
    }
}

/// Checks the configuration. Clients share the variable of `--ipc-dir`, and for them it may name a port.
pub(super) fn checked(config: Config) -> Result<Config, ConfigError> {
    let mut config = config.checked()?;
    config.serving.ipc_dir = socket_directory(&config.serving.ipc_dir)?;
    Ok(config)
}

/// The directory that a value of `--ipc-dir` stands for.
pub(super) fn socket_directory(given: &Path) -> Result<PathBuf, ConfigError> {
    let Some(text) = given.to_str() else { return Ok(given.to_owned()) };
    let why = match text.parse() {
        Ok(Address::Directory(path)) => return Ok(path),
        Ok(port) => format!(
            "{port} is an address for clients, but a sidecar needs a directory for its sockets; unset AFT_IPC_DIR, or give \
             --ipc-dir. --http and --grpc choose the ports"
        ),
        Err(why) => why.to_string(),
    };
    Err(ConfigError::Value { name: "ipc-dir".to_owned(), why })
}

/// Puts the configuration together again, with the present text of the file.
fn load(line: &CommandLine) -> Result<Loaded, ConfigError> {
    let invalid = |error: clap::Error| ConfigError::Value {
        name: "config".to_owned(),
        why: error.to_string(),
    };
    let parsed = line.parse().map_err(|error| match error {
        aft_config::ParseError::Config(error) => error,
        aft_config::ParseError::Usage(error) => invalid(error),
    })?;
    match super::Cli::from_arg_matches(&parsed.matches).map_err(invalid)?.command {
        Command::Sidecar(args) | Command::Grpc(args) | Command::Dev(args) => {
            Ok(Loaded { config: checked(args.config)?, values: parsed.values })
        }
        _ => unreachable!("the same command line names the same subcommand"),
    }
}

fn check(config: &Config, checks: Checks) -> ExitCode {
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
    let runtime = match runtime {
        Ok(runtime) => runtime,
        Err(error) => return super::fail(&error, 1),
    };
    let findings = runtime.block_on(preflight::check(config, checks == Checks::Connect));
    // A name that does not resolve may block a thread for long.
    runtime.shutdown_background();
    let mut is_usable = true;
    for finding in findings {
        match finding.result {
            Ok(what) => output::print_line(format_args!("ok      --{}: {what}", finding.option)),
            Err(why) => {
                is_usable = false;
                match why.starts_with("--") {
                    true => output::print_error(why),
                    false => output::print_error(format_args!("--{}: {why}", finding.option)),
                }
            }
        }
    }
    if is_usable {
        output::print_line("the configuration is usable");
        return ExitCode::SUCCESS;
    }
    ExitCode::from(super::EXIT_USAGE)
}
