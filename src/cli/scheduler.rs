//! `aft scheduler`: runs the calls of Cloudburst's clients on the executors of sidecars.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use aft_config::{LogFormat, Network, dns_name, ip_address, socket_address};
use aft_ops::logging;
use aft_ops::traces::url_at;
use aft_options::ConfigError;
use aft_options::units::{count, seconds};
use aft_scheduler_daemon::{Config, HttpOptions, Options, Place, Protocols};
use clap::{Args, ValueEnum};

/// Run the calls of Cloudburst's clients as transactions.
///
/// This is the scheduler of a Cloudburst cluster. It sends each function to an executor, commits each call, and retries
/// after conflicts and failures. It reaches the store through the sidecars of the executors, and needs none of its own.
/// To take the settings from Cloudburst's configuration file, start it with `python -m aft_cloudburst scheduler`.
///
/// Clients use Cloudburst's TCP ports 5000 to 5006, and the commands of `aft_cloudburst` use port 5012.
/// The scheduler answers Anna's protocol itself on the ports 6450 to 6453 and 6200, whichever store the sidecars have, so
/// Anna must not listen on the same address. Sidecars connect to port 5014 when one of their executors names this scheduler.
/// Only that port checks the cluster key, so admit only trusted machines to the others.
///
/// When the scheduler is ready, it prints one line that begins with "ready". Logs go to standard error. On SIGTERM or SIGINT,
/// the scheduler finishes the calls that it has begun, hands over the others, and exits with status 0 within 15 s. A second
/// signal ends it at once.
#[derive(Args)]
pub struct SchedulerArgs {
    /// IP address of this machine, at which clients and sidecars reach the scheduler
    #[arg(long, env = "AFT_IP", value_name = "IP", value_parser = reachable_ip, help_heading = "Serving")]
    ip: IpAddr,
    /// IP address to listen on, such as 0.0.0.0 for all interfaces. The default is --ip
    #[arg(long, value_name = "IP", value_parser = ip_address, help_heading = "Serving")]
    bind: Option<IpAddr>,
    /// Host that clients are told to use as Anna's routing tier, such as a load balancer. The default is --ip
    #[arg(long, value_name = "HOST", value_parser = host, help_heading = "Serving")]
    routing_address: Option<String>,
    /// Send clients to the Anna at --routing-address, and leave Anna's ports free
    ///
    /// Clients then bypass the sidecars, so a put of Cloudburst's own client can be lost to a concurrent call. Use this for
    /// values above 128 MiB, or for Anna's causal and priority lattices.
    #[arg(long, requires = "routing_address", help_heading = "Serving")]
    clients_use_anna: bool,
    /// Answer only Anna's protocol, for a Cloudburst that runs its own scheduler
    ///
    /// Start the sidecars with --scheduler IP, so that they connect to this process.
    #[arg(long, conflicts_with = "clients_use_anna", help_heading = "Serving")]
    anna_only: bool,
    /// Address of an HTTP endpoint with the page of calls, /metrics, /livez and /readyz. By default, there is none
    ///
    /// Only root and the scheduler's own user see the page, and only from this machine.
    #[arg(long, value_name = "IP:PORT", help_heading = "Serving")]
    admin: Option<SocketAddr>,
    #[command(flatten)]
    http: HttpArgs,
    /// File with the secret of the cluster (see aft keys). The sidecars need the same key
    #[arg(long, env = "AFT_CLUSTER_KEY", value_name = "FILE", help_heading = "Cluster")]
    cluster_key: PathBuf,
    /// Run a function only on the executors of one machine. Repeat the option for further functions
    #[arg(long, value_name = "FUNCTION=IP", value_parser = place, help_heading = "Cluster")]
    place: Vec<Place>,
    /// How an executor is chosen for a function
    #[arg(long, value_enum, default_value = "locality", help_heading = "Cluster")]
    policy: Policy,
    /// How long a call is retried after its first failure, and how long a direct response waits for its client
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
    /// Keep the calls with a future only in memory. That is faster, but a scheduler that dies loses its unfinished calls
    #[arg(long, help_heading = "Transactions")]
    calls_in_memory: bool,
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
    /// URL of an OpenTelemetry collector that takes OTLP over HTTP, such as `http://127.0.0.1:4318`
    ///
    /// Each call gets a span, with one below it for each function. Without this option or `OTEL_EXPORTER_OTLP_ENDPOINT`,
    /// the scheduler records no traces.
    #[arg(long, env = "AFT_OTLP_ENDPOINT", value_name = "URL", value_parser = url, help_heading = "Traces")]
    otlp_endpoint: Option<String>,
    /// Share of the calls that are traced, from 0 to 1
    #[arg(long, env = "AFT_OTLP_SAMPLE", value_name = "SHARE", default_value = "1", value_parser = share, help_heading = "Traces")]
    otlp_sample: f64,
}

// These options have the names and the rules of the sidecar's.
#[derive(Args)]
struct HttpArgs {
    /// Address on which the scheduler takes calls over HTTP with JSON, such as 127.0.0.1:5080. By default, there is none
    ///
    /// Callers on other machines need TLS, and a certificate or a token: see --tls-cert, --tls-client-ca and --tokens.
    /// Without these, a loopback address serves only root and the scheduler's own user.
    #[arg(long, value_name = "IP:PORT", value_parser = socket_address, conflicts_with = "anna_only", help_heading = "HTTP")]
    http: Option<SocketAddr>,
    /// Certificate for TLS on --http, in PEM format. The scheduler reads changed certificates and tokens within seconds
    #[arg(long, value_name = "FILE", requires = "http", help_heading = "HTTP")]
    tls_cert: Option<PathBuf>,
    /// Private key of --tls-cert, in PEM format
    #[arg(long, value_name = "FILE", requires = "http", help_heading = "HTTP")]
    tls_key: Option<PathBuf>,
    /// Certificates of authorities, in PEM format. Each caller on --http then needs a certificate of one of them
    #[arg(long, value_name = "FILE", requires = "http", help_heading = "HTTP")]
    tls_client_ca: Option<PathBuf>,
    /// TOML file of tokens (see aft token). Each request on --http then needs one without prefixes that is not read-only
    #[arg(long, value_name = "FILE", requires = "http", help_heading = "HTTP")]
    tokens: Option<PathBuf>,
    /// Serve other machines and users on --http without TLS, or without certificates and tokens
    #[arg(long, requires = "http", help_heading = "HTTP")]
    insecure_listen: bool,
}

impl HttpArgs {
    fn into_options(self) -> Result<Option<HttpOptions>, ConfigError> {
        let Self { http, tls_cert, tls_key, tls_client_ca, tokens, insecure_listen } = self;
        let network =
            Network { grpc: None, http, tls_cert, tls_key, tls_client_ca, tokens, insecure_listen };
        network.check()?;
        Ok(http.map(|address| HttpOptions {
            address,
            tls: network.tls(),
            is_for_local_users: network.is_for_local_users(),
            tokens: network.tokens,
        }))
    }
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Policy {
    /// Prefer a free executor that has already read the references among the arguments
    Locality,
    /// Take any free executor
    Random,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum ClientIdMeaning {
    /// One call, which takes effect once however often it is sent
    Call,
    /// The client, so that each call runs
    Client,
}

impl SchedulerArgs {
    fn into_options(self) -> Result<Options, ConfigError> {
        let protocols = match (self.clients_use_anna, self.anna_only) {
            (true, _) => Protocols::OnlyCloudburst,
            (_, true) => Protocols::OnlyAnna,
            _ => Protocols::Both,
        };
        Ok(Options {
            ip: self.ip,
            bind: self.bind.unwrap_or(self.ip),
            routing_address: self.routing_address.unwrap_or_else(|| self.ip.to_string()),
            cluster_key: self.cluster_key,
            protocols,
            admin: self.admin,
            http: self.http.into_options()?,
            otlp_endpoint: self.otlp_endpoint,
            otlp_share: self.otlp_sample,
            config: Config {
                deadline: self.deadline,
                calls_max: self.backlog_calls,
                call_bytes_max: self.backlog_mib.saturating_mul(1 << 20),
                future_lifetime: self.future_lifetime,
                deduplicates: self.client_id == ClientIdMeaning::Call,
                places: self.place,
                prefers_locality: self.policy == Policy::Locality,
                publishes: self.clients_use_anna,
                stores_calls: !self.calls_in_memory,
                address: self.ip.to_string(),
                ..Config::default()
            },
        })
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

fn url(text: &str) -> Result<String, &'static str> {
    url_at(text).map(|_| text.to_owned()).ok_or("use a URL such as http://127.0.0.1:4318")
}

fn share(text: &str) -> Result<f64, &'static str> {
    let share = text.parse().ok().filter(|share| (0.0..=1.0).contains(share));
    share.ok_or("use a share from 0 to 1, such as 0.01")
}

fn place(text: &str) -> Result<Place, String> {
    let parts = text.rsplit_once('=').filter(|(function, _)| !function.is_empty());
    let (function, machine) = parts.ok_or("use FUNCTION=IP, such as resize=10.0.0.7")?;
    Ok(Place { function: function.to_owned(), machine: ip_address(machine)?.to_string() })
}

pub fn run(args: SchedulerArgs) -> ExitCode {
    let _log = match logging::init(&args.log, args.log_format) {
        Ok(log) => log,
        Err(error) => return super::fail(&error, super::EXIT_USAGE),
    };
    let options = match args.into_options() {
        Ok(options) => options,
        Err(error) => return super::fail(&error, super::EXIT_USAGE),
    };
    match aft_scheduler_daemon::run(options) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => super::fail(&error, 1),
    }
}
