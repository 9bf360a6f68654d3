//! One commit: the versions, then the script that decides the outcome.
//!
//! On one server the store sends both together, so a commit takes one round trip, unless a value is large. The two
//! commands do not form a Redis transaction. `MULTI`, `EXEC` and their replies would cost server time, and the order of
//! the commands gives the same guarantees:
//!
//! - The server runs the commands of one connection in order, and each command atomically. So the versions are in the
//!   server's memory, in its file and in its replicas before any record names them.
//! - If the server rejects the versions because its memory is full, the script must not continue, even if the server
//!   would accept the script's writes by then. So the script checks that the last version exists. `MSET` writes either
//!   all versions or none.
//! - If the server rejects only the script, no record names the versions. They stay until a sweep. The sweep first makes
//!   ABORTED the outcome of the id, because an earlier request of this process for the same commit may have taken effect,
//!   or may still do so.
//! - A repetition writes the versions only if the id has no outcome. They may have been collected since the first copy.
//!   In a cluster, where no script reaches both, the store looks the outcome up first.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures_util::future::try_join_all;

use super::guarded::Checks;
use super::{
    Command, Fault, FaultKind, RedisStore, Result, Script, Topology, latest_versions, names,
};
use aft_core::{Commit, Outcome, Timestamp, TransactionId};
use aft_storage::{CommitBatch, Guards, StorageError, codec};

/// Values of this size in bytes count as large. A server may be set to reject strings from 1 MiB on
/// (`proto-max-bulk-len`), and each value is stored with some metadata.
const LARGE_BYTES: usize = (1 << 20) - (1 << 17);
/// Upper limit for the first number of a log, for the case that the clock is far ahead. Scores of a sorted set are exact
/// up to twice this number.
const FIRST_MAX: u64 = 1 << 52;
/// How often one call does the work that is too much for the script of a guarded commit, and sends the commit again.
const CATCH_UPS_MAX: u32 = 8;

impl RedisStore {
    /// Commits a batch. The script that decides the commit checks `guards`.
    pub(super) async fn commit_with(
        &self,
        CommitBatch { commit, values, .. }: &CommitBatch,
        guards: Option<&Guards>,
    ) -> Result<Outcome, StorageError> {
        let id = commit.version.writer.transaction_id();
        let guards = guards.filter(|guards| !guards.keys.is_empty() || !guards.ranges.is_empty());
        if commit.keys.is_empty() && guards.is_none() {
            let dated = Some(commit.version.timestamp);
            return Ok(self.settle(&id, Outcome::Committed(commit.clone()), dated).await?);
        }
        if guards.is_some() {
            // The script looks at the end of the log only.
            self.index_all_keys().await?;
        }
        let mut checks = guards.map(Checks::of);
        let mut decided = self.decide(&id, commit, values, checks.as_ref()).await;
        for _ in 0..CATCH_UPS_MAX {
            let caught_up = match (decided.as_ref().map_err(|fault| fault.kind), &mut checks) {
                (Err(FaultKind::Behind), _) => self.index_new_keys().await,
                (Err(FaultKind::Wide), Some(checks)) => {
                    self.examine(checks, commit.version.timestamp).await
                }
                _ => break,
            };
            caught_up?;
            decided = self.decide(&id, commit, values, checks.as_ref()).await;
        }
        let found = match decided {
            Ok(Some(stored)) => self.replicated(&id, stored).await?,
            Ok(None) => Outcome::Committed(commit.clone()),
            Err(fault) => return Err(self.not_made(commit, guards, fault).await),
        };
        let is_this = |found: &Commit| found.version == commit.version && !found.keys.is_empty();
        if matches!(&found, Outcome::Committed(found) if is_this(found)) {
            let written = commit.keys.iter().map(|written| (&written.key, &commit.version));
            latest_versions::add(&mut self.pending.lock(), written);
            self.keep_up_with(commit.keys.len()).await;
        } else {
            self.delete_versions_of(commit).await;
        }
        Ok(found)
    }

    /// Writes the versions and decides the outcome of the transaction id. Returns `None` if the outcome is this commit, or
    /// else the stored outcome.
    ///
    /// An earlier attempt of the same commit may have taken effect although the server rejects this one. So the store
    /// looks the outcome up before it reports a refusal.
    async fn decide(
        &self,
        id: &TransactionId,
        commit: &Commit,
        values: &[Bytes],
        checks: Option<&Checks<'_>>,
    ) -> Result<Option<Bytes>> {
        let reply = match self.server.refusal() {
            Some(why) => Err(Fault::new(FaultKind::Refused, why)),
            None => self.write_commit(id, commit, values, checks).await,
        };
        match reply {
            Err(Fault { kind: FaultKind::Refused | FaultKind::WrongType, why }) => {
                let found = self.stored_outcome(id).await.ok().flatten();
                found.map(Some).ok_or_else(|| Fault::new(FaultKind::Refused, why))
            }
            reply => reply.map(|reply| earlier(id, reply)),
        }
    }

    /// Writes the versions, and calls the script that decides the outcome. Returns the reply of the script.
    async fn write_commit(
        &self,
        id: &TransactionId,
        commit: &Commit,
        values: &[Bytes],
        checks: Option<&Checks<'_>>,
    ) -> Result<Bytes> {
        let names = self.names.versions_of(commit);
        let Some(last) = names.last() else {
            return self.server.write(self.decision(id, commit, &[], checks)).await;
        };
        let mut encoder = codec::VersionEncoder::new(&commit.version);
        let bytes = values.iter().map(Bytes::len).sum::<usize>();
        let is_single = self.server.topology == Topology::One;
        let has_large = values.iter().any(|value| value.len() >= LARGE_BYTES);
        let versions = names.iter().zip(commit.keys.iter().zip(values));
        let timestamp = commit.version.timestamp.0;
        let may_be_repeated = self.newest_sent.fetch_max(timestamp, Ordering::Relaxed) >= timestamp;
        if may_be_repeated
            && !is_single
            && let Some(stored) = self.stored_outcome(id).await?
        {
            return Ok(stored);
        }
        let repeatable = |write: Command| match self.only_partition().filter(|_| is_single) {
            Some(only) if may_be_repeated => {
                write.of_commit(&only.outcomes, id.as_str()).repetition()
            }
            Some(only) => write.of_commit(&only.outcomes, id.as_str()),
            None => write,
        };
        if is_single && !has_large {
            // A value is stored with a little more than its name has.
            let room = bytes + names.iter().map(|name| 2 * name.len() + 32).sum::<usize>();
            let mut write = Command::with_room("MSET", room);
            for (name, (written, value)) in versions {
                write = write.arg(name).arg_from(|to| encoder.append(&written.key, value, to));
            }
            // `MSET` writes all versions or none, so the script only checks the last one.
            let call = self.decision(id, commit, std::slice::from_ref(last), checks);
            return self.server.write_all(vec![repeatable(write), call], 0).await;
        }
        // The versions of a commit lie in different slots of a cluster.
        let writes = versions.map(|(name, (written, value))| {
            let write = Command::with_room("SET", value.len() + 2 * name.len() + 32).arg(name);
            let write = write.arg_from(|to| encoder.append(&written.key, value, to));
            self.server.write_all::<()>(vec![repeatable(write)], bytes)
        });
        let written = try_join_all(writes.collect::<Vec<_>>()).await;
        // A server that rejects a value closes the connection, and its error message is often lost. Without the values
        // nothing is decided, so every failure counts as a refusal.
        written.map_err(|fault| {
            if has_large { Fault { kind: FaultKind::Refused, ..fault } } else { fault }
        })?;
        // In a cluster, the script cannot check the versions: they are on other servers than the outcome.
        let checked = if is_single { &names[..] } else { &[] };
        self.server.write(self.decision(id, commit, checked, checks)).await
    }

    /// The call of the script that decides the outcome. The server may have restarted or failed over since `versions`
    /// were written, so the script checks that they exist.
    fn decision(
        &self,
        id: &TransactionId,
        commit: &Commit,
        versions: &[String],
        checks: Option<&Checks<'_>>,
    ) -> Command {
        let of_id = self.names.partition_of_id(id);
        let mut keys =
            vec![&of_id.outcomes, &of_id.log, &of_id.sequence, &of_id.late, &of_id.floors];
        let all_versions = self.names.versions();
        if checks.is_some() {
            keys.extend([&of_id.latest_versions, &of_id.keys, &of_id.indexed, &all_versions]);
        }
        let keys: Vec<_> = keys.into_iter().chain(versions).map(String::as_str).collect();
        let script = if checks.is_some() { Script::Guarded } else { Script::Commit };
        let record = self.sign(&codec::encode_commit(commit));
        let call = self.server.call(script, &keys).arg(id.as_str()).arg(record);
        let micros = (self.options.runtime.wall_ns() / 1000).min(FIRST_MAX);
        let call = call.arg(names::time(commit.version.timestamp)).number(micros);
        match checks {
            Some(checks) => checks.arguments(call, commit),
            None => call,
        }
    }

    /// Deletes the versions of a commit that was refused, or whose id has another outcome. If that fails, a sweep deletes them.
    ///
    /// A failover can take the refusal back, and a second copy of the request may then make the commit. So the deletion checks
    /// the outcome in the same step. No script can do that in a cluster, where the versions stay for the sweep.
    pub(super) async fn delete_versions_of(&self, commit: &Commit) {
        if commit.keys.is_empty() || self.server.topology != Topology::One {
            return;
        }
        let (id, versions) =
            (commit.version.writer.transaction_id(), self.names.versions_of(commit));
        let keys = std::iter::once(&self.names.partition_of_id(&id).outcomes).chain(&versions);
        let keys: Vec<_> = keys.map(String::as_str).collect();
        let record = self.sign(&codec::encode_commit(commit));
        let call = self.server.call(Script::Discard, &keys).arg(id.as_str()).arg(record);
        if let Err(fault) = self.server.ask::<u64>(call).await {
            let writer = &commit.version.writer;
            tracing::debug!("cannot delete the versions of {writer}, a sweep will: {}", fault.why);
        }
    }

    /// Makes ABORTED the outcome of an id, unless the id has one. Refuses if the id may have had an outcome that is forgotten.
    pub(super) async fn abort_unless_forgotten(&self, id: &TransactionId) -> Result<Outcome> {
        self.settle(id, Outcome::Aborted, id.created_ns().map(Timestamp)).await
    }

    /// Makes ABORTED the outcome of an id of any age, unless the id has one. Then its values and claims can go.
    pub(super) async fn abort_leftover(&self, id: &TransactionId) -> Result<Outcome> {
        self.settle(id, Outcome::Aborted, None).await
    }

    /// Stores an outcome that names no version, unless the id has an outcome or `dated` is too old. Returns the outcome of the id.
    async fn settle(
        &self,
        id: &TransactionId,
        outcome: Outcome,
        dated: Option<Timestamp>,
    ) -> Result<Outcome> {
        if let Some(why) = self.server.refusal() {
            return self.find_outcome(id).await?.ok_or(Fault::new(FaultKind::Refused, why));
        }
        let record = match &outcome {
            Outcome::Committed(commit) => self.sign(&codec::encode_commit(commit)),
            Outcome::Aborted => self.sign(&codec::encode_aborted(id, self.wall_ns().await?)),
        };
        let partition = self.names.partition_of_id(id);
        let call = |keys| self.server.call(Script::Settle, keys).arg(id.as_str()).arg(record);
        let keys = [partition.outcomes.as_str(), &partition.late];
        let call = match dated.map(names::time) {
            Some(time) if outcome == Outcome::Aborted => call(&keys).arg(time).number(1),
            Some(time) => call(&keys).arg(time),
            None => call(&keys[..1]),
        };
        match earlier(id, self.server.write(call).await?) {
            Some(stored) => self.replicated(id, stored).await,
            None => Ok(outcome),
        }
    }
}

/// Reads the reply of a script that decides an id. Returns `None` if the script stored its outcome, or else the outcome
/// that the id had before. In the first case the reply is the id, which proves that the reply belongs to this request.
fn earlier(id: &TransactionId, reply: Bytes) -> Option<Bytes> {
    (reply != id.as_str().as_bytes()).then_some(reply)
}
