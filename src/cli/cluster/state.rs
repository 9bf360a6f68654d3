//! What one command of `aft cluster` leaves for the next one: a directory with the file `cluster.json`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::cloudburst::{Cloudburst, ROUTING_THREADS};
use super::external_store::ExternalStore;
use super::network::{self, Network};
use super::process::{self, Process};
use super::store::{REDIS_PORT, Redis, StoreKind};
use super::{Failure, Result, files};
use crate::cli::cluster_key;

const STATE_FILE: &str = "cluster.json";
/// A cluster that an older version has started has no such file, and its nodes stay without a key unless it has Cloudburst.
const KEY_FILE: &str = "cluster.pem";
/// The configuration from which running sidecars learn of new nodes. A cluster of an older version has none either.
const PEERS_FILE: &str = "peers.toml";
/// How long a command waits for another command in the same directory.
const LOCK_WAIT_MAX: Duration = Duration::from_secs(60);

/// A process of the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Member {
    Store,
    /// The sidecar of a node. Nodes count from 1.
    Node(u8),
    Scheduler,
    /// See `logs.rs`.
    LogTrimmer,
    /// Threads count from 0, as in Cloudburst.
    Executor {
        node: u8,
        thread: u8,
    },
}

impl Member {
    /// The name of the member's directory.
    pub(super) fn name(self) -> String {
        match self {
            Self::Store => "store".to_owned(),
            Self::Node(number) => number.to_string(),
            Self::Scheduler => "scheduler".to_owned(),
            Self::LogTrimmer => "log-trimmer".to_owned(),
            Self::Executor { node, thread } => format!("{node}/executor-{thread}"),
        }
    }
}

impl fmt::Display for Member {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Store => write!(formatter, "the store"),
            Self::Node(number) => write!(formatter, "node {number}"),
            Self::Scheduler => write!(formatter, "the scheduler"),
            Self::LogTrimmer => write!(formatter, "the process that trims the logs"),
            Self::Executor { node, thread } => {
                write!(formatter, "executor {thread} of node {node}")
            }
        }
    }
}

/// The contents of the state file.
#[derive(Serialize, Deserialize)]
pub(super) struct State {
    /// Number of nodes, including the drained ones.
    pub(super) nodes: u8,
    pub(super) network: Network,
    /// Numbers of the nodes that are cut off.
    pub(super) partitioned: BTreeSet<u8>,
    /// Numbers of the nodes that stay down.
    #[serde(default)]
    pub(super) drained: BTreeSet<u8>,
    /// Numbers of the nodes that a command has begun to stop. The scheduler avoids their executors.
    #[serde(default)]
    pub(super) draining: BTreeSet<u8>,
    /// Port offset of all nodes.
    port_offset: u16,
    /// Whether `aft cluster stop` has ended the processes.
    #[serde(default)]
    pub(super) is_stopped: bool,
    /// Both are `None` if the store is Anna.
    #[serde(default)]
    pub(super) redis: Option<Redis>,
    #[serde(default)]
    pub(super) external: Option<ExternalStore>,
    #[serde(default)]
    pub(super) anna_isolation: bool,
    /// Whether the user has chosen an Anna without isolation levels. Without either choice, the sidecars refuse to start.
    #[serde(default)]
    pub(super) declines_anna_isolation: bool,
    #[serde(default)]
    pub(super) cloudburst: Option<Cloudburst>,
    /// Port offset that Anna has chosen at its first start. A restarted store must have the same ports.
    store_offset: Option<String>,
    /// The latest process of each member, by the member's name. The process may have ended.
    processes: BTreeMap<String, Process>,
}

impl State {
    /// A cluster on Anna, without Cloudburst and without processes.
    pub(super) fn new(network: Network, nodes: u8, port_offset: u16) -> Self {
        Self {
            nodes,
            network,
            partitioned: BTreeSet::new(),
            drained: BTreeSet::new(),
            draining: BTreeSet::new(),
            port_offset,
            is_stopped: false,
            redis: None,
            external: None,
            anna_isolation: false,
            declines_anna_isolation: false,
            cloudburst: None,
            store_offset: None,
            processes: BTreeMap::new(),
        }
    }
}

/// A cluster's directory. Once it is locked against other commands, it stays so until the value is dropped.
pub(super) struct Directory {
    path: PathBuf,
    handle: File,
}

impl Directory {
    /// Creates the directory if necessary, and locks it.
    pub(super) fn create(path: &Path) -> Result<Self> {
        fs::create_dir_all(path).map_err(Failure::of_file(path))?;
        Self::lock(path)
    }

    fn open(path: &Path) -> Result<Self> {
        let path = path.canonicalize().map_err(Failure::of_file(path))?;
        let handle = File::open(&path).map_err(Failure::of_file(&path))?;
        let found = handle.metadata().map_err(Failure::of_file(&path))?;
        let shown = path.display();
        // The state file names processes to kill, so no other user may be able to write it.
        if found.uid() != rustix::process::geteuid().as_raw() || found.mode() & 0o002 != 0 {
            let why = format!("{shown} belongs to another user, or all users may write to it");
            return Err(Failure(format!("{why}; choose another --dir")));
        }
        Ok(Self { path, handle })
    }

    fn lock(path: &Path) -> Result<Self> {
        let directory = Self::open(path)?;
        if !process::wait_until(LOCK_WAIT_MAX, || directory.handle.try_lock().is_ok()) {
            let shown = directory.path.display();
            return Err(Failure(format!("another aft cluster still works in {shown}; try again")));
        }
        Ok(directory)
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Reads the state file. `None` if no cluster is up.
    pub(super) fn load(&self) -> Result<Option<State>> {
        let file = self.path.join(STATE_FILE);
        match fs::read(&file).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            state => state.map(Some).map_err(Failure::of_file(&file)),
        }
    }
}

/// A cluster that is up, though some of its processes may be dead.
pub(super) struct Cluster {
    pub(super) directory: Directory,
    pub(super) state: State,
}

impl Cluster {
    /// Records a cluster without processes. The directory must be empty, because `down` removes files from it.
    pub(super) fn new(directory: Directory, state: State) -> Result<Self> {
        let path = directory.path();
        if fs::read_dir(path).map_err(Failure::of_file(path))?.next().is_some() {
            return Err(Failure(format!("{} is not empty; choose another --dir", path.display())));
        }
        let cluster = Self { directory, state };
        cluster.create_missing_key()?;
        cluster.save()?;
        cluster.write_peers()?;
        if let Some(cloudburst) = &cluster.state.cloudburst {
            cloudburst.installation.link_adapter(&Cloudburst::links(&cluster))?;
        }
        Ok(cluster)
    }

    /// The cluster that is up in a directory, if there is one.
    pub(super) fn open(path: &Path) -> Result<Option<Self>> {
        Self::open_with(path, Directory::lock)
    }

    /// The same without the lock, for a command that changes neither files nor processes.
    pub(super) fn open_to_read(path: &Path) -> Result<Option<Self>> {
        Self::open_with(path, Directory::open)
    }

    fn open_with(path: &Path, open: fn(&Path) -> Result<Directory>) -> Result<Option<Self>> {
        if !path.try_exists().map_err(Failure::of_file(path))? {
            return Ok(None);
        }
        let directory = open(path)?;
        Ok(directory.load()?.map(|state| Self { directory, state }))
    }

    /// Replaces the state file at once, so that an interrupted command leaves a file that `down` can read.
    pub(super) fn save(&self) -> Result<()> {
        let file = self.directory.path.join(STATE_FILE);
        let new = file.with_extension("new");
        let text = serde_json::to_vec_pretty(&self.state).map_err(io::Error::from);
        let written = text.and_then(|text| files::write_private(&new, &text));
        written.and_then(|()| fs::rename(&new, &file)).map_err(Failure::of_file(&file))
    }

    /// Removes the files of the cluster, and the directory if it has no other files.
    pub(super) fn remove(self) -> Result<()> {
        let links = self.state.cloudburst.as_ref().map(|_| Cloudburst::links(&self));
        let places = self.members().map(|member| self.place(member)).chain(links);
        for place in places.filter(|at| at.exists()) {
            fs::remove_dir_all(&place).map_err(Failure::of_file(&place))?;
        }
        let files = [self.key_file(), self.peers_file(), self.directory.path.join(STATE_FILE)];
        for file in files.iter().filter(|file| file.exists()) {
            fs::remove_file(file).map_err(Failure::of_file(file))?;
        }
        let _ = fs::remove_dir(&self.directory.path);
        Ok(())
    }

    pub(super) fn key_file(&self) -> PathBuf {
        self.directory.path.join(KEY_FILE)
    }

    pub(super) fn create_missing_key(&self) -> Result<()> {
        if self.key_file().exists() {
            return Ok(());
        }
        cluster_key::create(&self.key_file(), None).map_err(Failure)
    }

    fn peers_file(&self) -> PathBuf {
        self.directory.path.join(PEERS_FILE)
    }

    fn peers(&self) -> Vec<String> {
        self.sidecars().map(|sidecar| self.address(sidecar)).collect()
    }

    /// Writes the configuration of the sidecars. Returns whether it has changed.
    pub(super) fn write_peers(&self) -> Result<bool> {
        let file = self.peers_file();
        let text = format!("peer = {:?}\n", self.peers());
        if fs::read_to_string(&file).is_ok_and(|old| old == text) {
            return Ok(false);
        }
        fs::write(&file, text).map(|()| true).map_err(Failure::of_file(&file))
    }

    fn nodes(&self) -> impl Iterator<Item = Member> + use<> {
        (1..=self.state.nodes).map(Member::Node)
    }

    /// The numbers of the nodes that are not drained.
    pub(super) fn active_nodes(&self) -> impl Iterator<Item = u8> {
        (1..=self.state.nodes).filter(|number| !self.state.drained.contains(number))
    }

    /// The numbers of the nodes whose sidecar runs, and that take new work.
    pub(super) fn serving_nodes(&self) -> impl Iterator<Item = u8> {
        self.active_nodes()
            .filter(|number| !self.state.draining.contains(number))
            .filter(|&number| self.running(Member::Node(number)).is_some())
    }

    /// The sidecars that are each other's peers.
    pub(super) fn sidecars(&self) -> impl Iterator<Item = Member> {
        self.active_nodes().map(Member::Node)
    }

    pub(super) fn executors(&self, node: u8) -> impl Iterator<Item = Member> + use<> {
        let count = self.state.cloudburst.as_ref().map_or(0, |cloudburst| cloudburst.executors);
        (0..count).map(move |thread| Member::Executor { node, thread })
    }

    pub(super) fn scheduler(&self) -> Option<Member> {
        self.state.cloudburst.as_ref().map(|_| Member::Scheduler)
    }

    /// The store's process, unless the store is the user's.
    pub(super) fn own_store(&self) -> Option<Member> {
        self.state.external.is_none().then_some(Member::Store)
    }

    /// All members, each before those that it depends on.
    pub(super) fn members(&self) -> impl Iterator<Item = Member> {
        let executors = (1..=self.state.nodes).flat_map(|node| self.executors(node));
        let daemons = self.scheduler().into_iter().chain(self.nodes()).chain(self.own_store());
        executors.chain(daemons).chain([Member::LogTrimmer])
    }

    /// The node with a number that the user has given.
    pub(super) fn node(&self, number: u8) -> Result<Member> {
        let nodes = self.state.nodes;
        let why = || Failure(format!("there is no node {number}; choose one from 1 to {nodes}"));
        self.nodes().find(|node| *node == Member::Node(number)).ok_or_else(why)
    }

    /// The directory of a member's log, data and sockets.
    pub(super) fn place(&self, member: Member) -> PathBuf {
        self.directory.path.join(member.name())
    }

    pub(super) fn ipc_dir(&self, sidecar: Member) -> PathBuf {
        self.place(sidecar).join("ipc")
    }

    pub(super) fn ip(&self, member: Member) -> String {
        match member {
            Member::Store => self.store_ip().to_string(),
            _ => self.state.network.ip(member).to_string(),
        }
    }

    fn store_ip(&self) -> Ipv4Addr {
        match self.scheduler() {
            Some(_) => self.state.network.store_ip_beside_scheduler(),
            None => self.state.network.ip(Member::Store),
        }
    }

    /// The name by which the nodes call a node.
    pub(super) fn address(&self, node: Member) -> String {
        aft_cluster::peer::node_name(self.state.network.ip(node).into(), self.state.port_offset)
    }

    /// The member's process, if it runs.
    pub(super) fn running(&self, member: Member) -> Option<Process> {
        self.latest_process(member).filter(Process::is_running)
    }

    /// The member's process, which may have ended.
    pub(super) fn latest_process(&self, member: Member) -> Option<Process> {
        self.state.processes.get(&member.name()).copied()
    }

    /// The processes of members that only the release which has started the cluster knows.
    pub(super) fn unknown_processes(&self) -> impl Iterator<Item = Process> {
        let known: BTreeSet<String> = self.members().map(Member::name).collect();
        let unknown = self.state.processes.iter().filter(move |(name, _)| !known.contains(*name));
        unknown.map(|(_, process)| *process)
    }

    pub(super) fn remember(&mut self, member: Member, process: Process) -> Result<()> {
        self.state.processes.insert(member.name(), process);
        self.save()
    }

    /// Records that all processes have ended in order. After a reboot, others may have their ids.
    pub(super) fn remember_stop(&mut self) -> Result<()> {
        self.state.processes.clear();
        self.state.is_stopped = true;
        self.save()?;
        files::sync_tree(self.directory.path()).map_err(Failure::of_file(self.directory.path()))
    }

    /// Records the ports of the store, which must be ready.
    pub(super) fn remember_store_offset(&mut self) -> Result<()> {
        self.state.store_offset = process::announced(&self.place(Member::Store), "port-offset");
        self.save()
    }

    pub(super) fn store_kind(&self) -> StoreKind {
        match (&self.state.redis, &self.state.external) {
            (Some(_), _) => StoreKind::Redis,
            (_, Some(_)) => StoreKind::External,
            _ => StoreKind::Anna,
        }
    }

    /// The command that starts a member. Sidecars need a store that is ready.
    pub(super) fn command(&self, member: Member) -> Result<Command> {
        match (member, &self.state.cloudburst) {
            (Member::Store, _) => self.store_command(),
            (Member::LogTrimmer, _) => self.trimmer_command(),
            (Member::Scheduler | Member::Executor { .. }, Some(cloudburst)) => {
                cloudburst.command(self, member)
            }
            _ => self.sidecar_command(member),
        }
    }

    fn trimmer_command(&self) -> Result<Command> {
        let mut command = Command::new(network::this_program()?);
        command.args(["cluster", "trim-logs", "--dir"]).arg(self.directory.path());
        command.current_dir(self.place(Member::LogTrimmer));
        Ok(command)
    }

    fn sidecar_command(&self, member: Member) -> Result<Command> {
        let mut command = self.state.network.program(member)?;
        command
            .args([
                "sidecar",
                "--ip",
                &self.ip(member),
                "--port-offset",
                &self.state.port_offset.to_string(),
            ])
            .args(["--admin", "127.0.0.1:0", "--ipc-dir"])
            .arg(self.ipc_dir(member));
        command.arg("--config").arg(self.peers_file());
        if self.key_file().exists() {
            command.arg("--cluster-key").arg(self.key_file());
        }
        if let Some(external) = &self.state.external {
            external.configure(&mut command);
        } else if let Some(redis) = &self.state.redis {
            command
                .args(["--storage", "redis"])
                .env("AFT_REDIS_URL", redis.url(self.redis_address()?));
        } else {
            let routing =
                process::announced(&self.place(Member::Store), "routing").unwrap_or_default();
            command.args(["--storage", "anna", "--anna-routing", &routing.replace("tcp://", "")]);
            command.args(self.state.anna_isolation.then_some("--anna-isolation"));
            command.args(self.state.declines_anna_isolation.then_some("--anna-isolation=false"));
        }
        Ok(command)
    }

    fn store_command(&self) -> Result<Command> {
        let (network, place) = (&self.state.network, self.place(Member::Store));
        if let Some(redis) = &self.state.redis {
            let [program, file] = redis.prepare(&place, self.redis_address()?)?;
            let mut command = network.command(Member::Store, &program);
            command.arg(file).current_dir(place);
            return Ok(command);
        }
        let mut command = network.program(Member::Store)?;
        let ip = self.ip(Member::Store);
        // With --clients-use-anna, Cloudburst's clients come here, and they know only Anna's usual ports.
        let has_cloudburst = self.state.cloudburst.is_some();
        let first_offset = if has_cloudburst { "0" } else { "free" };
        let offset = self.state.store_offset.as_deref().unwrap_or(first_offset);
        command.args(["anna-server", "--ip", &ip, "--port-offset", offset]);
        if has_cloudburst {
            command.args(["--routing-threads", ROUTING_THREADS]);
        }
        command.arg("--data-dir").arg(place.join("data"));
        Ok(command)
    }

    fn redis_address(&self) -> Result<SocketAddrV4> {
        let too_large =
            || Failure("the ports would be above 65535; choose a smaller --port-offset".to_owned());
        let port = REDIS_PORT.checked_add(self.state.port_offset).ok_or_else(too_large)?;
        Ok(SocketAddrV4::new(self.store_ip(), port))
    }
}
