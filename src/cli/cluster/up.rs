//! `aft cluster up`: starts a new cluster, or completes the one that is up.

use std::path::{Path, PathBuf};

use clap::{ArgAction, Args};

use super::check::{self, Installation};
use super::cloudburst::{self, Cloudburst};
use super::external_store::{ExternalStore, NamespaceArgs};
use super::network::{self, Network};
use super::process::Process;
use super::state::{Cluster, Directory, Member, State};
use super::store::{Redis, StoreArg, StoreKind};
use super::{Failure, NODES_MAX, Result, adapter_options, lifecycle};
use crate::cli::output;

/// The most executors on each node.
const EXECUTORS_MAX: i64 = 10;

#[derive(Args)]
pub(super) struct UpArgs {
    /// Number of nodes. A cluster that is up grows to this number [default: 3, or the nodes of the cluster that is up]
    #[arg(value_name = "N", value_parser = clap::value_parser!(u8).range(1..=NODES_MAX))]
    nodes: Option<u8>,
    /// Give each node a network namespace of its own, so that aft cluster partition works. Needs root and iproute2
    #[arg(long)]
    namespaces: bool,
    /// Store of a new cluster: redis, anna, or the URL of your own Redis or PostgreSQL [default: anna with --cloudburst,
    /// else redis if Redis or Valkey is installed, else anna]
    ///
    /// With redis, the cluster starts the Redis or Valkey that is installed. With anna, it starts aft anna-server.
    /// A URL with a password belongs in the variable, because all users of the machine can see a command line.
    #[arg(
        long,
        env = "AFT_CLUSTER_STORE",
        hide_env_values = true,
        value_name = "STORE",
        value_parser = StoreArg::parse
    )]
    store: Option<StoreArg>,
    #[command(flatten)]
    namespace: NamespaceArgs,
    /// Use Anna, with or without isolation levels. A new cluster on Anna has them unless this is false
    ///
    /// With true, a cluster that is up without the levels gets them permanently: its sidecars restart, and its data stays.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true",
          action = ArgAction::Set)]
    anna_isolation: Option<bool>,
    /// Offset of the TCP ports of the nodes. Each node has an IP address of its own
    #[arg(long, env = "AFT_CLUSTER_OFFSET", value_name = "N", default_value_t = 20_000)]
    port_offset: u16,
    /// Also run a scheduler, and executors for Python functions on each node. They need no checkout of Cloudburst
    ///
    /// The executors need a Python with protobuf, pyzmq and cloudpickle. With a checkout of Cloudburst, which may be
    /// the working directory, the command also checks what Cloudburst's own client needs, and aft cluster env prints
    /// that client's PYTHONPATH. Nothing starts if a part is missing. Without --store, the store is Anna with all
    /// isolation levels. The scheduler also takes calls over HTTP. All processes listen only on loopback. See docs/cloudburst.md.
    #[arg(long, value_name = "CHECKOUT", help_heading = "Cloudburst")]
    cloudburst: Option<Option<PathBuf>>,
    /// The Python of the executors, which has the libraries of your functions [default: python3]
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
    /// Options of the adapter, such as --future-lifetime 3600. A stopped cluster keeps its own, unless you give others
    #[arg(last = true, value_name = "ADAPTER OPTIONS", help_heading = "Cloudburst")]
    adapter_options: Vec<String>,
}

impl UpArgs {
    fn store_kind(&self) -> Option<StoreKind> {
        self.store.as_ref().map(StoreArg::kind)
    }

    fn wants_other_store_than_anna(&self) -> bool {
        self.store_kind().is_some_and(|kind| kind != StoreKind::Anna)
    }

    fn wants_anna(&self) -> bool {
        self.anna_isolation.is_some()
            || (self.cloudburst.is_some() && !self.wants_other_store_than_anna())
    }

    fn refuse_contradictions(&self) -> Result<()> {
        let why = if self.cloudburst.is_some() && self.namespaces {
            "a client could not reach a scheduler in another network namespace, so --cloudburst does not work \
             with --namespaces"
        } else if self.namespaces && self.store_kind() == Some(StoreKind::External) {
            "the nodes could not reach your store from their network namespaces, so --store URL does not work \
             with --namespaces"
        } else if self.anna_isolation.is_some() && self.store_kind() == Some(StoreKind::Redis) {
            "Redis has all levels, and takes no --anna-isolation"
        } else if self.anna_isolation.is_some() && self.wants_other_store_than_anna() {
            "Redis and PostgreSQL have all levels, and take no --anna-isolation"
        } else {
            adapter_options::refuse_own(&self.adapter_options)?;
            let store = self.store_kind().unwrap_or(StoreKind::Anna);
            return adapter_options::check_store(&self.adapter_options, store);
        };
        Err(Failure(why.to_owned()))
    }

    /// The store that a URL names, with the sidecar's own prefix or schema.
    fn named_store(&self) -> Result<Option<ExternalStore>> {
        let Some(StoreArg::Url(url)) = &self.store else { return Ok(None) };
        ExternalStore::at(url).map(Some)
    }

    /// The user's store for a new cluster.
    fn external_store(&self) -> Result<Option<ExternalStore>> {
        let mut store = self.named_store()?;
        let chosen = self.namespace.chosen_for(store.as_ref())?.cloned();
        if let Some(store) = &mut store {
            let default = self.cloudburst.as_ref().map(|_| store.cloudburst_namespace());
            store.namespace = chosen.or(default);
        }
        Ok(store)
    }

    fn check_cloudburst(&self) -> Result<Option<Cloudburst>> {
        let Some(checkout) = &self.cloudburst else {
            return self.adapter_options.is_empty().then_some(None).ok_or_else(needs_cloudburst);
        };
        let installation = Installation::check(checkout.as_deref(), self.python.as_deref())?;
        let executors = self.executors.unwrap_or(cloudburst::EXECUTORS);
        let options = adapter_options::with_absolute_paths(&self.adapter_options);
        Ok(Some(Cloudburst::new(installation, executors, options)))
    }

    /// How a running cluster differs from these options, in a way that only a new cluster can change.
    fn difference(&self, cluster: &Cluster) -> Option<&'static str> {
        let store = self.store_kind().or(self.anna_isolation.map(|_| StoreKind::Anna));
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

fn needs_cloudburst() -> Failure {
    Failure(
        "the options after -- are those of Cloudburst's adapter, and need --cloudburst".to_owned(),
    )
}

pub(super) fn up(path: &Path, args: &UpArgs) -> Result<Cluster> {
    args.refuse_contradictions()?;
    if args.namespaces {
        network::require_root()?;
    }
    if let Some(cluster) = Cluster::open(path)? {
        return complete(cluster, args);
    }
    let external = args.external_store()?;
    let cloudburst = args.check_cloudburst()?;
    let directory = Directory::create(path)?;
    match directory.load()? {
        // Another command has been quicker.
        Some(state) => complete(Cluster { directory, state }, args),
        None => create(directory, args, cloudburst, external),
    }
}

/// Starts a new cluster. If one process cannot start, nothing stays.
fn create(
    directory: Directory,
    args: &UpArgs,
    cloudburst: Option<Cloudburst>,
    external: Option<ExternalStore>,
) -> Result<Cluster> {
    let network = Network::new(directory.path(), args.namespaces);
    let mut state = State::new(network, args.nodes.unwrap_or(3), args.port_offset);
    state.redis = if args.wants_anna() { None } else { Redis::choose(args.store_kind())? };
    state.external = external;
    let is_on_anna = state.redis.is_none() && state.external.is_none();
    state.declines_anna_isolation = args.anna_isolation == Some(false);
    state.anna_isolation = is_on_anna && !state.declines_anna_isolation;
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
            "another cluster of {count} exists already, {difference}; run aft cluster down first, which removes its data"
        )));
    }
    cloudburst::prepare(&mut cluster)?;
    update_external_store(&mut cluster, args)?;
    update_adapter_options(&mut cluster, &args.adapter_options)?;
    cluster.state.network.restore(cluster.state.nodes)?;
    lifecycle::finish_draining(&mut cluster)?;
    if let Some(wanted) = args.nodes {
        resize(&mut cluster, wanted)?;
    }
    if let Some(wanted) = args.anna_isolation {
        choose_anna_isolation(&mut cluster, wanted)?;
    }
    start_missing(&mut cluster)?;
    Ok(cluster)
}

fn choose_anna_isolation(cluster: &mut Cluster, wanted: bool) -> Result<()> {
    if cluster.state.anna_isolation && !wanted {
        let why = "the store of this cluster has isolation levels, and keeps them; for one without them, run aft cluster \
                   down first, which removes its data";
        return Err(Failure(why.to_owned()));
    }
    if wanted && !cluster.state.anna_isolation {
        // The store gets its levels only while no sidecar runs without them.
        cluster
            .sidecars()
            .filter_map(|sidecar| cluster.running(sidecar))
            .try_for_each(Process::stop)?;
    }
    cluster.state.anna_isolation = wanted;
    cluster.state.declines_anna_isolation = !wanted;
    cluster.save()
}

/// A stopped cluster takes a new URL, because a password or a host may have changed.
fn update_external_store(cluster: &mut Cluster, args: &UpArgs) -> Result<()> {
    let chosen = args.namespace.chosen_for(cluster.state.external.as_ref())?;
    let Some(current) = &mut cluster.state.external else { return Ok(()) };
    let named = args.named_store()?.filter(|named| !named.has_url_of(current));
    let has_other_namespace = chosen.is_some() && chosen != current.namespace.as_ref();
    if has_other_namespace || named.as_ref().is_some_and(|named| !named.is_kind_of(current)) {
        let store = current.describe();
        return Err(Failure(format!("this cluster uses {store}; run aft cluster down first")));
    }
    if let Some(mut named) = named {
        if !cluster.state.is_stopped {
            return Err(needs_stop("another URL of the store"));
        }
        named.namespace = current.namespace.take();
        *current = named;
    }
    Ok(())
}

fn update_adapter_options(cluster: &mut Cluster, options: &[String]) -> Result<()> {
    if options.is_empty() {
        return Ok(());
    }
    // A mistyped option ends all these processes, and must not keep the user from correcting it.
    let is_in_use = cluster
        .members()
        .filter(|member| matches!(member, Member::Scheduler | Member::Executor { .. }))
        .any(|member| cluster.running(member).is_some());
    adapter_options::check_store(options, cluster.store_kind())?;
    let cloudburst = cluster.state.cloudburst.as_mut().ok_or_else(needs_cloudburst)?;
    let options = adapter_options::with_absolute_paths(options);
    if cloudburst.options != options && is_in_use {
        return Err(needs_stop("other options of the adapter"));
    }
    cloudburst.options = options;
    Ok(())
}

fn needs_stop(what: &str) -> Failure {
    Failure(format!(
        "the cluster is up with {what}; run aft cluster stop first, which keeps its data"
    ))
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
