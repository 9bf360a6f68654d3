//! Writes the values that the deciding script does not write: large ones, and all values in a cluster.
//!
//! The network may deliver a copy of such a write long after its commit. The key may have been deleted and forgotten meanwhile,
//! and the value would bring it back. So the server refuses a late copy in the step that would write it.

use bytes::Bytes;
use futures_util::future::try_join_all;

use super::{
    Command, Fault, FaultKind, RedisStore, Reply, Result, Script, Topology, full_memory, names,
};
use aft_core::{Commit, Timestamp};
use aft_storage::codec;

/// Values of this size in bytes count as large. A server may be set to reject strings from 1 MiB on
/// (`proto-max-bulk-len`), and each value is stored with some metadata.
const LARGE_BYTES: usize = (1 << 20) - (1 << 17);

fn has_large(values: &[Bytes]) -> bool {
    values.iter().any(|value| value.len() >= LARGE_BYTES)
}

/// The size that a value adds to a command. A value is stored with a little more than the name of its version has.
pub(super) fn room(name: &str, value: &Bytes) -> usize {
    value.len() + name.len() + 32
}

impl RedisStore {
    /// Whether these values of a commit are written before the script that decides it. In full memory, only a script can write a
    /// large dead letter.
    pub(super) fn writes_apart(&self, commit: &Commit, values: &[Bytes]) -> bool {
        self.server.topology == Topology::Cluster
            || has_large(values) && !full_memory::admits(commit, values)
    }

    /// Writes each value of a commit by a request of its own. `names` are those of the versions.
    pub(super) async fn write_values(
        &self,
        commit: &Commit,
        names: &[String],
        values: &[Bytes],
    ) -> Result<()> {
        let mut encoder = codec::VersionEncoder::new(&commit.version);
        let bytes = values.iter().map(Bytes::len).sum::<usize>();
        let versions = names.iter().zip(commit.keys.iter().zip(values));
        let (has_copies, mut writes) = (self.has_copies(commit), Vec::new());
        let is_admitted = full_memory::admits(commit, values);
        for (name, (written, value)) in versions {
            let mut with_value = |command: Command| {
                let command = command.with_room(room(name, value));
                command.arg_from(|to| encoder.append(&written.key, value, to))
            };
            writes.push(self.value_write(commit, name, is_admitted, &mut with_value));
            if has_copies {
                writes.push(vec![self.copy_write(commit, &written.key, is_admitted, with_value)]);
            }
        }
        let writes = writes.into_iter().map(|write| self.server.write_all::<Reply>(write, bytes));
        let written = try_join_all(writes.collect::<Vec<_>>()).await;
        written.map(drop).map_err(|fault| match fault.kind {
            // A server that rejects a value closes the connection, and its error message is often lost. Without the values
            // nothing is decided, so such a failure counts as a refusal.
            kind if kind != FaultKind::TooLate && has_large(values) => {
                Fault { kind: FaultKind::Refused, ..fault }
            }
            _ => fault,
        })
    }

    fn value_write(
        &self,
        commit: &Commit,
        name: &str,
        is_admitted: bool,
        with_value: impl FnOnce(Command) -> Command,
    ) -> Vec<Command> {
        // In a cluster, the outcome and the horizon are on other servers. Only the clock is at hand.
        if self.server.topology == Topology::Cluster {
            let write = with_value(self.server.call(Script::WriteValue, &[name]));
            let write = write.arg(names::time(self.latest_arrival(commit)));
            return vec![write.number(is_admitted.into())];
        }
        // Lua would copy and hash the value. So a script only makes room for it.
        let id = commit.version.writer.transaction_id();
        let reserve = Command::new("EVAL").arg(include_str!("lua/reserve.lua")).number(2);
        let reserve = reserve.args([&self.names.partition_of_id(&id).outcomes, name, id.as_str()]);
        vec![reserve, with_value(Command::new("SET").arg(name)).arg("XX")]
    }

    /// The time after which the horizon may have passed a commit.
    fn latest_arrival(&self, commit: &Commit) -> Timestamp {
        let horizon = *self.horizon.lock();
        if !horizon.has_marks() {
            return Timestamp::NEVER;
        }
        let delay_ns = u64::try_from(horizon.retention.commit_delay().as_nanos());
        Timestamp(commit.version.timestamp.0.saturating_add(delay_ns.unwrap_or(u64::MAX)))
    }
}
