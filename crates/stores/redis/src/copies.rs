//! Copies of values, with which a cluster keeps the commits of the queue whole.
//!
//! The values of a commit lie on other masters than its outcome, and one master can lose its last writes alone. A commit that has
//! acknowledged a message would then stay without its effect, and no consumer would do the work again. So such a commit, and one that
//! sends a message, also writes its values beside its outcome. The same master has both, and gets the copies first: if the outcome
//! is left, so are they. The [repair](super::repair) writes lost values back from them.
//!
//! The server lets a copy expire after the lifetime of transactions. Later, its key may have been deleted and forgotten.

use std::time::Duration;

use futures_util::future::try_join_all;

use super::{Command, FaultKind, RedisStore, Reply, Result, Script, Topology, names};
use aft_core::reserved::{ACKNOWLEDGED, MESSAGES};
use aft_core::{Commit, Key, Timestamp, WrittenKey};
use aft_storage::codec;

/// The lifetime of copies in a store that has no horizon yet, and so forgets no key.
const USUAL_LIFETIME: Duration = Duration::from_secs(600);

impl RedisStore {
    /// Whether the values of this commit have copies.
    pub(super) fn has_copies(&self, commit: &Commit) -> bool {
        let is_work = |written: &WrittenKey| {
            let is_of = |prefix: &&str| written.key.as_str().starts_with(prefix);
            written.expires != Timestamp(0) && [ACKNOWLEDGED, MESSAGES].iter().any(is_of)
        };
        self.server.topology == Topology::Cluster && commit.keys.iter().any(is_work)
    }

    /// The command that stores a copy. `with_value` adds the encoded version. In full memory, only a script can write it.
    pub(super) fn copy_write(
        &self,
        commit: &Commit,
        key: &Key,
        is_admitted: bool,
        with_value: impl FnOnce(Command) -> Command,
    ) -> Command {
        let millis = u64::try_from(self.lifetime_of_copies().as_millis()).unwrap_or(u64::MAX);
        let name = self.name_of_copy(commit, key);
        let write = with_value(self.server.call(Script::WriteValue, &[&name]));
        let write = write.arg(names::time(Timestamp::NEVER)).number(is_admitted.into());
        write.arg("PX").number(millis.clamp(1, u64::from(u32::MAX)))
    }

    /// Writes back those values of a commit that are missing and still have a copy.
    pub(super) async fn restore_values(&self, commit: &Commit) -> Result<()> {
        let names = self.names.versions_of(commit);
        let asked = names.iter().map(|name| Command::new("EXISTS").arg(name));
        let counts = self.server.ask_each::<u64>(asked).await?;
        let versions = commit.keys.iter().zip(&names).zip(counts);
        let missing = versions.filter(|(_, count)| *count == 0);
        let restored = missing.map(|((written, name), _)| self.restore(commit, &written.key, name));
        try_join_all(restored).await.map(drop)
    }

    /// The value may also have been superseded and collected. Then it is garbage once more, which a sweep deletes.
    async fn restore(&self, commit: &Commit, key: &Key, name: &str) -> Result<()> {
        let copy = self.server.strings(&[self.name_of_copy(commit, key)]).await?;
        let Some(value) = copy.into_iter().flatten().next() else { return Ok(()) };
        let lifetime = u64::try_from(self.lifetime_of_copies().as_nanos()).unwrap_or(u64::MAX);
        let until = Timestamp(commit.version.timestamp.0.saturating_add(lifetime));
        let write = self.server.call(Script::WriteValue, &[name]).arg(value);
        match self.server.write::<Reply>(write.arg(names::time(until))).await {
            Err(fault) if fault.kind != FaultKind::TooLate => Err(fault),
            _ => Ok(()),
        }
    }

    fn name_of_copy(&self, commit: &Commit, key: &Key) -> String {
        let beside = self.names.partition_of_id(&commit.version.writer.transaction_id());
        beside.copies.clone() + &codec::version_name(key, &commit.version)
    }

    fn lifetime_of_copies(&self) -> Duration {
        let horizon = *self.horizon.lock();
        if horizon.has_marks() { horizon.retention.txn_lifetime } else { USUAL_LIFETIME }
    }
}
