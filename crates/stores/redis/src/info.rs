//! The reply to the command `INFO`: what a server says about itself.

use super::guard::DurabilityRisk;
use super::{Command, FromReply, Reply, Topology};

/// See the [module documentation](self).
#[derive(Debug, Default)]
pub(super) struct Info(String);

/// The command `INFO`. Managed services that reject `CONFIG` answer `INFO`.
pub(super) fn question() -> Command {
    Command::new("INFO")
}

/// A reply without any field belongs to another command.
impl FromReply for Info {
    fn read(reply: Reply) -> Result<Self, Reply> {
        let text = String::read(reply)?;
        if text.contains(':') { Ok(Self(text)) } else { Err(Reply::Status(text)) }
    }
}

impl Info {
    pub fn get(&self, name: &str) -> Option<&str> {
        let mut lines = self.0.lines().filter_map(|line| line.split_once(':'));
        lines.find(|(found, _)| *found == name).map(|(_, value)| value.trim())
    }

    pub fn topology(&self) -> Topology {
        if self.get("cluster_enabled") == Some("1") { Topology::Cluster } else { Topology::One }
    }

    /// The server's setting or role that may lose acknowledged data, if there is one. The store's data never expires, so
    /// eviction policies for expiring data (`volatile-…`) are harmless. Other services than Redis have policies of their
    /// own, or report none; both count as a risk.
    pub fn risk(&self, topology: Topology) -> Option<DurabilityRisk> {
        let Some(policy) = self.get("maxmemory_policy") else {
            return Some(DurabilityRisk::Unknown("INFO has no maxmemory_policy".to_owned()));
        };
        if policy != "noeviction" && !policy.starts_with("volatile-") {
            return Some(DurabilityRisk::Evicts(policy.to_owned()));
        }
        // In a cluster, the client finds the masters.
        let is_replica = topology == Topology::One && self.get("role") == Some("slave");
        is_replica.then_some(DurabilityRisk::IsReplica)
    }

    /// Whether the server reports neither an append-only file nor replicas. Then its data ends with the server. While it reads
    /// such a file, it reports none.
    pub fn is_volatile(&self) -> bool {
        let lacks = |name| self.get(name) == Some("0");
        lacks("aof_enabled") && lacks("connected_slaves") && self.get("loading") != Some("1")
    }

    /// Whether commits should wait for a replica. A backup with `redis-cli --rdb` looks like a replica that is still
    /// loading, so such a replica counts only if it is the server's only protection.
    pub fn has_replica(&self) -> bool {
        let is_connected = self.get("connected_slaves").is_some_and(|count| count != "0");
        is_connected && (self.0.contains("state=online") || self.get("aof_enabled") == Some("0"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_that_reads_its_file_is_not_volatile() {
        let info =
            |loading| format!("loading:{loading}\r\naof_enabled:0\r\nconnected_slaves:0\r\n");
        assert_eq!([0, 1].map(|loading| Info(info(loading)).is_volatile()), [true, false]);
    }

    #[test]
    fn a_loading_replica_counts_only_without_an_append_only_file() {
        let has_replica = |aof: u8, state: &str| {
            let replica = format!("slave0:ip=127.0.0.1,port=1,state={state},offset=0,lag=0");
            Info(format!("aof_enabled:{aof}\r\nconnected_slaves:1\r\n{replica}\r\n")).has_replica()
        };
        assert!(has_replica(1, "online"));
        assert!(has_replica(0, "wait_bgsave"));
        assert!(!has_replica(1, "wait_bgsave"));
        assert!(!Info("aof_enabled:0\r\nconnected_slaves:0\r\n".to_owned()).has_replica());
    }

    #[test]
    fn only_policies_that_keep_what_does_not_expire_are_safe() {
        let risk = |info: &str| Info(info.to_owned()).risk(Topology::One);
        for policy in ["noeviction", "volatile-lru", "volatile-ttl"] {
            assert_eq!(risk(&format!("maxmemory_policy:{policy}\r\n")), None);
        }
        for policy in ["allkeys-lru", "eviction"] {
            let found = risk(&format!("maxmemory_policy:{policy}\r\n"));
            assert_eq!(found, Some(DurabilityRisk::Evicts(policy.to_owned())));
        }
        assert!(matches!(risk("redis_version:7.2.4\r\n"), Some(DurabilityRisk::Unknown(_))));
    }
}
