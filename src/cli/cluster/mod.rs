//! `aft cluster`: several nodes and a store on this machine.
//!
//! The processes outlive the command. `state.rs` remembers them in a directory, `process.rs` starts and ends them,
//! `network.rs` gives them addresses, `store.rs` chooses their store, and `status.rs` shows them.

mod network;
mod process;
mod state;
mod status;
mod store;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Args, Subcommand};

use super::{dev, output};
use network::Network;
use state::{Cluster, Directory, Member};
use store::{Redis, StoreKind};

/// The most nodes.
const NODES_MAX: i64 = 16;

/// Run several nodes and a store on this machine, and let them fail.
///
/// The cluster is for examples and experiments: its store does not wait for the disk. The
/// processes run until aft cluster down. Node I has its sockets in DIR/I/ipc, and its log in DIR/I/log. The nodes
/// use the cluster key DIR/cluster.pem.
#[derive(Args)]
#[command(after_long_help = EXAMPLES)]
pub struct ClusterArgs {
    /// Directory of the sockets, data and logs of one cluster [default: aft-cluster-UID in TMPDIR or /tmp]
    #[arg(long, env = "AFT_CLUSTER_DIR", value_name = "DIR", global = true)]
    dir: Option<PathBuf>,
    /// Print the state of the cluster as JSON
    #[arg(long, global = true)]
    json: bool,
    #[command(subcommand)]
    action: Action,
}

const EXAMPLES: &str = "Examples:
  aft cluster up 3
  aft cluster kill 2 && aft cluster restart 2
  aft cluster down
  sudo aft cluster up 3 --namespaces && sudo aft cluster partition 2";

#[derive(Subcommand)]
enum Action {
    /// Start a store and the nodes, and wait until they serve. Running processes stay as they are
    Up(UpArgs),
    /// Show the nodes
    Status,
    /// Kill a node with SIGKILL
    Kill(NodeArg),
    /// Start a node again. A running node first ends in order
    Restart(NodeArg),
    /// Cut a node off from the other nodes and the store. Needs root, and up --namespaces
    Partition(NodeArg),
    /// Connect a node again after a partition
    Heal(NodeArg),
    /// End all processes, and remove their files and data
    Down,
}

#[derive(Args)]
struct UpArgs {
    /// Number of nodes [default: 3, or the number of the cluster that is up]
    #[arg(value_name = "N", value_parser = clap::value_parser!(u8).range(1..=NODES_MAX))]
    nodes: Option<u8>,
    /// Give each node a network namespace of its own, so that aft cluster partition works. Needs root and iproute2
    #[arg(long)]
    namespaces: bool,
    /// Store of a new cluster [default: redis if Redis or Valkey is installed, else anna]
    #[arg(long, value_name = "STORE", value_enum)]
    store: Option<StoreKind>,
    /// Take Anna as the store of a new cluster, with all isolation levels
    #[arg(long)]
    anna_isolation: bool,
    /// Offset of the TCP ports of the nodes. Each node has an IP address of its own
    #[arg(long, env = "AFT_CLUSTER_OFFSET", value_name = "N", default_value_t = 20_000)]
    port_offset: u16,
}

#[derive(Args)]
struct NodeArg {
    /// Number of the node, from 1
    #[arg(value_name = "I")]
    number: u8,
}

/// Why a command has failed, and what the user can do.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Failure(String);

impl Failure {
    fn of_file(path: &Path) -> impl FnOnce(std::io::Error) -> Self {
        move |why| Self(format!("cannot use {}: {why}", path.display()))
    }
}

type Result<T> = std::result::Result<T, Failure>;

pub fn run(args: ClusterArgs) -> ExitCode {
    let user = rustix::process::geteuid().as_raw();
    let path = args.dir.unwrap_or_else(|| std::env::temp_dir().join(format!("aft-cluster-{user}")));
    match act(&path, &args.action) {
        Ok(cluster) if args.json => output::print_json(&status::of(cluster.as_ref())),
        Ok(None) => output::print_line("nothing is up"),
        Ok(Some(cluster)) => {
            output::print(status::of(Some(&cluster)).render());
            if let Action::Up(up) = &args.action {
                let lacks_levels =
                    cluster.store_kind() == StoreKind::Anna && !cluster.state.anna_isolation;
                if up.store.is_none() && lacks_levels {
                    output::print_error(store::anna_warning());
                }
                let export = dev::export_line(&cluster.ipc_dir(1));
                output::print_line(format_args!("\nTo use node 1:\n{export}"));
            }
        }
        Err(failure) => return super::fail(&failure, 1),
    }
    ExitCode::SUCCESS
}

/// Returns the cluster as the action leaves it, or `None` if no cluster is up.
fn act(path: &Path, action: &Action) -> Result<Option<Cluster>> {
    let existing = || {
        let why = format!("nothing is up in {}; run aft cluster up", path.display());
        Cluster::open(path)?.ok_or(Failure(why))
    };
    match action {
        Action::Up(args) => up(path, args).map(Some),
        Action::Status => existing().map(Some),
        Action::Kill(node) => kill(existing()?, node.number).map(Some),
        Action::Restart(node) => restart(existing()?, node.number).map(Some),
        Action::Partition(node) => set_partitioned(existing()?, node.number, true).map(Some),
        Action::Heal(node) => set_partitioned(existing()?, node.number, false).map(Some),
        Action::Down => Cluster::open(path)?.map_or(Ok(()), down).map(|()| None),
    }
}

fn up(path: &Path, args: &UpArgs) -> Result<Cluster> {
    if args.anna_isolation && args.store == Some(StoreKind::Redis) {
        return Err(Failure("Redis has all levels, and takes no --anna-isolation".to_owned()));
    }
    if args.namespaces {
        network::require_root()?;
    }
    let directory = Directory::create(path)?;
    match directory.load()? {
        Some(state) => complete(Cluster { directory, state }, args),
        None => create(directory, args),
    }
}

/// Starts a new cluster. If one process cannot start, nothing stays.
fn create(directory: Directory, args: &UpArgs) -> Result<Cluster> {
    let network = Network::new(directory.path(), args.namespaces);
    let nodes = args.nodes.unwrap_or(3);
    let redis = if args.anna_isolation { None } else { Redis::choose(args.store)? };
    let mut cluster =
        Cluster::new(directory, network, nodes, args.port_offset, redis, args.anna_isolation)?;
    let connected = cluster.state.network.create(cluster.state.nodes);
    match connected.and_then(|()| start_missing(&mut cluster)) {
        Ok(()) => Ok(cluster),
        Err(failure) => {
            down(cluster).unwrap_or_else(output::print_error);
            Err(failure)
        }
    }
}

/// Starts the dead processes of a cluster that is up.
fn complete(mut cluster: Cluster, args: &UpArgs) -> Result<Cluster> {
    let nodes = cluster.state.nodes;
    let lacks_namespaces = args.namespaces && !cluster.state.network.has_namespaces();
    let has_other_store = args.store.is_some_and(|wanted| wanted != cluster.store_kind())
        || (args.anna_isolation && !cluster.state.anna_isolation);
    if args.nodes.is_some_and(|wanted| wanted != nodes) || lacks_namespaces || has_other_store {
        let why = format!("another cluster of {nodes} is up already; run aft cluster down first");
        return Err(Failure(why));
    }
    start_missing(&mut cluster)?;
    Ok(cluster)
}

fn start_missing(cluster: &mut Cluster) -> Result<()> {
    start(cluster, &[Member::Store])?;
    start(cluster, &cluster.nodes().collect::<Vec<_>>())
}

/// Starts the members that do not run, all at once, and waits until they serve.
fn start(cluster: &mut Cluster, members: &[Member]) -> Result<()> {
    for &member in members {
        if cluster.running(member).is_none() {
            let process = process::spawn(cluster.command(member)?, &cluster.place(member))?;
            cluster.remember(member, process)?;
        }
    }
    for &member in members {
        process::await_ready(member, || cluster.running(member).is_some(), &cluster.place(member))?;
    }
    cluster.remember_store_offset()
}

fn kill(cluster: Cluster, number: u8) -> Result<Cluster> {
    let node = cluster.node(number)?;
    let why = format!("{node} does not run; to start it, run aft cluster restart {number}");
    cluster.running(node).ok_or(Failure(why))?.kill()?;
    Ok(cluster)
}

fn restart(mut cluster: Cluster, number: u8) -> Result<Cluster> {
    let node = cluster.node(number)?;
    if cluster.state.partitioned.contains(&number) {
        let why = format!("{node} cannot start without the store; run aft cluster heal {number}");
        return Err(Failure(why));
    }
    cluster.running(node).map_or(Ok(()), process::Process::stop)?;
    start(&mut cluster, &[Member::Store])?;
    start(&mut cluster, &[node])?;
    Ok(cluster)
}

fn set_partitioned(mut cluster: Cluster, number: u8, is_partitioned: bool) -> Result<Cluster> {
    cluster.node(number)?;
    cluster.state.network.set_connected(number, !is_partitioned)?;
    cluster.state.partitioned.retain(|other| *other != number);
    cluster.state.partitioned.extend(is_partitioned.then_some(number));
    cluster.save()?;
    Ok(cluster)
}

/// Kills the processes, because their data is removed anyway.
fn down(cluster: Cluster) -> Result<()> {
    for process in cluster.members().filter_map(|member| cluster.running(member)) {
        process.kill()?;
    }
    cluster.state.network.remove(cluster.state.nodes)?;
    cluster.remove()
}
