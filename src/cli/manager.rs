//! `aft manager`: lists the live nodes of a cluster.

use std::process::ExitCode;
use std::time::Duration;

use aft_cluster::channels::KeyOptions;
use aft_cluster::manager::{self, ManagerError, Options};
use aft_config::Parsed;
use aft_options::units::seconds;
use aft_store_open::StoreError;
use clap::{Arg, Args};

use super::store::{self, StoreArgs};

/// List the live nodes of a cluster, and announce commits whose own node did not announce them.
///
/// Sidecars with --manager send the manager their commits, and a heartbeat each second (TCP port 7777). The manager
/// lists the addresses of the live nodes for every program that asks (TCP port 7007). The request is any message from a
/// ZeroMQ REQ socket. The reply is a serialized StringSet with an entry IP or IP:OFFSET for each node. So nodes can
/// join and leave the cluster, and no operator has to maintain a list. With --cluster-key, all of this uses the link
/// instead (TCP port 7778).
///
/// With --storage, the manager also follows the commit logs in the store that the nodes share. A node may die, or lose
/// its network, after a commit and before it announces the commit. If no node announces a commit within --gossip-bound,
/// the manager announces the commit to all nodes, and logs and counts it. Sidecars find such commits themselves within
/// about a second. The manager is faster only if --gossip-bound is well below a second, and then it reads the store
/// more often.
///
/// No promise depends on the manager. While the manager is away, the sidecars go on with the nodes that they know. The
/// manager stores nothing on disk: one second after its start, it knows all live nodes. A manager and a sidecar both
/// use the same ports. On one machine, give the manager another --ip or --port-offset.
///
/// When the manager is ready, it prints one line that begins with "ready". Logs go to standard error. SIGTERM and
/// SIGINT end the manager at once, with status 0. SIGHUP is ignored and logged, because a change of the configuration
/// needs a restart.
#[derive(Args)]
#[command(after_long_help = EXAMPLES, mut_args(adapt_arg))]
pub struct ManagerArgs {
    /// Time after which a silent node is removed from the list. Nodes send a heartbeat each second
    #[arg(
        long,
        env = "AFT_NODE_TIMEOUT",
        value_name = "DURATION",
        default_value = "5s",
        value_parser = seconds(0.01..=86_400.0),
        help_heading = "Work"
    )]
    node_timeout: Duration,
    /// Time in which a node must announce a commit that is in the log. After this time, the manager announces the
    /// commit. Use more than the --gossip-interval of the sidecars
    #[arg(
        long,
        env = "AFT_GOSSIP_BOUND",
        value_name = "DURATION",
        default_value = "1s",
        value_parser = seconds(0.01..=86_400.0),
        help_heading = "Work"
    )]
    gossip_bound: Duration,
    #[command(flatten)]
    store: StoreArgs,
}

const EXAMPLES: &str = "Examples:
  aft manager --ip 10.0.0.9 --cluster-key cluster.pem --storage anna --anna-routing 10.0.0.7
  aft manager --ip 10.0.0.9 --cluster-key cluster.pem --storage redis --redis-url redis://10.0.0.7
  aft sidecar --ip 10.0.0.21 --manager 10.0.0.9 --cluster-key cluster.pem --storage anna --anna-routing 10.0.0.7
  aft manager --port-offset 90                 # on one machine with sidecars
  curl 127.0.0.1:9466/status                   # live nodes and counts";

/// The options that a manager shares with a sidecar, with the manager's own texts and defaults.
fn adapt_arg(arg: Arg) -> Arg {
    match arg.get_id().as_str() {
        "ip" => {
            arg.help("Address on which the manager listens, and by which nodes call the manager")
        }
        "port_offset" => arg.help("Offset of all TCP ports").long_help(None::<&str>),
        "admin" => arg.default_value(manager::DEFAULT_ADMIN.to_string()),
        "tokens" => arg.help(super::ADMIN_TOKENS_HELP).long_help(None::<&str>),
        "insecure_listen" => arg.help(super::ADMIN_INSECURE_HELP).long_help(None::<&str>),
        "storage" => arg
            .help("Store that the nodes share, in which the manager looks for unannounced commits")
            .hide_default_value(true),
        "cluster_key" | "plain_peers" => arg,
        "data_dir" | "clock_bound" | "txn_lifetime" | "retry_window" => arg.hide(true),
        _ if arg.get_help_heading() == Some("Garbage") => arg.hide(true),
        _ => store::hide_unrelated(arg),
    }
}

pub fn run(args: ManagerArgs, parsed: &Parsed) -> ExitCode {
    let ManagerArgs { node_timeout, gossip_bound, store } = args;
    let (config, _log) = match store.start() {
        Ok(started) => started,
        Err(error) => return super::fail(&error, super::EXIT_USAGE),
    };
    if let Err(error) = parsed.check_file_is_private() {
        return super::fail(&error, super::EXIT_USAGE);
    }
    parsed.doubts.log();
    let serving = &config.serving;
    let (ip, port_offset) = (serving.ip, serving.port_offset);
    let cluster = &config.cluster;
    let key = KeyOptions { file: cluster.cluster_key.clone(), plain_peers: cluster.plain_peers };
    if let Err(error) = key.check(ip, None) {
        return super::fail(&error, super::EXIT_USAGE);
    }
    let options = Options { ip, port_offset, node_timeout, gossip_bound, key };
    let store = parsed.is_given("storage").then(|| config.store_config());
    match manager::run(&options, store.as_ref(), &config.admin_options()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error @ (ManagerError::PortOffset(_) | ManagerError::Store(StoreError::NotShared))) => {
            super::fail(&error, super::EXIT_USAGE)
        }
        Err(error) => super::fail(&error, 1),
    }
}
