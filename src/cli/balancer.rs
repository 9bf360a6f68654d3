//! `aft lb`: names a live node to each client.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use aft_cluster::balancer::{self, BalancerError, Options};
use aft_cluster::channels::KeyOptions;
use aft_cluster::peer;
use aft_config::{AdminOptions, LogFormat, Parsed, dns_name, ip_address, socket_address};
use aft_ops::logging;
use aft_options::units::seconds;
use clap::{ArgAction, ArgGroup, Args};

/// Name a live node to each client.
///
/// Clients ask with any message from a ZeroMQ REQ socket (TCP port 8000), as clients of the original AFT do. The reply is
/// the address of one node: IP, or IP:OFFSET. The reply is empty if no node is live. With --http, clients can also ask
/// over HTTP.
///
/// The load balancer asks all nodes for their load four times within --node-timeout (their TCP port 7777, and its own port
/// 8001; with --cluster-key, only their port 7778). So a node that is dead for longer than --node-timeout gets no clients. Each client gets the less loaded of two
/// random nodes. A client that names a key gets the node for that key. All load balancers name the same node for a key, so
/// the node has the key in its cache.
///
/// Nodes must be started with --peer, --manager or --dns, because other nodes listen on no port. Any number of load
/// balancers can serve one cluster. When the load balancer is ready, it prints one line that begins with "ready". Logs go
/// to standard error. SIGTERM and SIGINT end the load balancer at once, with status 0.
#[derive(Args)]
#[command(after_long_help = EXAMPLES)]
#[command(group = ArgGroup::new("members").args(["peer", "manager", "dns"]).required(true).multiple(true))]
pub struct BalancerArgs {
    /// Nodes of the cluster: IP or IP:OFFSET. A host name can stand for the IP. Give several nodes with commas or by repeating the option
    #[arg(
        long,
        env = "AFT_PEER",
        value_name = "IP[:OFFSET],...",
        value_delimiter = ',',
        value_parser = |text: &str| peer::peer_name(text.trim()),
        action = ArgAction::Append,
        help_heading = "Cluster"
    )]
    peer: Vec<String>,
    /// Manager that lists the nodes (see aft manager): IP or IP:OFFSET
    #[arg(long, env = "AFT_MANAGER", value_name = "IP[:OFFSET]", value_parser = node_name, help_heading = "Cluster")]
    manager: Option<String>,
    /// DNS name that resolves to the addresses of all nodes. The nodes have the --port-offset of the load balancer
    #[arg(long, env = "AFT_DNS", value_name = "NAME", value_parser = dns_name, help_heading = "Cluster")]
    dns: Option<String>,
    /// File with the secret of the cluster (see aft keys). The load balancer then speaks mutual TLS to the nodes
    #[arg(long, env = "AFT_CLUSTER_KEY", value_name = "FILE", help_heading = "Cluster")]
    cluster_key: Option<PathBuf>,
    /// Speak to daemons without the cluster key, on unencrypted ports that only a firewall protects
    #[arg(long, env = "AFT_PLAIN_PEERS", value_name = "BOOL", default_value = "false", default_missing_value = "true",
          num_args = 0..=1, require_equals = true, action = ArgAction::Set, help_heading = "Cluster")]
    plain_peers: bool,
    /// Time after which a silent node gets no clients
    #[arg(
        long,
        env = "AFT_NODE_TIMEOUT",
        value_name = "DURATION",
        default_value = "2s",
        value_parser = seconds(0.04..=3600.0),
        help_heading = "Cluster"
    )]
    node_timeout: Duration,
    /// IP address of this machine, at which clients and nodes reach the load balancer
    #[arg(
        long,
        env = "AFT_IP",
        value_name = "IP",
        default_value = "127.0.0.1",
        value_parser = ip_address,
        help_heading = "Serving"
    )]
    ip: IpAddr,
    /// Offset of the TCP ports 8000 and 8001
    #[arg(
        long,
        env = "AFT_PORT_OFFSET",
        value_name = "N",
        default_value = "0",
        help_heading = "Serving"
    )]
    port_offset: u16,
    /// Address for clients that ask over HTTP, see below. Not served by default
    #[arg(long, env = "AFT_HTTP", value_name = "ADDR:PORT", value_parser = socket_address, help_heading = "Serving")]
    http: Option<SocketAddr>,
    /// Address of the HTTP endpoint with /metrics, /livez, /readyz and /status
    #[arg(
        long,
        env = "AFT_ADMIN",
        value_name = "ADDR:PORT",
        default_value_t = balancer::DEFAULT_ADMIN,
        value_parser = socket_address,
        help_heading = "Serving"
    )]
    admin: SocketAddr,
    #[arg(long, env = "AFT_TOKENS", value_name = "FILE", help = super::ADMIN_TOKENS_HELP, help_heading = "Serving")]
    tokens: Option<PathBuf>,
    #[arg(long, env = "AFT_INSECURE_LISTEN", value_name = "BOOL", default_value = "false", default_missing_value = "true",
          num_args = 0..=1, require_equals = true, action = ArgAction::Set, help = super::ADMIN_INSECURE_HELP,
          help_heading = "Serving")]
    insecure_listen: bool,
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

const EXAMPLES: &str = "Over HTTP (--http):
  GET    /v1/node                   the less loaded of two random nodes
  GET    /v1/node?key=KEY           the node for a key
  GET    /v1/nodes                  all nodes, with their state
  GET    /v1/nodes?format=target    live nodes for a gRPC channel: ipv4:ADDR:PORT,ADDR:PORT
  PUT    /v1/nodes/NODE/drain       send no more clients to a node (only on loopback, for this user and root)
  DELETE /v1/nodes/NODE/drain       send clients to the node again

Examples:
  aft lb --ip 10.0.0.8 --manager 10.0.0.9 --cluster-key cluster.pem --http 10.0.0.8:8080
  aft lb --peer 127.0.0.2,127.0.0.3 --http 127.0.0.1:8080
  curl '127.0.0.1:8080/v1/node?key=cart/17'
  curl -X PUT 127.0.0.1:8080/v1/nodes/127.0.0.2/drain";

fn node_name(text: &str) -> Result<String, String> {
    peer::normalize(text.trim()).map_err(|error| error.to_string())
}

pub fn run(args: BalancerArgs, parsed: &Parsed) -> ExitCode {
    let _log = match logging::init(&args.log, args.log_format) {
        Ok(log) => log,
        Err(error) => return super::fail(&error, super::EXIT_USAGE),
    };
    parsed.doubts.log();
    let options = Options {
        ip: args.ip,
        port_offset: args.port_offset,
        peers: args.peer,
        manager: args.manager,
        dns: args.dns,
        key: KeyOptions { file: args.cluster_key, plain_peers: args.plain_peers },
        node_timeout: args.node_timeout,
        http: args.http,
        admin: AdminOptions {
            address: args.admin,
            tokens: args.tokens,
            insecure_listen: args.insecure_listen,
        },
    };
    let others = options.peers.iter().chain(&options.manager).map(String::as_str);
    if let Err(error) = options.key.check(options.ip, others) {
        return super::fail(&error, super::EXIT_USAGE);
    }
    match balancer::run(&options) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error @ BalancerError::PortOffset(_)) => super::fail(&error, super::EXIT_USAGE),
        Err(error) => super::fail(&error, 1),
    }
}
