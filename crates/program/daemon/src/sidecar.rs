//! Runs a sidecar from start to end: open the store, read the commit log, bind the sockets, serve, and drain.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use super::change_note::ChangeNote;
use super::check_ins;
use super::child::Child;
use super::clock_behind::{self, ClockBehind, NewestOwnCommit};
use super::cluster_key;
use super::drain;
use super::endpoints::LazyEndpoints;
use super::gateway;
use super::group_counts::GroupCounter;
use super::health::SidecarHealth;
use super::history::HistoryWriter;
use super::log_pace::LogPace;
use super::reload::{self, ConfigFile, Loaded};
use super::restores::Replacement;
use super::store_tasks;
use super::worker::{Command, Handle, Worker, WorkerError};
use aft_cluster::channels::{self, Channels};
use aft_cluster::members::{self, Members};
use aft_cluster::peer::{IdentityKeeper, PeerError, PeerSockets};
use aft_config::{Config, ConsistencyKind, DEFAULT_ADMIN, guards, node_config};
use aft_core::{Consistency, LastWriterWins, ReadAtomic, Timestamp};
use aft_door::Door;
use aft_node::Node;
use aft_ops::admin;
use aft_ops::announce::announce;
use aft_ops::clock::{self, Clock};
use aft_ops::startup::{Process, SystemError, system};
use aft_ops::store_health::{self, MonitoredStore};
use aft_ops::systemd;
use aft_ops::traces;
use aft_storage::clock::wall_ns;
use aft_storage::{LogEnd, LogPage, LogPosition, LogScope, Storage, StorageError};
use aft_store_open::{self as stores, StorageKind, StoreConfig, StoreError};
use aft_tools::transfer::handout;
use aft_transport::{OutboxLimits, Sockets, TooFewDescriptors, TransportError, check_descriptors};
use aft_unix_zeromq::{DirectoryError, Frontend, RequestLimits, SocketDirectory, ZEROMQ_SOCKETS};

/// How often the start checks whether the node can commit.
const LOOKS_EACH: Duration = Duration::from_millis(10);

/// A start, get, put or continue is answered within this time.
const ANSWERED_WITHIN: Duration = Duration::from_secs(4);
/// One client may have one tenth of all running transactions.
const CLIENT_SHARE: usize = 10;
/// One client may always have this number of running transactions, even if it is more than the client's share.
const CLIENT_TXN_MIN: usize = 1_000;

/// An ephemeral sidecar uses one connection to PostgreSQL, and up to this number while requests stand in line.
const EPHEMERAL_CONNECTIONS_MAX: usize = 8;

/// How long the sidecar waits at the start for a commit log that cannot be read.
const LOG_WAIT_MAX: Duration = Duration::from_secs(30);
/// Pause between two reads of a commit log that cannot be read.
const LOG_PAUSE: Duration = Duration::from_millis(200);

/// A node reads a log with at most this many written keys whole. The node then knows every key, and need not look any up.
pub(super) const LOADED_KEYS_MAX: usize = 20_000;

/// Why a sidecar did not start, or stopped.
#[derive(Debug, thiserror::Error)]
pub enum SidecarError {
    /// The socket directory cannot be used.
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    /// The sockets for clients cannot be used.
    #[error(transparent)]
    Transport(#[from] TransportError),
    /// The process may not open enough files.
    #[error(transparent)]
    Descriptors(#[from] TooFewDescriptors),
    /// The store cannot be opened.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The sockets for other nodes cannot be opened.
    #[error(transparent)]
    Peer(#[from] PeerError),
    /// The commit log cannot be read.
    #[error("cannot read the commit log: {0}")]
    Log(StorageError),
    /// This machine's clock is far behind the node's newest commit.
    #[error(transparent)]
    ClockBehind(#[from] ClockBehind),
    /// The admin endpoint cannot be opened.
    #[error("cannot listen on {address} for the admin endpoint: {source}; choose another --admin")]
    Admin {
        /// The address that was tried.
        address: SocketAddr,
        /// The error of the operating system.
        source: std::io::Error,
    },
    /// The gateway cannot serve.
    #[error(transparent)]
    Gateway(#[from] aft_grpc_http::GatewayError),
    /// The history file cannot be created.
    #[error("cannot write the history to {}: {source}", path.display())]
    History {
        /// The path of the history file.
        path: PathBuf,
        /// The error of the operating system.
        source: std::io::Error,
    },
    /// The node has panicked, which is a fault of this program.
    #[error(
        "the sidecar has panicked, which is a fault of this program. All acknowledged commits are in the store. Start \
         the sidecar again, and report the panic from the log"
    )]
    Panicked,
    /// Another store has taken the place of the embedded store.
    #[error("the store in {} was replaced, as by a restore; start the sidecar again to use what is there now", .0.display())]
    Replaced(PathBuf),
    /// The operating system refused a resource.
    #[error(transparent)]
    System(#[from] SystemError),
}

/// Runs a sidecar in the calling thread until a signal ends it. `file` is the configuration file, if there is one.
pub fn run(loaded: Loaded, file: Option<ConfigFile>) -> Result<(), SidecarError> {
    serve(loaded, file, None)
}

/// Like [`run`], and a child also ends with its parent.
pub(super) fn serve(
    loaded: Loaded,
    file: Option<ConfigFile>,
    child: Option<(SocketDirectory, Child)>,
) -> Result<(), SidecarError> {
    let config = &loaded.config;
    let is_ephemeral = config.serving.ephemeral;
    tracing::info!(event = "daemon.starting",
        version = env!("CARGO_PKG_VERSION"),
        storage = config.store.description(),
        node = config.node_address(),
        ipc_dir = %config.serving.ipc_dir.display(),
        "starting"
    );
    let Process { runtime, prometheus, mut signals, hangup } =
        Process::start(StorageKind::built_names())?;
    check_descriptors()?;
    let local_runtime = runtime_of_store(config.store.kind)?;
    let store_runtime = local_runtime.as_ref().unwrap_or(&runtime);
    // This thread polls the store's futures, which may use the timers and threads of the store's runtime.
    let context = store_runtime.handle().clone();
    let entered = context.enter();

    let (directory, child) = match child {
        Some((directory, child)) => {
            signals.ignore_interrupts();
            (directory, Some(child))
        }
        None => (SocketDirectory::lock(&config.serving.ipc_dir)?, None),
    };
    let refused = |source| SidecarError::Admin { address: config.serving.admin, source };
    let admin = if is_ephemeral && !loaded.is_given("admin") {
        None
    } else {
        runtime.block_on(admin::open(config.serving.admin, DEFAULT_ADMIN)).map_err(refused)?
    };
    let admin_address = admin.as_ref().map(|(_, address)| *address);
    crate::admin_note::write(&config.serving.ipc_dir, admin_address);
    let admin_access = aft_grpc_http::AdminAccess::open(&config.admin_options())?;
    let admin_access = admin_access.trusting(gateway::local_users(config));
    let gateway = gateway::open(config)?;
    let channels = cluster_key::peer_channels(config)?;
    let to_schedulers = cluster_key::scheduler_channels(config, channels.as_ref(), &runtime)?;
    let opening = signals.unless_terminated(open_store(&loaded, runtime.handle()));
    let Some(store) = store_runtime.block_on(opening) else {
        // A thread may still be opening the store. The end of the process loses no data then.
        drop(entered);
        local_runtime
            .into_iter()
            .chain([runtime])
            .for_each(tokio::runtime::Runtime::shutdown_background);
        return Ok(());
    };
    let store = store?;
    let child = child.map(|child| child.with_open_store(config));
    let mut history = open_history(config)?;
    let mut node = new_node(config, &*store)?;
    let clock = Clock::start();
    // A history needs all commits, and a node that collects nothing looks nothing up.
    let may_skip = config.garbage.collect_garbage && history.is_none();
    let mode = node.config().mode();
    let has_hints = node.config().has_ready_lists();
    let times = ["txn-lifetime", "clock-bound", "retry-window", "orphans-after"];
    let has_default_times = child.as_ref().is_some_and(Child::is_for_command)
        && !times.iter().any(|name| loaded.is_given(name));
    let mut horizon = match config.store.only_reads {
        true => crate::horizon::HorizonLooks::of_reader(&node),
        false => crate::horizon::HorizonLooks::new(&node, has_default_times),
    };
    let loading = signals.unless_terminated(async {
        if !mode.hears_of_commits() {
            let newest = NewestOwnCommit::new(None);
            return Ok(LoadedLog { commits: 0, position: LogPosition::default(), newest });
        }
        horizon.at_start(&*store, &mut node).await;
        let whose = store.profile().is_shared.then(|| config.node_address().into());
        let (first, is_long) = first_pages(&*store, clock).await?;
        // After an error, the node reads the whole log, and reports what it finds.
        let end = if may_skip && is_long { store.log_end().await.ok().flatten() } else { None };
        let loaded = match end {
            Some(end) => skip(&mut node, clock, whose, end),
            None => load(&*store, &mut node, clock, whose, first, history.as_mut()).await?,
        };
        loaded.newest.check(config, clock.now())?;
        if store.profile().is_shared {
            // The first maintenance runs before the node serves, so that the node notices all that the store forgets
            // from now on. If the maintenance fails, its next run logs the failure.
            let _ = store.maintain().await;
            if let Some(reading) = store.clock().await {
                node.store_clock(clock.now(), reading);
            }
        }
        // If the time cannot be read, the sweep counts as overdue.
        if let Some(ended) = store.last_sweep().await.unwrap_or(Some(Timestamp(0))) {
            node.note_last_sweep(clock.now(), ended);
        }
        Ok::<_, SidecarError>(loaded)
    });
    let Some(log) = store_runtime.block_on(loading) else {
        store_runtime.block_on(drain::close_store(&*store, signals.termination()));
        drop(entered);
        local_runtime
            .into_iter()
            .chain([runtime])
            .for_each(tokio::runtime::Runtime::shutdown_background);
        return Ok(());
    };
    let log = log?;
    let commits = log.commits;
    aft_allocator::return_all();
    let has_peers = channels.is_some() && store.profile().is_shared;
    let keeper = has_peers.then(|| store_runtime.block_on(IdentityKeeper::start(store.clone())));

    let limits =
        OutboxLimits { peers_max: config.limits.reply_sockets_max, ..OutboxLimits::default() };
    let mut sockets = Sockets::new(limits)?;
    let limits = RequestLimits {
        message_bytes_max: config.limits.message_bytes_max,
        value_bytes_max: config.limits.value_bytes_max,
        keys_max: config.limits.keys_max,
        client_txn_max: (config.limits.txn_max / CLIENT_SHARE).max(CLIENT_TXN_MIN),
        request_timeout: ANSWERED_WITHIN,
        retry_window: config.transactions.retry_window,
        guards: guards(config, &*store),
    };
    let door = new_door(&node, &limits, &loaded, store.as_ref())?;
    let bind = if is_ephemeral { Frontend::bind_call } else { Frontend::bind };
    let frontend = bind(directory, &mut sockets, config.node_address(), limits)?;
    let peers = if let Some(channels) = channels.clone() {
        let mut peers =
            PeerSockets::bind(&mut sockets, ZEROMQ_SOCKETS, channels, config.cluster.manager())?;
        peers.set_client_ports(gateway::client_ports(gateway.as_ref()));
        if let Some(keeper) = &keeper {
            peers.check_stores(keeper, clock::random_seed().map_err(system("random bytes"))?);
        }
        Some(peers)
    } else {
        None
    };
    let ready_for_balancers = peers.as_ref().map(PeerSockets::ready);
    let monitored = MonitoredStore::new(store.clone());
    if !is_ephemeral || admin.is_some() {
        runtime.spawn(store_health::watch(monitored.clone()));
    }
    if config.store.kind == StorageKind::Embedded {
        let daemon_directory = child.is_none().then(|| config.serving.ipc_dir.clone());
        runtime.spawn(handout::serve(
            store.clone(),
            config.store.data_dir.clone(),
            daemon_directory,
        ));
    }
    let tracer = traces::start(
        config.traces.endpoint.as_deref(),
        config.traces.share,
        config.node_address(),
    );
    let recorders = (history, tracer.map_err(system("a thread for traces"))?);
    let mut worker =
        Worker::new((node, door), frontend, peers, sockets, monitored.clone(), clock, recorders);
    worker.change_note =
        ChangeNote::in_directory(&config.serving.ipc_dir, !mode.looks_up_each_read());
    let ipc_dir = config.serving.ipc_dir.clone();
    worker.files.keep(move || crate::admin_note::restore(&ipc_dir, admin_address));
    if let Some(channels) = to_schedulers {
        let seed = clock::random_seed().map_err(system("random bytes"))?;
        let started =
            worker.start_agent(channels, config.node_address(), &config.cluster.schedulers(), seed);
        started.map_err(std::io::Error::other).map_err(system("the link to schedulers"))?;
    }
    let handle = worker.handle();
    if let Some(keeper) = keeper {
        let worker = handle.clone();
        store_runtime.spawn(keeper.run(move |read| worker.send(Command::StoreIdentity(read))));
    }
    runtime.spawn(feed_watchdog(handle.clone()));
    let members =
        channels.as_ref().map(|channels| follow_members(&runtime, config, channels, &handle));
    let ports = gateway::client_ports(gateway.as_ref());
    let ports: Vec<_> = ports.grpc.iter().chain(&ports.http).map(SocketAddr::port).collect();
    let about = serde_json::json!({
        "version": env!("CARGO_PKG_VERSION"),
        "address": config.node_address(),
        "ipc_dir": config.serving.ipc_dir,
        "client_ports": ports,
        "storage": config.store.kind,
        "consistency": config.transactions.consistency,
        "commits_loaded": commits,
        "collects_garbage": config.garbage.collect_garbage && store.profile().collects_garbage,
    });
    let groups = GroupCounter::new(handle.clone(), store.clone());
    let health = Arc::new(SidecarHealth {
        worker: handle.clone(),
        store: monitored.clone(),
        about,
        kind: config.store.kind,
        channels,
        counting: tokio::sync::Mutex::default(),
        sampler: parking_lot::Mutex::default(),
        locks: crate::lock_list::LockLister::new(groups.clone()),
        groups,
    });
    let endpoints = Arc::new(LazyEndpoints::new(health.clone(), prometheus));
    if let Some((listener, _)) = admin {
        let endpoints = endpoints.clone();
        runtime.spawn(async move { endpoints.get().serve(listener, admin_access).await });
    }
    let is_daemon = child.is_none();
    let replacement = match child {
        Some(child) => child.start_tasks(&runtime, &loaded, &health, endpoints, &mut worker.files),
        None => (config.store.kind == StorageKind::Embedded)
            .then(|| Replacement::for_daemon(store.clone(), config.store.data_dir.clone())),
    };
    if let Some(replacement) = &replacement {
        worker.end_after(replacement.clone());
        runtime.spawn(replacement.clone().end_worker(handle.clone()));
    }
    if has_hints {
        store_runtime.spawn(crate::hints::run(store.clone(), handle.clone()));
    }
    if mode.checks_in() {
        store_runtime.spawn(check_ins::run(
            monitored.clone(),
            handle.clone(),
            horizon,
            admin_address.is_some(),
        ));
    } else if store.profile().is_shared {
        let each = Some(config.store.anna.cache_report).filter(|each| !each.is_zero());
        let pace = LogPace::new(config);
        // No deletion leaves a store with plain keys.
        let reloads_when_passed =
            !config.garbage.collect_garbage && !store.profile().has_plain_keys;
        let position = log.position;
        let following =
            store_tasks::Following { position, pace, horizon, may_skip, reloads_when_passed };
        store_tasks::start(&runtime, store_runtime, &monitored, &handle, following, each);
    }
    let ready = ready(config, admin_address, commits) + &gateway::shown(gateway.as_ref());
    let gateway = gateway.map(|ports| gateway::Running::start(ports, handle.service())).transpose();
    let gateway = gateway.map_err(system("threads for the network"))?;
    // On Anna, the start is over only when the log is registered. But the parent of a child needs the line even for reads.
    let awaited = (is_daemon && config.store.kind == StorageKind::Anna).then(|| store.clone());
    if config.cluster.is_clustered() || awaited.is_some() {
        runtime.spawn(announce_when_able_to_commit(handle.clone(), awaited, ready));
    } else {
        announce(ready);
    }
    let listeners = gateway.iter().map(gateway::Running::ready).chain(ready_for_balancers);
    runtime.spawn(health.pass_readiness_on(listeners.collect()));
    let begins_to_end = gateway.as_ref().map(gateway::Running::draining);
    let mut second_signal = drain::on_signal(&runtime, signals, handle, begins_to_end);
    runtime.spawn(reload::on_signal(hangup, file, loaded.clone(), members));
    let has_panicked = match worker.run(local_runtime.as_ref()) {
        Ok(()) => false,
        Err(WorkerError::Panicked) => true,
        Err(WorkerError::Transport(error)) => return Err(error.into()),
    };
    if let Some(gateway) = gateway {
        gateway.end();
    }
    let closing = drain::close_store(&*store, second_signal.received());
    local_runtime.as_ref().unwrap_or(&runtime).block_on(closing);
    // The end does not wait for the resolution of a host name.
    local_runtime.into_iter().for_each(tokio::runtime::Runtime::shutdown_background);
    // The end does not wait for a manager that does not answer.
    drop(entered);
    runtime.shutdown_background();
    tracing::info!(event = "daemon.ended", "ended");
    match replacement {
        _ if has_panicked => Err(SidecarError::Panicked),
        Some(replacement) if is_daemon && replacement.is_seen() => {
            Err(SidecarError::Replaced(config.store.data_dir.clone()))
        }
        _ => Ok(()),
    }
}

pub(super) async fn open_store(
    loaded: &Loaded,
    background: &tokio::runtime::Handle,
) -> Result<Arc<dyn Storage>, StoreError> {
    let mut config = loaded.config.clone();
    if !config.serving.ephemeral {
        let callers_runtime = Some(tokio::runtime::Handle::current());
        let config = StoreConfig { callers_runtime, ..config.sidecar_store_config() };
        return stores::open(&config, background).await;
    }
    if !loaded.is_given("postgres-connections") {
        config.store.postgres.connections = EPHEMERAL_CONNECTIONS_MAX;
    }
    stores::open_ephemeral(&config.sidecar_store_config(), background).await
}

/// A runtime without threads for the clients of Anna, Redis and PostgreSQL, which have little work to do. The worker's thread runs the tasks
/// of this runtime, so a value arrives without a switch of threads. Other stores use the common runtime.
fn runtime_of_store(storage: StorageKind) -> Result<Option<tokio::runtime::Runtime>, SidecarError> {
    if !matches!(storage, StorageKind::Anna | StorageKind::Redis | StorageKind::Postgres) {
        return Ok(None);
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    Ok(Some(runtime.map_err(system("an asynchronous runtime"))?))
}

/// Sends the worker the list of the other nodes now, and after each change.
fn follow_members(
    runtime: &tokio::runtime::Runtime,
    config: &Config,
    channels: &Channels,
    worker: &Handle,
) -> Members {
    if let Some(why) = config.address_warning() {
        tracing::warn!(event = "node.address_local", "{why}");
    }
    let own = Some(config.node_address().into());
    let listener = worker.clone();
    let members = Members::new(own, move |nodes| listener.send(Command::Members(nodes)));
    let manager = config.cluster.manager();
    // Until a node knows its members, it aborts no id for a client that asks for its outcome.
    if manager.is_none() && config.cluster.dns.is_none() {
        members.expect_only(&config.cluster.peers());
    }
    members.set_peers(config.cluster.peers());
    runtime.spawn(members::resolve_peers(config.serving.ip, members.clone()));
    runtime.spawn(channels.clone().follow_key());
    runtime.spawn(channels::find_key_demands(channels.clone(), members.clone(), manager.clone()));
    if let Some(manager) = manager {
        worker.send(Command::Listeners(vec![manager.clone()]));
        runtime.spawn(members::poll_manager(manager, channels.clone(), members.clone()));
    }
    if let Some(name) = &config.cluster.dns {
        runtime.spawn(members::resolve(name.clone(), config.serving.port_offset, members.clone()));
    }
    members
}

/// The line that tells the parent process that the sidecar serves.
pub(super) fn ready(config: &Config, admin: Option<SocketAddr>, commits: usize) -> String {
    let storage = config.store.description();
    let ipc = config.serving.ipc_dir.display();
    let admin = admin.map_or("none".to_owned(), |address| address.to_string());
    format!("ready ipc={ipc} storage={storage:?} admin={admin} commits={commits}")
}

/// Announces the sidecar when the node can commit. A node of a cluster first waits for the reading of another clock.
async fn announce_when_able_to_commit(
    worker: Handle,
    awaited: Option<Arc<dyn Storage>>,
    ready: String,
) {
    while awaited.as_ref().is_some_and(|store| store.commit_obstacle().is_some()) {
        tokio::time::sleep(LOOKS_EACH).await;
    }
    while let Some((node, _)) = worker.status().await {
        if node.clock_off.is_none_or(|off| !off.from.is_empty()) {
            return announce(ready);
        }
        tokio::time::sleep(LOOKS_EACH).await;
    }
}

/// Tells systemd that the sidecar lives, while the worker answers.
async fn feed_watchdog(worker: Handle) {
    let Some(watchdog) = systemd::Watchdog::of_this_process() else { return };
    while worker.status().await.is_some() {
        watchdog.feed().await;
    }
}

fn open_history(config: &Config) -> Result<Option<HistoryWriter>, SidecarError> {
    let Some(path) = &config.logs.history else { return Ok(None) };
    let failed = |source| SidecarError::History { path: path.clone(), source };
    HistoryWriter::create(path).map(Some).map_err(failed)
}

/// The default of `--id-lifetime`, in seconds.
const ID_LIFETIME: u64 = 24 * 3_600;

/// The time of `--id-lifetime`. An id keeps its result, so a default must not overrule the time that an operator has given results.
fn id_lifetime(loaded: &Loaded) -> Duration {
    let transactions = &loaded.config.transactions;
    let of_results = loaded.is_given("result-lifetime").then_some(transactions.result_lifetime);
    transactions.id_lifetime.or(of_results).unwrap_or(Duration::from_secs(ID_LIFETIME))
}

fn new_door(
    node: &Node,
    limits: &RequestLimits,
    loaded: &Loaded,
    store: &dyn Storage,
) -> Result<Door, SidecarError> {
    let config = &loaded.config;
    // By the defaults of a Redis cluster, a replica that is more than 160 s behind its master does not take over.
    let is_cluster = config.store.kind == StorageKind::Redis && !store.profile().log_is_in_order;
    let config = aft_door::Config {
        message_bytes_max: limits.message_bytes_max,
        keys_max: limits.keys_max,
        connection_transactions_max: limits.client_txn_max,
        default_isolation: config.transactions.default_level(),
        reads_newest: matches!(config.transactions.consistency, ConsistencyKind::Lww),
        watches_max: config.limits.watches_max,
        id_lifetime: id_lifetime(loaded),
        result_lifetime: config.transactions.result_lifetime,
        partial_loss_within: Duration::from_secs(if is_cluster { 180 } else { 0 }),
        node_address: |text| aft_transport::address::normalize(text).map_err(|why| why.to_string()),
        entropy: Some(aft_door::system_entropy),
        is_running: crate::processes::is_running,
        ..aft_door::Config::default()
    };
    Ok(Door::new(config, node, clock::random_seed().map_err(system("random bytes"))?))
}

fn new_node(config: &Config, store: &dyn Storage) -> Result<Node, SidecarError> {
    let random = || clock::random_seed().map_err(system("random bytes"));
    // The incarnation is public. The secret is not: by the secret, a node recognizes replies to its own requests.
    let (incarnation, secret) = (random()?, random()?);
    let consistency: Box<dyn Consistency> = match config.transactions.consistency {
        ConsistencyKind::ReadAtomic => Box::new(ReadAtomic),
        ConsistencyKind::Lww => Box::new(LastWriterWins),
    };
    let mut node = node_config(config, store, incarnation);
    node.forgotten_before =
        clock_behind::forgotten_before(config, node.forgotten_before, wall_ns());
    Ok(Node::new(node, consistency, secret))
}

/// The result of reading the commit log at the start.
struct LoadedLog {
    /// Number of commits that the node has loaded.
    commits: usize,
    /// The end of the log, where later reads continue.
    position: LogPosition,
    newest: NewestOwnCommit,
}

/// Reads the log until it ends or has proven to be long. Returns the pages, and whether the log is long.
async fn first_pages(
    store: &dyn Storage,
    clock: Clock,
) -> Result<(Vec<LogPage>, bool), SidecarError> {
    let (mut pages, mut position, mut keys) = (Vec::new(), LogPosition::default(), 0);
    loop {
        let page = read_page(store, &position, clock).await?;
        keys += page.commits.iter().map(|commit| commit.keys.len()).sum::<usize>();
        position = page.next.clone();
        let is_end = page.end;
        pages.push(page);
        if is_end || keys > LOADED_KEYS_MAX {
            return Ok((pages, keys > LOADED_KEYS_MAX));
        }
    }
}

async fn read_page(
    store: &dyn Storage,
    position: &LogPosition,
    clock: Clock,
) -> Result<LogPage, SidecarError> {
    let mut failed_since = None;
    loop {
        match store.commits_since(position, LogScope::All).await {
            // A busy store may refuse requests for a while.
            Err(error @ (StorageError::Unconfirmed(_) | StorageError::Refused(_)))
                if clock.elapsed()
                    < *failed_since.get_or_insert(clock.elapsed()) + LOG_WAIT_MAX =>
            {
                tracing::warn!(
                    event = "log.read_repeated",
                    code = "STORE_UNAVAILABLE",
                    "reading the commit log again: {error}"
                );
                tokio::time::sleep(LOG_PAUSE).await;
            }
            page => return page.map_err(SidecarError::Log),
        }
    }
}

/// Lets the node start at the end of the log.
fn skip(node: &mut Node, clock: Clock, whose: Option<Arc<str>>, end: LogEnd) -> LoadedLog {
    node.skip_log(clock.now(), &end);
    let mut newest = NewestOwnCommit::new(whose);
    newest.note_end(&end);
    LoadedLog { commits: 0, position: end.position, newest }
}

/// Reads the store's whole log into the node. `whose` is the address that marks this node's own commits. `None`: all
/// commits are the node's own. `first` are the pages that were read already.
async fn load(
    store: &dyn Storage,
    node: &mut Node,
    clock: Clock,
    whose: Option<Arc<str>>,
    first: Vec<LogPage>,
    mut history: Option<&mut HistoryWriter>,
) -> Result<LoadedLog, SidecarError> {
    let mut first = first.into_iter();
    let mut position = LogPosition::default();
    let (mut commits, mut damaged) = (0, 0);
    let mut newest = NewestOwnCommit::new(whose);
    let now = clock.now();
    loop {
        let page = match first.next() {
            Some(page) => page,
            None => read_page(store, &position, clock).await?,
        };
        for commit in &page.commits {
            node.load(now, commit);
            newest.note(commit);
            if let Some(history) = &mut history {
                history.load(commit);
            }
        }
        if page.damaged > 0 {
            node.distrust_log();
        }
        damaged += page.damaged;
        make_room(store, node).await;
        commits += page.commits.len();
        tracing::debug!(commits, "reading the commit log");
        position = page.next;
        if page.end {
            if damaged > 0 {
                tracing::warn!(
                    event = "log.incomplete",
                    damaged,
                    "entries of the commit log cannot be read; each key is looked up in the store before it is read"
                );
            }
            return Ok(LoadedLog { commits, position, newest });
        }
    }
}

/// Evicts keys while the log is read, if the version index has too many. The keys stay if the store cannot record their
/// latest versions.
async fn make_room(store: &dyn Storage, node: &mut Node) {
    let heads = node.to_evict();
    if heads.is_empty() {
        return;
    }
    match store.set_latest_versions(&heads).await {
        Ok(()) => node.evict(&heads),
        Err(error) => {
            tracing::warn!(
                event = "index.over_limit",
                "more keys than --index-keys-max stay in memory, because the store cannot record latest versions: {error}"
            );
            node.keep(&heads);
        }
    }
}
