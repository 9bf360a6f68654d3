//! One commit: a script writes the versions and decides the outcome.
//!
//! The script first looks for an outcome of the id. So no copy of the request brings a value back that was collected since,
//! however late the copy comes. Large values, and all values in a cluster, are [written before](super::value_writes).
//!
//! If a script fails halfway, no record names its versions. They stay until a sweep. The sweep first makes ABORTED the outcome
//! of the id, because an earlier request of this process for the same commit may have taken effect, or may still do so.

use std::sync::atomic::Ordering;

use bytes::Bytes;

use super::guarded::Checks;
use super::{
    Command, Fault, FaultKind, RedisStore, Result, Script, Topology, full_memory, latest_versions,
    names, value_writes,
};
use aft_core::reserved::MESSAGES;
use aft_core::{Commit, Outcome, Timestamp, TransactionId, Version, WrittenKey};
use aft_storage::{CommitBatch, StorageError, codec};

/// Upper limit for the first number of a log, for the case that the clock is far ahead. Scores of a sorted set are exact
/// up to twice this number.
const FIRST_MAX: u64 = 1 << 52;
/// How often one call does the work that is too much for the script of a guarded commit, and sends the commit again.
const CATCH_UPS_MAX: u32 = 8;

impl RedisStore {
    /// Commits a batch. The script that decides the commit makes the `checks`.
    pub(super) async fn commit_with(
        &self,
        CommitBatch { commit, values, .. }: &CommitBatch,
        mut checks: Option<Checks<'_>>,
    ) -> Result<Outcome, StorageError> {
        let id = commit.version.writer.transaction_id();
        let guards = checks.as_ref().map(|checks| checks.guards);
        if commit.keys.is_empty() && guards.is_none() {
            let dated = Some(commit.version.timestamp);
            return Ok(self.settle(&id, Outcome::Committed(commit.clone()), dated).await?);
        }
        // The script looks at the end of the log only. Without a log, each read indexes, and so does each other such process.
        if guards.is_some() && !self.answers_without_log.load(Ordering::Relaxed) {
            self.index_all_keys().await?;
        }
        let mut decided = self.decide(&id, commit, values, checks.as_ref()).await;
        for _ in 0..CATCH_UPS_MAX {
            let caught_up = match (decided.as_ref().map_err(|fault| fault.kind), &mut checks) {
                (Err(FaultKind::Behind), _) => self.index_log().await,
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
            Err(fault) => return Err(self.not_made(commit, values, guards, fault).await),
        };
        let is_this = |found: &Commit| found.version == commit.version && !found.keys.is_empty();
        if matches!(&found, Outcome::Committed(found) if is_this(found)) {
            let written = commit.keys.iter().map(|written| (&written.key, &commit.version));
            latest_versions::add(&mut self.pending.lock(), written);
            self.keep_up_with(commit.keys.len()).await;
            self.summarize_own(commit).await;
        } else {
            self.delete_versions_of(commit, values).await;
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
        let is_admitted = full_memory::admits(commit, values);
        if !self.writes_apart(commit, values) {
            let versions = || names.iter().zip(commit.keys.iter().zip(values));
            let room = versions().map(|(name, (_, value))| value_writes::room(name, value)).sum();
            let mut call = self.decision(id, commit, &names, checks, is_admitted).with_room(room);
            let mut encoder = codec::VersionEncoder::new(&commit.version);
            for (_, (written, value)) in versions() {
                call = call.arg_from(|to| encoder.append(&written.key, value, to));
            }
            return self.server.write(call.number(values.len() as u64)).await;
        }
        let is_cluster = self.server.topology == Topology::Cluster;
        let timestamp = commit.version.timestamp.0;
        let may_be_repeated = self.newest_sent.fetch_max(timestamp, Ordering::Relaxed) >= timestamp;
        // The values may have been collected since the first copy, and no script in a cluster could tell.
        if is_cluster
            && may_be_repeated
            && let Some(stored) = self.stored_outcome(id).await?
        {
            return Ok(stored);
        }
        self.write_values(commit, &names, values).await?;
        // In a cluster, the script cannot check the versions: they are on other servers than the outcome.
        let checked = if is_cluster { &[] } else { &names[..] };
        self.server.write(self.decision(id, commit, checked, checks, is_admitted).number(0)).await
    }

    /// The call of the script that decides the outcome, without the values. The script checks that each of `versions` exists
    /// which it does not write, because the server may have restarted or failed over since. `is_admitted` lets the commit pass
    /// in [full memory](full_memory).
    fn decision(
        &self,
        id: &TransactionId,
        commit: &Commit,
        versions: &[String],
        checks: Option<&Checks<'_>>,
        is_admitted: bool,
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
        let call = match checks {
            Some(checks) => checks.arguments(call, commit),
            None => call,
        };
        self.with_hint(self.with_queue_keys(call.number(is_admitted.into()), commit), commit)
    }

    /// Adds the keys with which the script of a single server deletes payloads and notes changes for the ready lists.
    fn with_queue_keys(&self, call: Command, commit: &Commit) -> Command {
        let Some(only) = self.only_partition() else { return call.number(0).arg("") };
        let deletes_message = |written: &WrittenKey| {
            written.expires == Timestamp(0) && written.key.as_str().starts_with(MESSAGES)
        };
        let call = if commit.keys.iter().any(deletes_message) {
            call.args([&only.latest_versions, &only.version_set, &self.names.versions()]).number(3)
        } else {
            call.number(0)
        };
        call.arg(&only.ready)
    }

    /// Deletes the large values of a commit that was refused, or whose id has another outcome. If that fails, a sweep deletes them.
    ///
    /// A failover can take the refusal back, and a second copy of the request may then make the commit. So the deletion checks
    /// the outcome in the same step. No script can do that in a cluster, where the versions stay for the sweep.
    pub(super) async fn delete_versions_of(&self, commit: &Commit, values: &[Bytes]) {
        if !self.writes_apart(commit, values) || self.server.topology != Topology::One {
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

    /// Makes ABORTED the outcome of a commit's id, unless the id has one. Refuses if the commit may be forgotten.
    pub(super) async fn abort_commit(&self, version: &Version) -> Result<Outcome> {
        let id = version.writer.transaction_id();
        self.settle(&id, Outcome::Aborted, Some(version.timestamp)).await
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
        let keys = [partition.outcomes.as_str(), &partition.late, &partition.horizon];
        let call = match dated.map(names::time) {
            Some(time) if outcome == Outcome::Aborted => call(&keys).arg(time),
            Some(time) => call(&keys[..2]).arg(time),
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
