//! Options of a server.

use std::net::Ipv4Addr;
use std::path::PathBuf;

use super::ServerError;
use super::cluster::{ClusterOptions, Member};
use super::faults::Misbehaviour;
use super::protocol::{ROUTING_PORT, ROUTING_THREADS_MAX, STORAGE_THREADS_MAX};

/// Number that a server adds to all of Anna's port numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PortOffset {
    /// This number.
    Fixed(u16),
    /// Any number for which all ports are free.
    Free,
}

impl std::str::FromStr for PortOffset {
    type Err = std::num::ParseIntError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "free" => Ok(Self::Free),
            number => number.parse().map(Self::Fixed),
        }
    }
}

/// Options for [`start`](super::start).
#[derive(Debug, Clone)]
pub struct Options {
    /// IP address on which the server listens. Clients receive this address, so they must be able to reach it.
    pub ip: Ipv4Addr,
    /// Number that the server adds to all of Anna's port numbers.
    pub port_offset: PortOffset,
    /// Number of storage threads, from 1 to [`STORAGE_THREADS_MAX`]. Each has its own socket, and keys are hashed over
    /// them.
    pub threads: usize,
    /// Number of routing threads, from 1 to [`ROUTING_THREADS_MAX`].
    pub routing_threads: usize,
    /// Directory for the values. `None` keeps them in memory only.
    pub data_dir: Option<PathBuf>,
    /// Whether an acknowledged write is on the disk. If false, an acknowledged write survives a crash of the process,
    /// but not a crash of the machine.
    pub sync: bool,
    /// The cluster that the server belongs to.
    pub cluster: ClusterOptions,
    /// Faults from the start on.
    pub misbehaviour: Misbehaviour,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            ip: Ipv4Addr::LOCALHOST,
            port_offset: PortOffset::Fixed(0),
            threads: 1,
            routing_threads: 1,
            data_dir: None,
            sync: true,
            cluster: ClusterOptions::default(),
            misbehaviour: Misbehaviour::default(),
        }
    }
}

impl Options {
    /// Checks all options.
    pub(super) fn check(&self) -> Result<(), ServerError> {
        let threads = [
            ("storage", self.threads, STORAGE_THREADS_MAX),
            ("routing", self.routing_threads, ROUTING_THREADS_MAX),
        ];
        for (tier, count, max) in threads {
            if !(1..=max).contains(&count) {
                return Err(ServerError::Threads { tier, count, max });
            }
        }
        if let PortOffset::Fixed(offset) = self.port_offset
            && offset.checked_add(ROUTING_PORT + ROUTING_THREADS_MAX as u16).is_none()
        {
            return Err(ServerError::PortOffset(offset));
        }
        let own = match self.port_offset {
            PortOffset::Fixed(offset) => Some(self.member(offset)),
            PortOffset::Free => None,
        };
        self.cluster.check(own)?;
        Ok(self.misbehaviour.check()?)
    }

    /// This server as a member of a cluster, with the given port offset.
    pub(super) fn member(&self, offset: u16) -> Member {
        Member { ip: self.ip, port_offset: offset }
    }

    /// Endpoints of the routing threads, with the given port offset.
    pub(super) fn routing(&self, offset: u16) -> Vec<String> {
        (0..self.routing_threads).map(|thread| self.member(offset).routing(thread)).collect()
    }

    /// Endpoints of the storage threads, with the given port offset.
    pub(super) fn storage(&self, offset: u16) -> Vec<String> {
        (0..self.threads).map(|thread| self.member(offset).storage(thread)).collect()
    }

    /// Endpoints for messages of other servers: one for the gossip to each storage thread, and one for servers that
    /// start. Empty without a cluster.
    pub(super) fn peers(&self, offset: u16) -> Vec<String> {
        if self.cluster.members.is_empty() {
            return Vec::new();
        }
        let own = self.member(offset);
        (0..self.threads).map(|thread| own.gossip(thread)).chain([own.join()]).collect()
    }
}
