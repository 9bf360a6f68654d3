//! `aft cluster up`: starts a new cluster, or completes the one that is up.

use std::path::{Path, PathBuf};

use clap::Args;

use super::check::{self, Installation};
use super::cloudburst::{self, Cloudburst};
use super::network::{self, Network};
use super::process::Process;
use super::state::{Cluster, Directory, State};
use super::store::{Redis, StoreKind};
use super::{Failure, NODES_MAX, Result, lifecycle};
use crate::cli::output;

/// Cloudburst adds the thread id to ports that are ten apart.
const EXECUTORS_MAX: i64 = 10;

#[derive(Args)]
pub(super) struct UpArgs {
    /// Number of nodes. A cluster that is up grows to this number [default: 3, or the nodes of the cluster that is up]
    #[arg(value_name = "N", value_parser = clap::value_parser!(u8).range(1..=NODES_MAX))]
    nodes: Option<u8>,
    /// Give each node a network namespace of its own, so that aft cluster partition works. Needs root and iproute2
    #[arg(long)]
    namespaces: bool,
    /// Store of a new cluster [default: redis if Redis or Valkey is installed, else anna]
    #[arg(long, value_name = "STORE", value_enum)]
    store: Option<StoreKind>,
    /// Use Anna with all isolation levels. If a cluster on Anna is up without them, its sidecars restart, and its data
    /// stays
    #[arg(long)]
    anna_isolation: bool,
    /// Offset of the TCP ports of the nodes. Each node has an IP address of its own
    #[arg(long, env = "AFT_CLUSTER_OFFSET", value_name = "N", default_value_t = 20_000)]
    port_offset: u16,
    /// Also run Cloudburst from this checkout: a scheduler, and executors on each node
    ///
    /// Without a value, the checkout is the working directory, or else the Cloudburst that Python can import. Anna's
    /// Python client must be installed or on PYTHONPATH. The command first checks all that Cloudburst needs, and starts
    /// nothing if a part is missing. The store is Anna with all isolation levels, and all processes listen only on
    /// loopback. See docs/cloudburst.md.
    #[arg(long, value_name = "CHECKOUT", help_heading = "Cloudburst")]
    cloudburst: Option<Option<PathBuf>>,
    /// The Python that has Cloudburst's libraries [default: python3]
    #[arg(long, value_name = "PROGRAM", requires = "cloudburst", help_heading = "Cloudburst")]
    python: Option<PathBuf>,
    /// Number of executors on each node [default: 2]
    #[arg(
        long,
        value_name = "N",
        requires = "cloudburst",
        value_parser = clap::value_parser!(u8).range(1..=EXECUTORS_MAX),
        help_heading = "Cloudburst"
    )]
    executors: Option<u8>,
}

impl UpArgs {
    fn wants_anna_isolation(&self) -> bool {
        self.anna_isolation || self.cloudburst.is_some()
    }

    fn refuse_contradictions(&self) -> Result<()> {
        let wants_redis = self.store == Some(StoreKind::Redis);
        let why = if self.cloudburst.is_some() && wants_redis {
            "Cloudburst's scheduler and clients read from Anna, so --cloudburst does not work with --store redis"
        } else if self.cloudburst.is_some() && self.namespaces {
            "a client could not reach a scheduler in another network namespace, so --cloudburst does not work \
             with --namespaces"
        } else if self.anna_isolation && wants_redis {
            "Redis has all levels, and takes no --anna-isolation"
        } else {
            return Ok(());
        };
        Err(Failure(why.to_owned()))
    }

    fn check_cloudburst(&self) -> Result<Option<Cloudburst>> {
        let Some(checkout) = &self.cloudburst else { return Ok(None) };
        let installation = Installation::check(checkout.as_deref(), self.python.as_deref())?;
        let executors = self.executors.unwrap_or(cloudburst::EXECUTORS);
        Ok(Some(Cloudburst { installation, executors }))
    }

    /// How a running cluster differs from these options, in a way that only a new cluster can change.
    fn difference(&self, cluster: &Cluster) -> Option<&'static str> {
        let store = self.store.or(self.anna_isolation.then_some(StoreKind::Anna));
        if self.namespaces && !cluster.state.network.has_namespaces() {
            return Some("without namespaces");
        }
        if store.is_some_and(|wanted| wanted != cluster.store_kind()) {
            return Some("on another store");
        }
        let checkout = self.cloudburst.as_ref()?;
        let Some(running) = &cluster.state.cloudburst else { return Some("without Cloudburst") };
        let installation = &running.installation;
        let resolved = |path: &PathBuf| path.canonicalize().ok();
        if checkout.is_some()
            && checkout.as_ref().map(resolved) != installation.checkout.as_ref().map(resolved)
        {
            return Some("with another checkout of Cloudburst");
        }
        if self
            .python
            .as_deref()
            .is_some_and(|python| !check::is_same_program(python, installation))
        {
            return Some("with another Python");
        }
        let has_other_count = self.executors.is_some_and(|wanted| wanted != running.executors);
        has_other_count.then_some("with another number of executors")
    }
}

pub(super) fn up(path: &Path, args: &UpArgs) -> Result<Cluster> {
    args.refuse_contradictions()?;
    if args.namespaces {
        network::require_root()?;
    }
    if let Some(cluster) = Cluster::open(path)? {
        return complete(cluster, args);
    }
    let cloudburst = args.check_cloudburst()?;
    let directory = Directory::create(path)?;
    match directory.load()? {
        // Another command has been quicker.
        Some(state) => complete(Cluster { directory, state }, args),
        None => create(directory, args, cloudburst),
    }
}

/// Starts a new cluster. If one process cannot start, nothing stays.
fn create(directory: Directory, args: &UpArgs, cloudburst: Option<Cloudburst>) -> Result<Cluster> {
    let network = Network::new(directory.path(), args.namespaces);
    let mut state = State::new(network, args.nodes.unwrap_or(3), args.port_offset);
    state.anna_isolation = args.wants_anna_isolation();
    state.redis = if state.anna_isolation { None } else { Redis::choose(args.store)? };
    state.cloudburst = cloudburst;
    let mut cluster = Cluster::new(directory, state)?;
    let connected = cluster.state.network.create(cluster.state.nodes);
    match connected.and_then(|()| start_missing(&mut cluster)) {
        Ok(()) => Ok(cluster),
        Err(failure) => {
            lifecycle::down(cluster).unwrap_or_else(output::print_error);
            Err(failure)
        }
    }
}

/// Starts the dead processes of a cluster that is up, and the nodes that it lacks.
fn complete(mut cluster: Cluster, args: &UpArgs) -> Result<Cluster> {
    let count = cluster.active_nodes().count();
    if let Some(difference) = args.difference(&cluster) {
        return Err(Failure(format!(
            "another cluster of {count} is up already, {difference}; run aft cluster down first, which removes its data"
        )));
    }
    lifecycle::finish_draining(&mut cluster)?;
    if let Some(wanted) = args.nodes {
        resize(&mut cluster, wanted)?;
    }
    if args.anna_isolation && !cluster.state.anna_isolation {
        // The store gets its levels only while no sidecar runs without them.
        cluster.sidecars().filter_map(|one| cluster.running(one)).try_for_each(Process::stop)?;
        cluster.state.anna_isolation = true;
        cluster.save()?;
    }
    start_missing(&mut cluster)?;
    Ok(cluster)
}

/// Gives a cluster `wanted` nodes that are not drained. Drained nodes come back before new ones are added.
fn resize(cluster: &mut Cluster, wanted: u8) -> Result<()> {
    let count = cluster.active_nodes().count();
    let Some(lacking) = usize::from(wanted).checked_sub(count) else {
        return Err(Failure(format!(
            "a cluster of {count} is up already; to take a node out of it, run aft cluster drain"
        )));
    };
    lifecycle::admit_up_to(cluster, wanted)?;
    cluster.state.drained = cluster.state.drained.iter().copied().skip(lacking).collect();
    lifecycle::publish_members(cluster)
}

fn start_missing(cluster: &mut Cluster) -> Result<()> {
    let numbers: Vec<u8> = cluster.active_nodes().collect();
    lifecycle::start(cluster, &numbers)
}
