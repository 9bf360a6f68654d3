//! `aft scheduler`: runs the calls of Cloudburst's clients on the executors of sidecars.

use std::net::IpAddr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use aft_config::{LogFormat, dns_name, ip_address};
use aft_ops::logging;
use aft_options::units::{count, seconds};
use aft_scheduler_daemon::{Config, Options, Place};
use clap::{ArgMatches, Command, CommandFactory, FromArgMatches, Parser, ValueEnum};

pub const NAME: &str = "scheduler";

/// Run the calls of Cloudburst's clients as transactions.
///
/// Clients use Cloudburst's TCP ports 5000 to 5006. The scheduler answers Anna's protocol itself on the ports 6450 to 6453
/// and 6200, whichever store the sidecars have, so Anna must not listen on the same address. Sidecars connect to port 5014
/// when one of their executors names this scheduler.
///
/// When the scheduler is ready, it prints one line that begins with "ready". Logs go to standard error. SIGTERM and SIGINT
/// end the scheduler at once, with status 0, and the calls that have not ended get no result.
#[derive(Parser)]
#[command(name = NAME, hide = true)]
struct SchedulerArgs {
    /// IP address of this machine, at which clients and sidecars reach the scheduler
    #[arg(long, env = "AFT_IP", value_name = "IP", value_parser = reachable_ip, help_heading = "Serving")]
    ip: IpAddr,
    /// IP address to listen on, such as 0.0.0.0 for all interfaces. The default is --ip
    #[arg(long, value_name = "IP", value_parser = ip_address, help_heading = "Serving")]
    bind: Option<IpAddr>,
    /// Host that clients are told to use as Anna's routing tier, such as a load balancer. The default is --ip
    #[arg(long, value_name = "HOST", value_parser = host, help_heading = "Serving")]
    routing_address: Option<String>,
    /// File with the secret of the cluster (see aft keys). The sidecars need the same key
    #[arg(long, env = "AFT_CLUSTER_KEY", value_name = "FILE", help_heading = "Cluster")]
    cluster_key: PathBuf,
    /// Run a function only on the executors of one machine. Repeat the option for further functions
    #[arg(long, value_name = "FUNCTION=IP", value_parser = place, help_heading = "Cluster")]
    place: Vec<Place>,
    /// How long a call is retried after its first failure
    #[arg(
        long,
        value_name = "DURATION",
        default_value = "60s",
        value_parser = seconds(0.001..=3600.0),
        help_heading = "Transactions"
    )]
    deadline: Duration,
    /// How long the value of a future stays. By default, it stays indefinitely unless its call has an output key
    #[arg(
        long,
        value_name = "DURATION",
        value_parser = seconds(0.001..=366.0 * 86_400.0),
        help_heading = "Transactions"
    )]
    future_lifetime: Option<Duration>,
    /// What the client_id of a call identifies
    #[arg(long, value_enum, default_value = "call", help_heading = "Transactions")]
    client_id: ClientIdMeaning,
    /// New callers wait while this many calls have not ended
    #[arg(
        long,
        value_name = "N",
        default_value_t = Config::default().calls_max,
        value_parser = count,
        help_heading = "Limits"
    )]
    backlog_calls: usize,
    /// New callers wait while the calls that have not ended have this size, in MiB
    #[arg(
        long,
        value_name = "N",
        default_value_t = Config::default().call_bytes_max >> 20,
        value_parser = count,
        help_heading = "Limits"
    )]
    backlog_mib: usize,
    /// Log level, or directives such as aft=debug,warn
    #[arg(
        long,
        env = "AFT_LOG",
        value_name = "FILTER",
        default_value = "info",
        help_heading = "Logs"
    )]
    log: String,
    /// Format of the log lines
    #[arg(long, env = "AFT_LOG_FORMAT", value_enum, default_value = "text", help_heading = "Logs")]
    log_format: LogFormat,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum ClientIdMeaning {
    /// One call, which takes effect once however often it is sent
    Call,
    /// The client, so that each call runs
    Client,
}

impl SchedulerArgs {
    fn into_options(self) -> Options {
        Options {
            ip: self.ip,
            bind: self.bind.unwrap_or(self.ip),
            routing_address: self.routing_address.unwrap_or_else(|| self.ip.to_string()),
            cluster_key: self.cluster_key,
            config: Config {
                deadline: self.deadline,
                calls_max: self.backlog_calls,
                call_bytes_max: self.backlog_mib.saturating_mul(1 << 20),
                future_lifetime: self.future_lifetime,
                deduplicates: self.client_id == ClientIdMeaning::Call,
                places: self.place,
            },
        }
    }
}

/// Clients are told this address, so it must name one machine.
fn reachable_ip(text: &str) -> Result<IpAddr, String> {
    let ip = ip_address(text)?;
    if ip.is_unspecified() {
        return Err(format!("use an address of this machine, and add --bind {ip}"));
    }
    Ok(ip)
}

/// Cloudburst's client appends a port to this text, and takes an empty one for a timeout.
fn host(text: &str) -> Result<String, String> {
    let name = dns_name(text.trim()).ok().filter(|name| !name.is_empty());
    name.ok_or_else(|| "use a host name or an IPv4 address, without a port".to_owned())
}

fn place(text: &str) -> Result<Place, String> {
    let parts = text.rsplit_once('=').filter(|(function, _)| !function.is_empty());
    let (function, machine) = parts.ok_or("use FUNCTION=IP, such as resize=10.0.0.7")?;
    Ok(Place { function: function.to_owned(), machine: ip_address(machine)?.to_string() })
}

pub fn command() -> Command {
    SchedulerArgs::command()
}

pub fn run(given: &ArgMatches) -> ExitCode {
    let args = match SchedulerArgs::from_arg_matches(given) {
        Ok(args) => args,
        Err(error) => return super::output::print_usage(&error),
    };
    let _log = match logging::init(&args.log, args.log_format) {
        Ok(log) => log,
        Err(error) => return super::fail(&error, super::EXIT_USAGE),
    };
    match aft_scheduler_daemon::run(args.into_options()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => super::fail(&error, 1),
    }
}
