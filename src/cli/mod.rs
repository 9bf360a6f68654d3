//! The command line: one file per subcommand.

mod admin;
#[cfg(feature = "anna")]
mod anna_fill;
#[cfg(feature = "anna")]
mod anna_server;
mod balancer;
#[cfg(feature = "bench")]
mod bench;
mod child;
#[cfg(feature = "anna")]
mod cluster;
mod cluster_key;
mod connect;
mod dev;
mod direct_values;
mod explain;
mod finding;
mod gc;
mod health;
mod help;
mod inspect;
mod key_file;
mod keys;
mod load;
mod lock;
mod locks;
mod log_level;
mod manager;
mod manual;
mod output;
mod page;
mod queue;
mod retention;
mod scheduler;
mod sidecar;
#[cfg(feature = "sim")]
mod sim;
mod started;
mod store;
mod text;
mod token;
#[cfg(feature = "top")]
mod top;
mod transfer;
mod txns;
mod watch;

use std::process::ExitCode;

use aft_config::{CommandLine, ParseError};
use aft_ops::limits;
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};

/// A configuration that cannot be used (EX_USAGE of sysexits.h).
const EXIT_USAGE: u8 = 64;

/// Where `aft grpc` serves. The original AFT has the same port.
const GRPC: &str = "127.0.0.1:7654";

/// The help of --tokens and --insecure-listen for daemons that use these options for the admin endpoint only.
const ADMIN_TOKENS_HELP: &str = "TOML file of tokens. On --admin, other machines and other users need a token with admin = true for all but the probes and /metrics";
const ADMIN_INSECURE_HELP: &str =
    "Without --tokens, open all paths of --admin to everybody who reaches the port";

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
    /// Try aft: run a sidecar that keeps its data in memory
    ///
    /// This is aft sidecar with --storage memory, and with a socket directory that needs no special rights. Clients of
    /// the same user find this sidecar by themselves, unless /requests exists. The command prints the line that points
    /// other clients to it. Ctrl-C ends the sidecar, and all data is then gone. All options are those of aft sidecar.
    Dev(Box<sidecar::SidecarArgs>),
    /// Serve the process that has started this one, as aft.start does
    ///
    /// This is aft sidecar --ephemeral --create, with a socket directory of its own. The first line of standard input names
    /// the store: postgres://…, redis://…, or a directory. The command prints the line "ready", or the reason why it cannot
    /// serve. After more input, or the end of the input, it ends as soon as no client is connected. It takes the options of aft sidecar.
    /// With --renews-address, it also ends when the store refuses its login, so that the next start can bring a new password.
    Child,
    Get(keys::GetArgs),
    Put(keys::PutArgs),
    Delete(keys::DeleteArgs),
    Scan(keys::ScanArgs),
    Watch(watch::WatchArgs),
    Lock(lock::LockArgs),
    Locks(locks::LocksArgs),
    Queue(queue::QueueArgs),
    Load(load::LoadArgs),
    Health(Box<health::HealthArgs>),
    #[cfg(feature = "top")]
    Top(Box<top::TopArgs>),
    Page(Box<page::PageArgs>),
    Txns(Box<txns::TxnsArgs>),
    Explain(Box<explain::ExplainArgs>),
    LogLevel(Box<log_level::LogLevelArgs>),
    Backup(Box<transfer::BackupArgs>),
    Check(Box<transfer::CheckArgs>),
    Export(Box<transfer::ExportArgs>),
    Import(Box<transfer::ImportArgs>),
    Inspect(Box<inspect::InspectArgs>),
    Gc(Box<gc::GcArgs>),
    Retention(Box<retention::RetentionArgs>),
    #[cfg(feature = "anna")]
    AnnaFill(Box<anna_fill::AnnaFillArgs>),
    #[cfg(feature = "sim")]
    Sim(sim::SimArgs),
    #[cfg(feature = "bench")]
    Bench(Box<bench::BenchArgs>),
    #[cfg(feature = "anna")]
    AnnaServer(Box<anna_server::AnnaServerArgs>),
    Scheduler(Box<scheduler::SchedulerArgs>),
    Manager(Box<manager::ManagerArgs>),
    Lb(Box<balancer::BalancerArgs>),
    #[cfg(feature = "anna")]
    Cluster(cluster::ClusterArgs),
    Token(token::TokenArgs),
    Keys(cluster_key::KeysArgs),
    Completions(manual::CompletionsArgs),
    Man(manual::ManArgs),
}

impl Command {
    /// Whether the command works on a store by itself, and ends. The daemons write their warnings to their logs.
    fn opens_store(&self) -> bool {
        use Command::{Backup, Check, Export, Gc, Import, Inspect, Retention};
        match self {
            Inspect(args) => args.node.is_none(),
            #[cfg(feature = "anna")]
            Command::AnnaFill(_) => true,
            _ => {
                matches!(self, Backup(_) | Check(_) | Export(_) | Import(_) | Gc(_) | Retention(_))
            }
        }
    }
}

/// All subcommands with their options. Some subcommands are `aft sidecar` with other defaults.
fn command() -> clap::Command {
    // A command that only reads would hide a mistyped --store if it created one.
    let creating =
        |command: clap::Command| command.mut_arg("create", |create| create.default_value("true"));
    help::with_groups(Cli::command())
        .mut_subcommand("put", creating)
        .mut_subcommand("load", creating)
        .mut_subcommand("lock", creating)
        .mut_subcommand("grpc", |grpc| grpc.mut_arg("grpc", |port| port.default_value(GRPC)))
        .mut_subcommand("dev", dev::with_defaults)
}

/// Parses the command line and runs the subcommand.
pub fn run() -> ExitCode {
    limits::keep_files_private();
    if let Some(options) = child::given_options() {
        return child::run(options);
    }
    let mut line = CommandLine::new(command(), std::env::args_os());
    if std::env::args_os().nth(1).is_some_and(|name| name == "dev") {
        // A trial must not reach the application's store.
        line = line.without_variables(&["AFT_STORE"]);
    }
    let parsed = match line.parse() {
        Ok(parsed) => parsed,
        Err(ParseError::Usage(error)) => return output::print_usage(&error),
        Err(ParseError::Config(error)) => return fail(&error, EXIT_USAGE),
    };
    let cli = match Cli::from_arg_matches(&parsed.matches) {
        Ok(cli) => cli,
        Err(answer) => return output::print_usage(&answer),
    };
    if let Err(why) = transfer::check_options(&parsed.matches) {
        output::print_error(why);
        return ExitCode::from(EXIT_USAGE);
    }
    if cli.command.opens_store() {
        parsed.doubts.warnings.iter().for_each(output::print_error);
    }
    match cli.command {
        Command::Sidecar(args) | Command::Grpc(args) => sidecar::run(*args, parsed, line),
        Command::Dev(args) => dev::run(*args, parsed, line),
        Command::Child => child::run(Vec::new()),
        Command::Get(args) => keys::get(&args),
        Command::Put(args) => keys::put(&args),
        Command::Delete(args) => keys::delete(&args),
        Command::Scan(args) => keys::scan(&args),
        Command::Watch(args) => watch::run(&args),
        Command::Lock(args) => lock::run(&args),
        Command::Locks(args) => locks::run(&args),
        Command::Queue(args) => queue::run(&args),
        Command::Load(args) => load::run(&args),
        Command::Health(args) => health::run(&args, &parsed),
        #[cfg(feature = "top")]
        Command::Top(args) => top::run(&args, &parsed),
        Command::Page(args) => page::run(&args, &parsed),
        Command::Txns(args) => txns::run(&args, &parsed),
        Command::Explain(args) => explain::run(&args, &parsed),
        Command::LogLevel(args) => log_level::run(&args, &parsed),
        Command::Backup(args) => transfer::backup(*args),
        Command::Check(args) => transfer::check(*args),
        Command::Export(args) => transfer::export(*args),
        Command::Import(args) => transfer::import(*args),
        Command::Inspect(args) => inspect::run(*args),
        Command::Gc(args) => gc::run(*args),
        Command::Retention(args) => retention::run(*args),
        #[cfg(feature = "anna")]
        Command::AnnaFill(args) => anna_fill::run(*args),
        #[cfg(feature = "sim")]
        Command::Sim(args) => sim::run(args),
        #[cfg(feature = "bench")]
        Command::Bench(args) => bench::run(*args),
        #[cfg(feature = "anna")]
        Command::AnnaServer(args) => anna_server::run(*args),
        Command::Scheduler(args) => scheduler::run(*args),
        Command::Manager(args) => manager::run(*args, &parsed),
        Command::Lb(args) => balancer::run(*args, &parsed),
        #[cfg(feature = "anna")]
        Command::Cluster(args) => cluster::run(args),
        Command::Token(args) => token::run(&args),
        Command::Keys(args) => cluster_key::run(&args),
        Command::Completions(args) => manual::completions(&args),
        Command::Man(args) => manual::man(&args),
    }
}

/// Prints the error and returns the exit status.
fn fail(error: &dyn std::error::Error, status: u8) -> ExitCode {
    output::print_error(error);
    ExitCode::from(status)
}
