//! `aft cluster`: several nodes and a store on this machine.
//!
//! The processes outlive the command. `state.rs` remembers them in a directory, `process.rs` starts and ends one, and
//! `lifecycle.rs` does so for nodes. `up.rs` makes a cluster, `network.rs` gives it addresses, `store.rs` chooses its
//! store unless that is the user's (`external_store.rs`), `logs.rs` limits its logs, and `status.rs` shows it.
//! `check.rs` examines the Python of Cloudburst's executors, `cloudburst.rs` runs them and the scheduler with the
//! user's options (`adapter_options.rs`), and `calls.rs` asks that scheduler.

mod adapter_options;
mod calls;
mod check;
mod cloudburst;
mod external_store;
mod files;
mod lifecycle;
mod logs;
mod network;
mod process;
mod state;
mod status;
mod store;
mod up;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Args, Subcommand};

use super::output;
use calls::CallsAction;
use state::{Cluster, Member};
use up::UpArgs;

/// The most nodes.
const NODES_MAX: i64 = 16;

/// Run several nodes and a store on this machine, with or without Cloudburst, and let them fail.
///
/// A store that the cluster starts syncs each commit to the disk. The
/// processes run until aft cluster stop, or until aft cluster down. Node I has its sockets in DIR/I/ipc, and its log in DIR/I/log. The nodes
/// use the cluster key DIR/cluster.pem.
#[derive(Args)]
#[command(after_long_help = EXAMPLES)]
pub struct ClusterArgs {
    /// Directory of the sockets, data and logs of one cluster [default: aft/cluster in XDG_STATE_HOME or ~/.local/state]
    #[arg(long, env = "AFT_CLUSTER_DIR", value_name = "DIR", global = true)]
    dir: Option<PathBuf>,
    /// Print the state of the cluster as JSON
    #[arg(long, global = true)]
    json: bool,
    #[command(subcommand)]
    command: ClusterCommand,
}

#[derive(Subcommand)]
enum ClusterCommand {
    #[command(flatten)]
    OnProcesses(Action),
    #[command(flatten)]
    OnCalls(CallsAction),
    /// Limit the size of the logs. aft cluster up starts this process
    #[command(hide = true)]
    TrimLogs,
}

const EXAMPLES: &str = "Examples:
  aft cluster up 3
  aft cluster up 3 --cloudburst
  aft cluster up 3 --cloudburst ~/src/cloudburst --store redis -- --future-lifetime 3600
  aft cluster calls
  aft cluster versions shop && aft cluster rollback shop
  aft cluster stop && aft cluster up
  aft cluster kill 2 && aft cluster restart 2
  aft cluster add && aft cluster drain 1
  aft cluster down
  sudo aft cluster up 3 --namespaces && sudo aft cluster partition 2";

#[derive(Subcommand)]
enum Action {
    /// Start a store and the nodes, and wait until they serve. Running processes stay as they are
    Up(Box<UpArgs>),
    /// Show the nodes, and Cloudburst's scheduler and executors
    Status,
    /// Print the shell commands that point clients to the cluster, for eval
    Env,
    /// Kill a node and its executors, or the scheduler, with SIGKILL
    Kill(TargetArg),
    /// Start a node and its executors again, or the scheduler. What still runs may first finish its work
    Restart(TargetArg),
    /// Add a node with the next number, and wait until it serves
    Add,
    /// Let the work of a node finish, and stop the node. It stays down until aft cluster restart
    Drain(NodeArg),
    /// Cut a node off from the other nodes and the store. Needs root, and up --namespaces
    Partition(NodeArg),
    /// Connect a node again after a partition
    Heal(NodeArg),
    /// Let Cloudburst's calls finish, end all processes, and sync the data. aft cluster up continues with it
    Stop,
    /// End all processes, and remove their files and data. The data in a store of your own stays
    Down,
}

#[derive(Args)]
struct TargetArg {
    /// Number of the node, from 1, or "scheduler"
    #[arg(value_name = "I", value_parser = parse_target)]
    target: Target,
}

#[derive(Clone, Copy)]
enum Target {
    Node(u8),
    Scheduler,
}

fn parse_target(text: &str) -> std::result::Result<Target, &'static str> {
    if text == "scheduler" {
        return Ok(Target::Scheduler);
    }
    text.parse().map(Target::Node).map_err(|_| "expected the number of a node, or \"scheduler\"")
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
    let Some(path) = args.dir.or_else(default_directory) else {
        let why = "this user has no home directory for the cluster's data; choose one with --dir";
        return super::fail(&Failure(why.to_owned()), 1);
    };
    match &args.command {
        ClusterCommand::OnProcesses(action) => act_and_print(&path, action, args.json),
        ClusterCommand::OnCalls(action) => {
            calls::run(&path, action, args.json).unwrap_or_else(|failure| super::fail(&failure, 1))
        }
        ClusterCommand::TrimLogs => logs::keep_trimming(&path)
            .map_or_else(|failure| super::fail(&failure, 1), |()| ExitCode::SUCCESS),
    }
}

/// The data must outlast a reboot, which empties the temporary directory on many systems.
fn default_directory() -> Option<PathBuf> {
    // The XDG specification says to ignore a relative path.
    let named = std::env::var_os("XDG_STATE_HOME").map(PathBuf::from);
    let usual = || std::env::home_dir().map(|home| home.join(".local/state"));
    let state = named.filter(|path| path.is_absolute()).or_else(usual)?;
    Some(state.join("aft/cluster"))
}

fn act_and_print(path: &Path, action: &Action, json: bool) -> ExitCode {
    match act(path, action) {
        Ok(cluster) if json => output::print_json(&status::of(cluster.as_ref())),
        Ok(None) => output::print_line("nothing is up"),
        Ok(Some(cluster)) => print(&cluster, action),
        Err(failure) => return super::fail(&failure, 1),
    }
    ExitCode::SUCCESS
}

fn print(cluster: &Cluster, action: &Action) {
    if let Action::Env = action {
        return output::print(status::exports(cluster));
    }
    output::print(status::of(Some(cluster)).render());
    if let Action::Up(_) = action {
        output::print(format_args!("\n{}", status::how_to_connect(cluster)));
    }
}

/// Returns the cluster as the action leaves it, or `None` if no cluster is up.
fn act(path: &Path, action: &Action) -> Result<Option<Cluster>> {
    let existing = || open_existing(path);
    match action {
        Action::Up(args) => up::up(path, args).map(Some),
        Action::Status | Action::Env => existing().map(Some),
        Action::Kill(given) => kill(existing()?, given.target).map(Some),
        Action::Restart(TargetArg { target: Target::Node(number) }) => {
            restart(existing()?, *number).map(Some)
        }
        Action::Restart(_) => restart_scheduler(existing()?).map(Some),
        Action::Add => add(existing()?).map(Some),
        Action::Drain(node) => drain(existing()?, node.number).map(Some),
        Action::Partition(node) => set_partitioned(existing()?, node.number, true).map(Some),
        Action::Heal(node) => set_partitioned(existing()?, node.number, false).map(Some),
        Action::Stop => stop(existing()?).map(Some),
        Action::Down => Cluster::open(path)?.map_or(Ok(()), lifecycle::down).map(|()| None),
    }
}

fn open_existing(path: &Path) -> Result<Cluster> {
    Cluster::open(path)?.ok_or_else(|| nothing_is_up(path))
}

fn nothing_is_up(path: &Path) -> Failure {
    Failure(format!("nothing is up in {}; run aft cluster up", path.display()))
}

fn no_scheduler() -> Failure {
    Failure("this cluster has no scheduler, because it was started without --cloudburst".to_owned())
}

fn stop(mut cluster: Cluster) -> Result<Cluster> {
    lifecycle::stop(&mut cluster)?;
    Ok(cluster)
}

fn scheduler_of(cluster: &Cluster) -> Result<Member> {
    cluster.scheduler().ok_or_else(no_scheduler)
}

fn kill(cluster: Cluster, target: Target) -> Result<Cluster> {
    let (named, executors) = match target {
        Target::Node(number) => (cluster.node(number)?, cluster.executors(number).collect()),
        Target::Scheduler => (scheduler_of(&cluster)?, Vec::new()),
    };
    let members = [executors, vec![named]].concat();
    if members.iter().all(|&member| cluster.running(member).is_none()) {
        let why =
            format!("{named} does not run; to start it, run aft cluster restart {}", named.name());
        return Err(Failure(why));
    }
    lifecycle::kill(&cluster, members)?;
    Ok(cluster)
}

fn restart(mut cluster: Cluster, number: u8) -> Result<Cluster> {
    let node = cluster.node(number)?;
    if cluster.state.partitioned.contains(&number) {
        let why = format!("{node} cannot start without the store; run aft cluster heal {number}");
        return Err(Failure(why));
    }
    cloudburst::prepare(&mut cluster)?;
    cluster.state.drained.remove(&number);
    lifecycle::stop_node(&mut cluster, number)?;
    lifecycle::publish_members(&cluster)?;
    lifecycle::start(&mut cluster, &[number])?;
    Ok(cluster)
}

fn restart_scheduler(mut cluster: Cluster) -> Result<Cluster> {
    cloudburst::prepare(&mut cluster)?;
    scheduler_of(&cluster)?;
    lifecycle::stop_scheduler(&cluster)?;
    let serving: Vec<u8> = cluster.serving_nodes().collect();
    lifecycle::start(&mut cluster, &serving)?;
    Ok(cluster)
}

fn add(mut cluster: Cluster) -> Result<Cluster> {
    cloudburst::prepare(&mut cluster)?;
    let number = cluster.state.nodes.saturating_add(1);
    lifecycle::admit_up_to(&mut cluster, number)?;
    lifecycle::publish_members(&cluster)?;
    lifecycle::start(&mut cluster, &[number])?;
    Ok(cluster)
}

fn drain(mut cluster: Cluster, number: u8) -> Result<Cluster> {
    let node = cluster.node(number)?;
    if cluster.serving_nodes().all(|other| other == number) {
        return Err(Failure(format!(
            "no other node runs that could take the work of {node}; run aft cluster add first, or end the \
             cluster with aft cluster down"
        )));
    }
    cluster.state.drained.insert(number);
    lifecycle::stop_node(&mut cluster, number)?;
    lifecycle::publish_members(&cluster)?;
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
