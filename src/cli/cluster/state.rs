//! What one command of `aft cluster` leaves for the next one: a directory with the file `cluster.json`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::net::SocketAddrV4;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::network::Network;
use super::process::{self, Process};
use super::store::{REDIS_PORT, Redis, StoreKind};
use super::{Failure, Result};
use crate::cli::cluster_key;

const STATE_FILE: &str = "cluster.json";
/// A cluster that an older version has started has no such file, and its nodes stay without a key.
const KEY_FILE: &str = "cluster.pem";
/// How long a command waits for another command in the same directory.
const LOCK_WAIT_MAX: Duration = Duration::from_secs(60);

/// A process of the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Member {
    Store,
    /// Nodes count from 1.
    Node(u8),
}

impl Member {
    /// The name of the member's directory.
    pub(super) fn name(self) -> String {
        match self {
            Self::Store => "store".to_owned(),
            Self::Node(number) => number.to_string(),
        }
    }
}

impl fmt::Display for Member {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Store => write!(formatter, "the store"),
            Self::Node(number) => write!(formatter, "node {number}"),
        }
    }
}

/// The contents of the state file.
#[derive(Serialize, Deserialize)]
pub(super) struct State {
    /// Number of nodes.
    pub(super) nodes: u8,
    pub(super) network: Network,
    /// Numbers of the nodes that are cut off.
    pub(super) partitioned: BTreeSet<u8>,
    /// Port offset of all nodes.
    port_offset: u16,
    /// `None` if the store is Anna.
    #[serde(default)]
    redis: Option<Redis>,
    #[serde(default)]
    pub(super) anna_isolation: bool,
    /// Port offset that Anna has chosen at its first start. A restarted store must have the same ports.
    store_offset: Option<String>,
    /// The latest process of each member, by the member's name. The process may have ended.
    processes: BTreeMap<String, Process>,
}

/// A cluster's directory, locked against other commands until the value is dropped.
pub(super) struct Directory {
    path: PathBuf,
    _lock: File,
}

impl Directory {
    /// Creates the directory if necessary, and locks it.
    pub(super) fn create(path: &Path) -> Result<Self> {
        fs::create_dir_all(path).map_err(Failure::of_file(path))?;
        Self::lock(path)
    }

    fn lock(path: &Path) -> Result<Self> {
        let path = path.canonicalize().map_err(Failure::of_file(path))?;
        let lock = File::open(&path).map_err(Failure::of_file(&path))?;
        let found = lock.metadata().map_err(Failure::of_file(&path))?;
        let shown = path.display();
        // The state file names processes to kill, so no other user may be able to write it.
        if found.uid() != rustix::process::geteuid().as_raw() || found.mode() & 0o002 != 0 {
            let why = format!("{shown} belongs to another user, or all users may write to it");
            return Err(Failure(format!("{why}; choose another --dir")));
        }
        if !process::wait_until(LOCK_WAIT_MAX, || lock.try_lock().is_ok()) {
            return Err(Failure(format!("another aft cluster still works in {shown}; try again")));
        }
        Ok(Self { path, _lock: lock })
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
    pub(super) fn new(
        directory: Directory,
        network: Network,
        nodes: u8,
        port_offset: u16,
        redis: Option<Redis>,
        anna_isolation: bool,
    ) -> Result<Self> {
        let path = directory.path();
        if fs::read_dir(path).map_err(Failure::of_file(path))?.next().is_some() {
            return Err(Failure(format!("{} is not empty; choose another --dir", path.display())));
        }
        let (partitioned, store_offset, processes) = Default::default();
        let state = State {
            nodes,
            network,
            partitioned,
            port_offset,
            redis,
            anna_isolation,
            store_offset,
            processes,
        };
        let cluster = Self { directory, state };
        cluster_key::create(&cluster.key_file(), None).map_err(Failure)?;
        cluster.save()?;
        Ok(cluster)
    }

    /// The cluster that is up in a directory, if there is one.
    pub(super) fn open(path: &Path) -> Result<Option<Self>> {
        if !path.try_exists().map_err(Failure::of_file(path))? {
            return Ok(None);
        }
        let directory = Directory::lock(path)?;
        Ok(directory.load()?.map(|state| Self { directory, state }))
    }

    /// Replaces the state file at once, so that an interrupted command leaves a file that `down` can read.
    pub(super) fn save(&self) -> Result<()> {
        let file = self.directory.path.join(STATE_FILE);
        let new = file.with_extension("new");
        let text = serde_json::to_vec_pretty(&self.state).map_err(io::Error::from);
        let written = text.and_then(|text| fs::write(&new, text));
        written.and_then(|()| fs::rename(&new, &file)).map_err(Failure::of_file(&file))
    }

    /// Removes the files of the cluster, and the directory if it has no other files.
    pub(super) fn remove(self) -> Result<()> {
        for place in self.members().map(|member| self.place(member)).filter(|at| at.exists()) {
            fs::remove_dir_all(&place).map_err(Failure::of_file(&place))?;
        }
        let files = [self.key_file(), self.directory.path.join(STATE_FILE)];
        for file in files.iter().filter(|file| file.exists()) {
            fs::remove_file(file).map_err(Failure::of_file(file))?;
        }
        let _ = fs::remove_dir(&self.directory.path);
        Ok(())
    }

    fn key_file(&self) -> PathBuf {
        self.directory.path.join(KEY_FILE)
    }

    pub(super) fn nodes(&self) -> impl Iterator<Item = Member> + use<> {
        (1..=self.state.nodes).map(Member::Node)
    }

    pub(super) fn members(&self) -> impl Iterator<Item = Member> + use<> {
        self.nodes().chain([Member::Store])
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

    pub(super) fn ipc_dir(&self, number: u8) -> PathBuf {
        self.place(Member::Node(number)).join("ipc")
    }

    /// The name by which the nodes call a node.
    pub(super) fn address(&self, node: Member) -> String {
        aft_cluster::peer::node_name(self.state.network.ip(node).into(), self.state.port_offset)
    }

    /// The member's process, if it runs.
    pub(super) fn running(&self, member: Member) -> Option<Process> {
        self.state.processes.get(&member.name()).copied().filter(Process::is_running)
    }

    pub(super) fn remember(&mut self, member: Member, process: Process) -> Result<()> {
        self.state.processes.insert(member.name(), process);
        self.save()
    }

    /// Records the ports of the store, which must be ready.
    pub(super) fn remember_store_offset(&mut self) -> Result<()> {
        self.state.store_offset = process::announced(&self.place(Member::Store), "port-offset");
        self.save()
    }

    pub(super) fn store_kind(&self) -> StoreKind {
        if self.state.redis.is_some() { StoreKind::Redis } else { StoreKind::Anna }
    }

    /// The command that starts a member. Nodes need a store that is ready.
    pub(super) fn command(&self, member: Member) -> Result<Command> {
        let Member::Node(number) = member else { return self.store_command() };
        let mut command = self.state.network.program(member)?;
        let ip = self.state.network.ip(member).to_string();
        let peers: Vec<_> = self.nodes().map(|node| self.address(node)).collect();
        command
            .args(["sidecar", "--ip", &ip, "--port-offset", &self.state.port_offset.to_string()])
            .args(["--peer", &peers.join(","), "--admin", "127.0.0.1:0", "--ipc-dir"])
            .arg(self.ipc_dir(number));
        if self.key_file().exists() {
            command.arg("--cluster-key").arg(self.key_file());
        }
        if let Some(redis) = &self.state.redis {
            command
                .args(["--storage", "redis"])
                .env("AFT_REDIS_URL", redis.url(self.redis_address()?));
        } else {
            let routing =
                process::announced(&self.place(Member::Store), "routing").unwrap_or_default();
            command.args([
                "--storage",
                "anna",
                "--anna-routing",
                routing.trim_start_matches("tcp://"),
            ]);
            command.args(self.state.anna_isolation.then_some("--anna-isolation"));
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
        let ip = network.ip(Member::Store).to_string();
        let offset = self.state.store_offset.as_deref().unwrap_or("free");
        command.args(["anna-server", "--ip", &ip, "--port-offset", offset, "--no-sync"]);
        command.arg("--data-dir").arg(place.join("data"));
        Ok(command)
    }

    fn redis_address(&self) -> Result<SocketAddrV4> {
        let too_large =
            || Failure("the ports would be above 65535; choose a smaller --port-offset".to_owned());
        let port = REDIS_PORT.checked_add(self.state.port_offset).ok_or_else(too_large)?;
        Ok(SocketAddrV4::new(self.state.network.ip(Member::Store), port))
    }
}
