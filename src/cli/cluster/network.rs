//! The addresses of a local cluster, and the network between them.
//!
//! With namespaces, each node has a cable (a veth pair) to a bridge in the namespace of the store. The machine's own
//! network does not change. Clients still reach the nodes, because Unix sockets are files.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde::{Deserialize, Serialize};

use super::state::Member;
use super::{Failure, Result};

/// The last byte of the address of the store, or of the scheduler if there is one. That of a node is its number.
const MAIN_HOST: u8 = 254;
/// The last byte of the address of the store beside a scheduler, which needs Anna's ports itself.
const SECOND_HOST: u8 = 253;
/// Variables that the daemons inherit. Other options of the user's shell, such as `AFT_HTTP`, cannot suit all nodes.
const INHERITED: [&str; 5] =
    ["AFT_LOG", "AFT_LOG_FORMAT", "AFT_REDIS_ACCEPT_RISK", "AFT_REDIS_ISOLATION", "AFT_REDIS_WAIT"];

#[derive(Serialize, Deserialize)]
pub(super) struct Network {
    /// Keeps the addresses and namespaces of clusters in different directories apart.
    id: u32,
    has_namespaces: bool,
}

impl Network {
    pub(super) fn new(directory: &Path, has_namespaces: bool) -> Self {
        let mut hasher = DefaultHasher::new();
        directory.hash(&mut hasher);
        Self { id: hasher.finish() as u32, has_namespaces }
    }

    pub(super) fn has_namespaces(&self) -> bool {
        self.has_namespaces
    }

    pub(super) fn ip(&self, member: Member) -> Ipv4Addr {
        match member {
            Member::Store | Member::Scheduler | Member::LogTrimmer => self.host(MAIN_HOST),
            Member::Node(node) | Member::Executor { node, .. } => self.host(node),
        }
    }

    pub(super) fn store_ip_beside_scheduler(&self) -> Ipv4Addr {
        self.host(SECOND_HOST)
    }

    fn host(&self, host: u8) -> Ipv4Addr {
        let [second, third, ..] = self.id.to_be_bytes();
        // Other programs use 127.0.x.x.
        Ipv4Addr::new(if self.has_namespaces { 10 } else { 127 }, second.max(1), third, host)
    }

    /// A command that runs this program in the network of a member.
    pub(super) fn program(&self, member: Member) -> Result<Command> {
        Ok(self.command(member, &this_program()?))
    }

    /// A command that runs a program in the network of a member.
    pub(super) fn command(&self, member: Member, program: &Path) -> Command {
        let mut command = Command::new(program);
        if self.has_namespaces {
            command = Command::new("ip");
            command.args(["netns", "exec", &self.namespace(member)]).arg(program);
        }
        for (name, _) in std::env::vars_os() {
            let text = name.to_string_lossy();
            if text.starts_with("AFT_") && !INHERITED.contains(&&*text) {
                command.env_remove(&name);
            }
        }
        command
    }

    /// Creates the namespaces, if the network has any.
    pub(super) fn create(&self, nodes: u8) -> Result<()> {
        if !self.has_namespaces {
            return Ok(());
        }
        let hub = self.namespace(Member::Store);
        ip(&format!("netns add {hub}"))?;
        ip(&format!("-n {hub} link add hub type bridge"))?;
        self.configure(Member::Store, "hub")?;
        (1..=nodes).try_for_each(|number| self.add_node(number))
    }

    /// Creates the namespaces again if a reboot has removed them.
    pub(super) fn restore(&self, nodes: u8) -> Result<()> {
        if exists(&self.namespace(Member::Store)) { Ok(()) } else { self.create(nodes) }
    }

    /// Creates the namespace of a node, if the network has any.
    pub(super) fn add_node(&self, number: u8) -> Result<()> {
        if self.has_namespaces {
            let hub = self.namespace(Member::Store);
            let own = self.namespace(Member::Node(number));
            ip(&format!("netns add {own}"))?;
            ip(&format!("-n {hub} link add node{number} type veth peer name eth0 netns {own}"))?;
            ip(&format!("-n {hub} link set node{number} master hub up"))?;
            self.configure(Member::Node(number), "eth0")?;
        }
        Ok(())
    }

    fn configure(&self, member: Member, device: &str) -> Result<()> {
        let (namespace, address) = (self.namespace(member), self.ip(member));
        // A bridge without a hardware address of its own changes the address when a node joins or leaves.
        let hardware = format!("02:00:00:00:00:{:02x}", address.octets()[3]);
        ip(&format!("-n {namespace} address add {address}/24 dev {device}"))?;
        ip(&format!("-n {namespace} link set {device} address {hardware} up"))?;
        ip(&format!("-n {namespace} link set lo up"))
    }

    /// Connects a node to the bridge, or disconnects it. A disconnected node sees no error: its packets get lost.
    pub(super) fn set_connected(&self, number: u8, is_connected: bool) -> Result<()> {
        require_root()?;
        if !self.has_namespaces {
            let why = "a partition needs network namespaces, and this cluster has none; run aft cluster down, \
                       then aft cluster up --namespaces";
            return Err(Failure(why.to_owned()));
        }
        let master = if is_connected { "master hub" } else { "nomaster" };
        ip(&format!("-n {} link set node{number} {master}", self.namespace(Member::Store)))
    }

    /// Removes the namespaces that exist.
    pub(super) fn remove(&self, nodes: u8) -> Result<()> {
        let members = (1..=nodes).map(Member::Node).chain([Member::Store]);
        members
            .map(|member| self.namespace(member))
            .filter(|name| self.has_namespaces && exists(name))
            .try_for_each(|name| ip(&format!("netns delete {name}")))
    }

    fn namespace(&self, member: Member) -> String {
        format!("aft-{:08x}-{}", self.id, member.name())
    }
}

pub(super) fn this_program() -> Result<PathBuf> {
    std::env::current_exe()
        .map_err(|why| Failure(format!("cannot find the file of this program: {why}")))
}

fn exists(namespace: &str) -> bool {
    Path::new("/run/netns").join(namespace).exists()
}

pub(super) fn require_root() -> Result<()> {
    if rustix::process::geteuid().is_root() {
        return Ok(());
    }
    let why = "a partition needs network namespaces, and only root may create them; run aft cluster up \
               --namespaces and aft cluster partition with sudo";
    Err(Failure(why.to_owned()))
}

/// Runs the command `ip` with arguments that spaces separate.
fn ip(arguments: &str) -> Result<()> {
    let missing = |why| Failure(format!("cannot run the command ip: {why}; install iproute2"));
    let ended = Command::new("ip").args(arguments.split(' ')).output().map_err(missing)?;
    if ended.status.success() {
        return Ok(());
    }
    let said = String::from_utf8_lossy(&ended.stderr);
    Err(Failure(format!("cannot change network namespaces: ip {arguments}: {}", said.trim())))
}
