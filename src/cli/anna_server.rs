//! `aft anna-server`: a small store that speaks Anna's protocol.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use aft_anna::server::{
    self, ClusterOptions, Handle, Member, Misbehaviour, Options, PortOffset, ServerError, admin,
};
use aft_config::{LogFormat, socket_address};
use aft_ops::announce::announce;
use aft_ops::logging;
use aft_ops::signals::{self, Signals};
use clap::Args;
use tokio::net::TcpListener;

/// Run a small store that speaks Anna's protocol, for tests, demonstrations and laptops.
///
/// This server is NOT a replacement for Anna: it has no tiers and no elasticity. It answers as Anna does wherever a
/// client can tell the difference, except for one key by which sidecars recognize it and accept a single replica. On request, the server
/// misbehaves like a cluster in trouble.
///
/// A client first asks a routing thread (TCP port 6450 and up) which storage thread (port 6200 and up) keeps a key. It
/// then sends reads and writes to that storage thread. When the server is ready, it prints one line that begins with
/// "ready" and names its endpoints. Logs go to standard error. SIGTERM and SIGINT end the server with status 0. SIGHUP is
/// ignored and logged.
///
/// The first write of a key sets the key's lattice type. The type decides how two writes merge. LWW: the greater
/// timestamp wins, and on a tie the later write. SET and ORDERED_SET: both sets merge into their union. PRIORITY: the
/// lower priority wins. SINGLE_CAUSAL and MULTI_CAUSAL: the newer vector clock wins, and concurrent values are all
/// kept.
///
/// As in Anna, there is no delete operation, and an empty value reads as a missing key. A write is acknowledged but not
/// stored if it has no lattice type or another type than the key.
///
/// Several servers form a cluster if all of them have the same --members, --replication and --threads. Each key is then
/// kept by --replication servers, and routing names all of them. The server that receives a write acknowledges it
/// alone, and sends it to the other servers every --gossip seconds. If the server dies before that, the write is lost.
/// A server that starts receives its keys from the other servers. Routing keeps naming a server that has died. As in
/// Anna, a deletion (a write of an empty value) is not sent to the other servers.
///
/// An empty key ends Anna's storage process. This server ignores empty keys.
#[derive(Args)]
#[command(after_long_help = CONTROL)]
pub struct AnnaServerArgs {
    /// IP address to listen on. Clients receive this address, so they must be able to reach it
    #[arg(long, value_name = "IP", default_value = "127.0.0.1", help_heading = "Network")]
    ip: Ipv4Addr,
    /// Number that is added to all of Anna's port numbers. "free" chooses a number for which all ports are free
    #[arg(long, value_name = "N|free", default_value = "0", help_heading = "Network")]
    port_offset: PortOffset,
    /// Number of storage threads, 1 to 50. Keys are hashed over them, and each thread has its own port
    #[arg(long, value_name = "T", default_value_t = 1, help_heading = "Network")]
    threads: usize,
    /// Number of routing threads, 1 to 10. Each thread has its own port. Real clusters run four
    #[arg(long, value_name = "R", default_value_t = 1, help_heading = "Network")]
    routing_threads: usize,
    /// Address for control over HTTP, see below. Port 0 chooses a free port
    #[arg(long, value_name = "ADDR:PORT", value_parser = socket_address, help_heading = "Network")]
    admin: Option<SocketAddr>,
    /// Directory for the values. Acknowledged writes then survive a crash of the process. Without this option, values
    /// are only in memory, as in Anna's memory tier
    #[arg(long, value_name = "DIR", help_heading = "Data")]
    data_dir: Option<PathBuf>,
    /// Acknowledge writes before they are on the disk. They then survive kill -9, but not a power failure
    #[arg(long, requires = "data_dir", help_heading = "Data")]
    no_sync: bool,
    /// All servers of the cluster, separated by commas. Name each server by its --ip and --port-offset
    #[arg(
        long,
        value_name = "IP[+OFFSET],...",
        value_delimiter = ',',
        help_heading = "Replication"
    )]
    members: Vec<Member>,
    /// Number of members that keep each key
    #[arg(long, value_name = "N", default_value_t = 1, help_heading = "Replication")]
    replication: usize,
    /// Interval at which this server sends new writes to the other members, in seconds. Anna uses 10
    #[arg(
        long,
        value_name = "SECONDS",
        default_value = "10",
        value_parser = parse_seconds,
        help_heading = "Replication"
    )]
    gossip: Duration,
    #[command(flatten)]
    misbehaviour: MisbehaviourArgs,
    /// Log level, or directives such as aft=debug,warn
    #[arg(
        long,
        env = "AFT_LOG",
        value_name = "FILTER",
        default_value = "warn",
        help_heading = "Logs"
    )]
    log: String,
    /// Format of the log lines
    #[arg(long, env = "AFT_LOG_FORMAT", value_enum, default_value = "text", help_heading = "Logs")]
    log_format: LogFormat,
}

#[derive(Args)]
#[command(next_help_heading = "Misbehaviour (fractions are from 0 to 1)")]
struct MisbehaviourArgs {
    /// Drop this fraction of requests before the server handles them
    #[arg(long, value_name = "FRACTION", default_value_t)]
    drop_requests: f64,
    /// Drop this fraction of replies after the server has handled the request
    #[arg(long, value_name = "FRACTION", default_value_t)]
    drop_replies: f64,
    /// Delay each reply by a random time from this range, in milliseconds
    #[arg(long, value_name = "MIN-MAX", default_value = "0-0", value_parser = parse_delay)]
    delay_ms: (u64, u64),
    /// Send this fraction of replies twice
    #[arg(long, value_name = "FRACTION", default_value_t)]
    twice: f64,
    /// Let this fraction of replies leave after the next reply
    #[arg(long, value_name = "FRACTION", default_value_t)]
    reorder: f64,
    /// Answer this fraction of keys with WRONG_THREAD
    #[arg(long, value_name = "FRACTION", default_value_t)]
    wrong_thread: f64,
    /// Let routing answer that there are no storage servers
    #[arg(long)]
    no_servers: bool,
    /// Drop all requests
    #[arg(long)]
    silent: bool,
    /// Let look-ups wait for this fraction of new keys, as in Anna while a storage node is dead. 1,000 of them block routing
    #[arg(long, value_name = "FRACTION", default_value_t)]
    lost_factors: f64,
    /// Send a member that returns only the first 50 of its keys, as Anna does
    #[arg(long)]
    short_rejoin: bool,
    /// Seed of the random numbers. With the same seed, the same requests in the same order meet the same faults
    #[arg(long, value_name = "SEED", default_value_t)]
    seed: u64,
}

const CONTROL: &str = r#"Control over HTTP (--admin):
  GET  /status     get keys, bytes, counters, endpoints and the present misbehaviour, as JSON
  POST /misbehave  replace the misbehaviour; faults that are not named end, so {} ends all:
                   {"drop_requests": 0.1, "drop_replies": 0.1, "delay_ms": [0, 50], "twice": 0.1,
                    "reorder": 0.1, "wrong_thread": 0.05, "no_servers": false, "silent": false,
                    "lost_factors": 0.5, "short_rejoin": true, "seed": 1}
  POST /forget     discard all values and all memory of keys, like a restart of Anna's memory tier
  POST /move       move keys and their values to another storage thread:
                   {"keys": ["a", "b"], "to": 1}, or all keys to the next thread: {"rotate": 1}
                   (this does not change the other members of a cluster)
  POST /depart     note that another member is gone for good: until it starts again, routing does
                   not name it and other members keep its keys: {"member": "127.0.0.1+100"}
  POST /leave      leave the cluster in order, and send all values to the other members; post
                   /depart to them first
Each POST answers with the status after the change, or with 400 and {"error": "..."}.

Examples:
  aft anna-server
  aft anna-server --threads 4 --routing-threads 4 --data-dir /tmp/anna
  aft anna-server --port-offset 1 --replication 2 --members 127.0.0.1+1,127.0.0.1+101 &
  aft anna-server --port-offset 101 --replication 2 --members 127.0.0.1+1,127.0.0.1+101
  aft anna-server --port-offset 100 --admin 127.0.0.1:9465 --drop-replies 0.05 --delay-ms 0-20
  curl --data '{"silent": true}' 127.0.0.1:9465/misbehave"#;

/// Parses a range of milliseconds, or a single number of milliseconds.
fn parse_delay(text: &str) -> Result<(u64, u64), std::num::ParseIntError> {
    let (shortest, longest) = text.split_once('-').unwrap_or((text, text));
    Ok((shortest.trim().parse()?, longest.trim().parse()?))
}

fn parse_seconds(text: &str) -> Result<Duration, String> {
    let seconds: f64 = text.parse().map_err(|error| format!("{error}"))?;
    Duration::try_from_secs_f64(seconds).map_err(|error| error.to_string())
}

impl From<MisbehaviourArgs> for Misbehaviour {
    fn from(args: MisbehaviourArgs) -> Self {
        Self {
            drop_requests: args.drop_requests,
            drop_replies: args.drop_replies,
            delay_ms: args.delay_ms,
            twice: args.twice,
            reorder: args.reorder,
            wrong_thread: args.wrong_thread,
            no_servers: args.no_servers,
            silent: args.silent,
            lost_factors: args.lost_factors,
            short_rejoin: args.short_rejoin,
            seed: Some(args.seed),
        }
    }
}

pub fn run(args: AnnaServerArgs) -> ExitCode {
    let _log = match logging::init(&args.log, args.log_format) {
        Ok(log) => log,
        Err(error) => return super::fail(&error, super::EXIT_USAGE),
    };
    let options = Options {
        ip: args.ip,
        port_offset: args.port_offset,
        threads: args.threads,
        routing_threads: args.routing_threads,
        data_dir: args.data_dir,
        sync: !args.no_sync,
        cluster: ClusterOptions {
            members: args.members,
            replication: args.replication,
            gossip_every: args.gossip,
        },
        misbehaviour: args.misbehaviour.into(),
    };
    match serve(options, args.admin) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => super::fail(&error, exit_status(&error)),
    }
}

/// Starts the server and waits until it ends.
fn serve(options: Options, admin: Option<SocketAddr>) -> Result<(), ServerError> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(refused("an asynchronous runtime"))?;
    runtime.block_on(async {
        // Install the signal handlers first, so that a signal during the start also ends the server in order.
        let mut signals = Signals::listen().map_err(refused("handlers of SIGTERM and SIGINT"))?;
        signals::hangup().map(signals::ignore_hangups).map_err(refused("a handler of SIGHUP"))?;
        let listener = match admin {
            Some(address) => Some(listen(address).await?),
            None => None,
        };
        let data = options.data_dir.clone();
        let mut server = server::start(options)?;
        announce(ready(&server, data.as_deref(), listener.as_ref()));
        if let Some(listener) = listener {
            tokio::spawn(admin::serve(listener, server.control().clone()));
        }
        tokio::select! {
            ended = server.ended() => ended,
            _ = signals.termination() => Ok(()),
        }
    })
}

async fn listen(address: SocketAddr) -> Result<TcpListener, ServerError> {
    TcpListener::bind(address).await.map_err(refused("the --admin address"))
}

/// The line that tells the parent process that the server is ready.
fn ready(server: &Handle, data: Option<&Path>, admin: Option<&TcpListener>) -> String {
    let (routing, storage) = (server.routing().join(","), server.storage().join(","));
    let data = data.map_or("memory".to_owned(), |path| path.display().to_string());
    let admin = admin.and_then(|listener| listener.local_addr().ok());
    let admin = admin.map_or("none".to_owned(), |address| address.to_string());
    let offset = server.port_offset();
    format!(
        "ready routing={routing} storage={storage} port-offset={offset} data={data:?} admin={admin}"
    )
}

fn refused(what: &'static str) -> impl FnOnce(std::io::Error) -> ServerError {
    move |source| ServerError::System { what, source }
}

/// Returns the usage status for errors that the caller can correct by other options.
fn exit_status(error: &ServerError) -> u8 {
    match error {
        ServerError::PortOffset(_)
        | ServerError::Threads { .. }
        | ServerError::Cluster(_)
        | ServerError::Misbehaviour(_) => super::EXIT_USAGE,
        _ => 1,
    }
}
