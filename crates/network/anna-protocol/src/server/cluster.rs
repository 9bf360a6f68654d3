//! The members of a cluster of servers, and the endpoints of their threads.

use std::fmt;
use std::net::Ipv4Addr;

use super::protocol::{GOSSIP_PORT, JOIN_PORT, ROUTING_PORT, STORAGE_PORT};

/// A server of a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Member {
    /// IP address on which the server listens.
    pub ip: Ipv4Addr,
    /// Number that the server adds to all of Anna's port numbers.
    pub port_offset: u16,
}

impl Member {
    /// Endpoint at which a routing thread of this server receives requests of clients.
    pub fn routing(&self, thread: usize) -> String {
        self.endpoint(ROUTING_PORT, thread)
    }

    /// Endpoint at which a storage thread of this server receives requests of clients.
    pub fn storage(&self, thread: usize) -> String {
        self.endpoint(STORAGE_PORT, thread)
    }

    /// Endpoint at which a storage thread of this server receives gossip.
    pub fn gossip(&self, thread: usize) -> String {
        self.endpoint(GOSSIP_PORT, thread)
    }

    /// Endpoint at which this server learns that another server has started.
    pub fn join(&self) -> String {
        self.endpoint(JOIN_PORT, 0)
    }

    fn endpoint(&self, port: u16, thread: usize) -> String {
        let port = usize::from(port) + usize::from(self.port_offset) + thread;
        format!("tcp://{}:{port}", self.ip)
    }
}

impl fmt::Display for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}+{}", self.ip, self.port_offset)
    }
}

/// A text that does not name a member.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} does not name a server: write IP or IP+PORT_OFFSET, such as 127.0.0.1+100")]
pub struct InvalidMember(pub String);

impl std::str::FromStr for Member {
    type Err = InvalidMember;

    fn from_str(text: &str) -> Result<Self, InvalidMember> {
        let (ip, offset) = text.split_once('+').unwrap_or((text, "0"));
        match (ip.trim().parse(), offset.trim().parse()) {
            (Ok(ip), Ok(port_offset)) => Ok(Self { ip, port_offset }),
            _ => Err(InvalidMember(text.to_owned())),
        }
    }
}

/// Members of a cluster, and how they replicate keys.
#[derive(Debug, Clone)]
pub struct ClusterOptions {
    /// All servers of the cluster, including the one that starts with these options. Empty for a server without a
    /// cluster.
    pub members: Vec<Member>,
    /// Number of servers that keep each key.
    pub replication: usize,
    /// Interval at which a server sends new writes to the other servers.
    pub gossip_every: std::time::Duration,
}

impl Default for ClusterOptions {
    fn default() -> Self {
        let gossip_every = std::time::Duration::from_secs(10);
        Self { members: Vec::new(), replication: 1, gossip_every }
    }
}

/// Why cluster options are not valid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ClusterError {
    /// The members do not include the server that starts.
    #[error("{0} is not among the members: add this server's own --ip and --port-offset")]
    NotAMember(Member),
    /// The members include the same server twice.
    #[error("the members include {0} twice: name each server once")]
    Twice(Member),
    /// The server that starts has no fixed port offset, so the other members could not find it.
    #[error("the members of a cluster need fixed ports: give a number as --port-offset")]
    FreePorts,
    /// The number of replicas is zero or larger than the number of members.
    #[error(
        "{replication} replicas are not possible: choose between 1 and {members}, the number of members"
    )]
    Replication {
        /// Number of replicas in the options.
        replication: usize,
        /// Number of members.
        members: usize,
    },
}

impl ClusterOptions {
    /// Checks the options. `own` is the server that starts, or `None` if its port offset is not fixed.
    pub(super) fn check(&self, own: Option<Member>) -> Result<(), ClusterError> {
        let members = self.members.len().max(1);
        let replication = self.replication;
        if !(1..=members).contains(&replication) {
            return Err(ClusterError::Replication { replication, members });
        }
        if self.members.is_empty() {
            return Ok(());
        }
        let own = own.ok_or(ClusterError::FreePorts)?;
        let is_twice = |member: &&Member| self.members.iter().filter(|m| m == member).count() > 1;
        match self.members.iter().find(is_twice) {
            Some(member) => Err(ClusterError::Twice(*member)),
            None if !self.members.contains(&own) => Err(ClusterError::NotAMember(own)),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(text: &str) -> Member {
        text.parse().unwrap()
    }

    #[test]
    fn members_are_read_as_they_are_written() {
        assert_eq!(member("10.0.0.7+100").storage(2), "tcp://10.0.0.7:6302");
        assert_eq!(member("10.0.0.7").gossip(0), "tcp://10.0.0.7:6250");
        assert_eq!(member("10.0.0.7+1").to_string(), "10.0.0.7+1");
        for text in ["", "anna", "10.0.0.7+", "10.0.0.7+70000", "10.0.0.7:6200"] {
            assert_eq!(text.parse::<Member>(), Err(InvalidMember(text.to_owned())));
        }
    }

    #[test]
    fn what_cannot_be_is_refused() {
        let (one, two) = (member("10.0.0.7+1"), member("10.0.0.7+2"));
        let of = |members: &[Member], replication| ClusterOptions {
            members: members.to_vec(),
            replication,
            ..ClusterOptions::default()
        };
        assert_eq!(of(&[], 1).check(None), Ok(()));
        assert_eq!(of(&[one, two], 2).check(Some(two)), Ok(()));
        assert_eq!(of(&[one, two], 2).check(None), Err(ClusterError::FreePorts));
        assert_eq!(of(&[one], 1).check(Some(two)), Err(ClusterError::NotAMember(two)));
        assert_eq!(of(&[one, two, one], 1).check(Some(two)), Err(ClusterError::Twice(one)));
        for replication in [0, 3] {
            let refused = of(&[one, two], replication).check(Some(one)).unwrap_err();
            assert_eq!(refused, ClusterError::Replication { replication, members: 2 });
        }
    }
}
