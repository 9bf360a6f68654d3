//! Which servers keep a key, and which of their storage threads.

use std::collections::{HashMap, HashSet};

use smallvec::SmallVec;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::cluster::Member;

/// No storage thread has this number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("there is no storage thread {thread}: choose a number from 0 to {last}")]
pub struct NoSuchThread {
    /// The number that does not exist.
    pub thread: usize,
    /// Number of the last storage thread.
    pub last: usize,
}

/// The named server is not another member of this server's cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{0} is not another member of this server's cluster")]
pub struct NotAPeer(pub Member);

/// Servers that keep a key.
pub type Replicas = SmallVec<Member, 3>;

/// Assigns each key to some servers, and to one storage thread on each of these servers. The thread depends on the
/// key's hash until the key is moved.
pub struct Placement {
    own: Member,
    members: Vec<Member>,
    /// Members that are gone for good.
    departed: HashSet<Member>,
    replication: usize,
    threads: usize,
    rotated_by: usize,
    moved: HashMap<String, usize>,
}

impl Placement {
    /// Creates the placement. Without `members`, this server keeps all keys alone.
    pub fn new(own: Member, members: &[Member], replication: usize, threads: usize) -> Self {
        let members = if members.is_empty() { vec![own] } else { members.to_vec() };
        let departed = HashSet::new();
        Self { own, members, departed, replication, threads, rotated_by: 0, moved: HashMap::new() }
    }

    /// The servers that keep a key. The order is the same on all servers.
    pub fn replicas(&self, key: &str) -> Replicas {
        let living = self.members.iter().filter(|member| !self.departed.contains(member));
        let mut ranked: SmallVec<_, 4> = living.map(|member| (rank(member, key), member)).collect();
        ranked.sort_unstable_by_key(|(rank, member)| (*rank, member.ip, member.port_offset));
        ranked.iter().take(self.replication).map(|(_, member)| **member).collect()
    }

    /// The servers that keep a key, without this server.
    pub(super) fn others(&self, key: &str) -> Replicas {
        let mut others = self.replicas(key);
        others.retain(|member| *member != self.own);
        others
    }

    /// Whether the given thread of this server keeps the key.
    pub(super) fn is_owner(&self, key: &str, thread: usize) -> bool {
        self.thread(key) == thread && self.replicas(key).contains(&self.own)
    }

    /// The storage thread that keeps the key. Its number is the same on each server that keeps the key.
    pub(super) fn thread(&self, key: &str) -> usize {
        if let Some(thread) = self.moved.get(key) {
            return *thread;
        }
        let hashed = xxh3_64(key.as_bytes()) % self.threads as u64;
        (hashed as usize + self.rotated_by) % self.threads
    }

    /// All members except this server.
    pub(super) fn peers(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| **member != self.own)
    }

    /// Notes that another server is gone for good and keeps no keys, or that it is back.
    pub(super) fn set_departed(&mut self, member: Member, is_gone: bool) -> Result<(), NotAPeer> {
        if !self.peers().any(|peer| *peer == member) {
            return Err(NotAPeer(member));
        }
        match is_gone {
            true => self.departed.insert(member),
            false => self.departed.remove(&member),
        };
        Ok(())
    }

    /// Notes that this server keeps no keys any more.
    pub(super) fn leave(&mut self) {
        self.departed.insert(self.own);
    }

    /// Moves keys to one thread. They stay there until they are moved again.
    pub(super) fn move_keys(&mut self, keys: &[String], to: usize) -> Result<(), NoSuchThread> {
        if to >= self.threads {
            return Err(NoSuchThread { thread: to, last: self.threads - 1 });
        }
        self.moved.extend(keys.iter().map(|key| (key.clone(), to)));
        Ok(())
    }

    /// Moves each key to the thread `by` numbers after its present one.
    pub(super) fn rotate(&mut self, by: usize) {
        let (threads, by) = (self.threads, by % self.threads);
        self.rotated_by = (self.rotated_by + by) % threads;
        self.moved.values_mut().for_each(|thread| *thread = (*thread + by) % threads);
    }
}

/// Rank of a server for a key. The servers with the lowest ranks keep the key. If a server goes, only the keys of that
/// server move.
fn rank(member: &Member, key: &str) -> u64 {
    let seed = u64::from(u32::from(member.ip)) << 16 | u64::from(member.port_offset);
    xxh3_64_with_seed(key.as_bytes(), seed)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn members(count: u16) -> Vec<Member> {
        let ip = std::net::Ipv4Addr::LOCALHOST;
        (0..count).map(|port_offset| Member { ip, port_offset }).collect()
    }

    fn keys() -> Vec<String> {
        (0..1_000).map(|number| format!("key {number}")).collect()
    }

    #[test]
    fn keys_are_spread_and_can_be_moved() {
        let own = members(1)[0];
        let mut placement = Placement::new(own, &[], 1, 4);
        let keys = keys();
        for thread in 0..4 {
            assert!(keys.iter().filter(|key| placement.is_owner(key, thread)).count() > 150);
        }
        placement.move_keys(&keys, 3).unwrap();
        assert!(keys.iter().all(|key| placement.is_owner(key, 3)));
        let before = placement.thread("another");
        placement.rotate(6);
        assert!(keys.iter().all(|key| placement.is_owner(key, 1)));
        assert_eq!(placement.thread("another"), (before + 2) % 4);
        let refused = placement.move_keys(&keys, 4).unwrap_err();
        assert_eq!(refused, NoSuchThread { thread: 4, last: 3 });
    }

    #[test]
    fn each_key_is_kept_by_as_many_servers_as_it_should_be() {
        let members = members(3);
        let placements: Vec<_> =
            members.iter().map(|own| Placement::new(*own, &members, 2, 1)).collect();
        for key in keys() {
            let replicas = placements[0].replicas(&key);
            assert!(placements.iter().all(|placement| placement.replicas(&key) == replicas));
            let owners = placements.iter().filter(|placement| placement.is_owner(&key, 0));
            assert_eq!(owners.count(), 2);
        }
        let of = |member| {
            keys().iter().filter(|key| placements[0].replicas(key).contains(member)).count()
        };
        assert!(members.iter().all(|member| of(member) > 500));
    }

    #[test]
    fn when_a_server_goes_only_its_keys_find_another_place() {
        let members = members(3);
        let mut placement = Placement::new(members[0], &members, 2, 1);
        let before: Vec<_> = keys().iter().map(|key| placement.replicas(key)).collect();
        placement.set_departed(members[2], true).unwrap();
        for (key, before) in keys().iter().zip(&before) {
            let after = placement.replicas(key);
            assert_eq!(after.len(), 2);
            assert_eq!(after == *before, !before.contains(&members[2]));
        }
        placement.set_departed(members[2], false).unwrap();
        assert_eq!(keys().iter().map(|key| placement.replicas(key)).collect::<Vec<_>>(), before);
        assert_eq!(placement.set_departed(members[0], true), Err(NotAPeer(members[0])));
    }
}
