//! The command line: one file per subcommand.

#[cfg(feature = "anna")]
mod anna_server;
mod balancer;
#[cfg(feature = "bench")]
mod bench;
mod gc;
mod inspect;
mod manager;
mod output;
mod sidecar;
#[cfg(feature = "sim")]
mod sim;
mod store;

use std::process::ExitCode;

use aft_daemon::config::{CommandLine, ParseError};
use aft_daemon::runtime::limits;
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};

/// A configuration that cannot be used (EX_USAGE of sysexits.h).
const EXIT_USAGE: u8 = 64;

/// Where `aft grpc` serves. The original AFT has the same port.
const GRPC: &str = "127.0.0.1:7654";

/// The help of --tokens and --insecure-listen for daemons that use these options for the admin endpoint only.
const ADMIN_TOKENS_HELP: &str = "TOML file of tokens. If other machines can reach --admin, /status needs a token with admin = true";
const ADMIN_INSECURE_HELP: &str = "Without --tokens, open /status of --admin to other machines";

/// Read-atomic transactions for serverless functions.
///
/// A sidecar runs on each machine. Functions on that machine read and write through the sidecar. All writes of a
/// transaction become visible together when the transaction commits, or never.
#[derive(Parser)]
#[command(name = "aft", version, max_term_width = 100)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    Sidecar(Box<sidecar::SidecarArgs>),
    /// Serve functions over gRPC, too
    ///
    /// This is aft sidecar with --grpc 127.0.0.1:7654. All options are those of aft sidecar.
    Grpc(Box<sidecar::SidecarArgs>),
    Inspect(Box<inspect::InspectArgs>),
    Gc(Box<gc::GcArgs>),
    #[cfg(feature = "sim")]
    Sim(sim::SimArgs),
    #[cfg(feature = "bench")]
    Bench(Box<bench::BenchArgs>),
    #[cfg(feature = "anna")]
    AnnaServer(Box<anna_server::AnnaServerArgs>),
    Manager(Box<manager::ManagerArgs>),
    Lb(Box<balancer::BalancerArgs>),
}

/// Parses the command line and runs the subcommand.
pub fn run() -> ExitCode {
    limits::keep_files_private();
    let command = Cli::command()
        .mut_subcommand("grpc", |grpc| grpc.mut_arg("grpc", |port| port.default_value(GRPC)));
    let line = CommandLine::new(command, std::env::args_os());
    let parsed = match line.parse() {
        Ok(parsed) => parsed,
        Err(ParseError::Usage(error)) => return output::print_usage(&error),
        Err(ParseError::Config(error)) => return fail(&error, EXIT_USAGE),
    };
    let cli = match Cli::from_arg_matches(&parsed.matches) {
        Ok(cli) => cli,
        Err(answer) => return output::print_usage(&answer),
    };
    match cli.command {
        Command::Sidecar(args) | Command::Grpc(args) => sidecar::run(*args, parsed, line),
        Command::Inspect(args) => inspect::run(*args),
        Command::Gc(args) => gc::run(*args),
        #[cfg(feature = "sim")]
        Command::Sim(args) => sim::run(args),
        #[cfg(feature = "bench")]
        Command::Bench(args) => bench::run(*args),
        #[cfg(feature = "anna")]
        Command::AnnaServer(args) => anna_server::run(*args),
        Command::Manager(args) => manager::run(*args, &parsed),
        Command::Lb(args) => balancer::run(*args),
    }
}

/// Prints the error and returns the exit status.
fn fail(error: &dyn std::error::Error, status: u8) -> ExitCode {
    output::print_error(error);
    ExitCode::from(status)
}
