//! A simulated Redis cluster. One server holds all slots, and refuses commands whose keys may lie in different slots. So the
//! backend needs a request for each partition, and these requests fail and overtake each other one by one.
//!
//! A failover takes the last writes of some partitions: outcomes, log entries, claims and latest versions. It takes no value
//! that stays needed, because no sidecar could bring that back. So the values lie on masters that do not fail, and nothing is
//! deleted while a replica lags behind.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use super::keyspace::Keyspace;
use super::{Server, Service};
use aft_store_redis::{Command, Reply, Route, Script};

/// Number of partitions of the store. A real cluster has many more, which would only slow the runs down.
pub(super) const PARTITIONS: usize = 4;
/// Address of the only master.
const MASTER: &str = "master:6379";

/// A replica that gets nothing from its master.
pub(super) struct Lag {
    _counted: Arc<()>,
    /// Chooses the partitions of the master.
    seed: u64,
}

impl Lag {
    pub fn begin(service: &Mutex<Service>) -> Self {
        let service = &mut *service.lock();
        Self { _counted: service.lags.clone(), seed: service.rng.u64(..) }
    }

    /// The data after the replica has taken over. `then` is the data at the beginning of the lag.
    pub fn after_failover(&self, now: Keyspace, then: Keyspace) -> Keyspace {
        now.with_part_of(then, |key| {
            let tag = hash_tag(key);
            let seed =
                tag.iter().fold(self.seed, |seed, byte| seed.rotate_left(8) ^ u64::from(*byte));
            tag != key && fastrand::Rng::with_seed(seed).bool()
        })
    }
}

/// Whether a command deletes versions, commit records, outcomes or latest versions.
pub(super) fn deletes(command: &Command) -> bool {
    command.words().next() == Some(b"UNLINK".as_slice())
        || matches!(
            command.script,
            Some(Script::RemoveVersions | Script::Forget | Script::ForgetKeys | Script::Expire)
        )
}

/// The reply to a command that was not executed, and may be sent again.
pub(super) fn busy() -> Reply {
    Reply::Error("TRYAGAIN the slot is moving".to_owned())
}

/// Makes the server a cluster, and fixes the number of partitions of the store under this prefix.
pub(super) fn found(server: &mut Server, prefix: &str) {
    server.settings().is_in_cluster = true;
    let set = Command::new("HSET").arg(format!("{prefix}format")).arg("partitions");
    server.execute(set.number(PARTITIONS as u64).words());
}

/// Executes a command as a cluster and its client do.
pub(super) fn execute(server: &mut Server, command: &Command) -> Reply {
    let keys = keys_in_one_slot(command);
    if keys.windows(2).any(|pair| hash_tag(pair[0]) != hash_tag(pair[1])) {
        return Reply::Error("CROSSSLOT Keys in request don't hash to the same slot".to_owned());
    }
    match (server.execute(command.words()), &command.route) {
        (reply @ Reply::Error(_), _) | (reply, Route::Keys | Route::Master(_)) => reply,
        (reply, Route::EachMaster) => {
            Reply::List(vec![Reply::List(vec![Reply::Bytes(Bytes::from(MASTER)), reply])])
        }
    }
}

/// The keys that a command needs in one slot. The client splits `MGET` and `UNLINK` by itself.
fn keys_in_one_slot(command: &Command) -> Vec<&[u8]> {
    let words: Vec<_> = command.words().collect();
    match &words[..] {
        [b"EVAL" | b"EVALSHA", _, count, rest @ ..] => {
            let count = String::from_utf8_lossy(count).parse().unwrap_or_default();
            rest.iter().copied().take(count).collect()
        }
        [b"MSET", pairs @ ..] => pairs.iter().copied().step_by(2).collect(),
        [b"EXISTS", keys @ ..] => keys.to_vec(),
        _ => Vec::new(),
    }
}

/// The part of a key that decides its slot.
fn hash_tag(key: &[u8]) -> &[u8] {
    let tag = key.iter().position(|byte| *byte == b'{').and_then(|open| {
        let rest = key.get(open + 1..)?;
        rest.get(..rest.iter().position(|byte| *byte == b'}')?)
    });
    tag.filter(|tag| !tag.is_empty()).unwrap_or(key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_of_one_command_need_one_hash_tag() {
        let mut server = Server::default();
        let mut is_refused = |one: &str, other: &str| {
            let reply = execute(&mut server, &Command::new("MSET").args([one, "1", other, "2"]));
            matches!(reply, Reply::Error(text) if text.starts_with("CROSSSLOT"))
        };
        assert!(!is_refused("a{7}b", "{7}c"));
        assert!(is_refused("a{7}b", "a{8}b") && is_refused("a", "b") && is_refused("{}a", "{}b"));
    }
}
