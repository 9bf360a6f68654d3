//! Writes the values of commits under their plain keys, and keeps these keys up to date.
//!
//! - A commit that writes the key [`ANSWER`] answers a caller, who then reads plain keys. The value of that key names the key of
//!   the caller's future, which is published last. If it is empty, the commit is published before it is acknowledged.
//! - The members in the head or a segment of a set are merged into the plain key of that set. A merge can be repeated.
//! - Each node watches the commits that it finds in the logs. If the entry of one is not marked as published a few seconds later, its
//!   node may be dead, and this node publishes the commit.
//! - Each node empties the plain keys of the values that expire, since the node of their commit may be gone by then.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use bytes::Bytes;

use crate::log::buckets::Chain;
use crate::names::LogName;
use crate::plain::initial::Reach;
use crate::{AnnaStore, log::read, plain, together};
use aft_core::{Commit, Key, Timestamp, WrittenKey};
use aft_storage::sets::{self, SetRecord};
use aft_storage::{CommitBatch, StorageError};
use aft_wire::LogState;
use aft_wire::lattice::Lattice;

/// The key whose value says how a commit answers its caller.
const ANSWER: &str = "_aft.cloudburst/answer";
/// Number of maintenance runs after which a living node has published a commit, and has stored the mark.
const PATIENCE_RUNS: u64 = 3;
/// Most buckets with watched commits. Further commits are left to the next incarnation of their node.
const WATCHED_BUCKETS_MAX: usize = 16_384;
/// Most plain keys that one maintenance run empties.
const EMPTIED_AT_ONCE: usize = 8_192;

/// A bucket of a log, by its number.
pub(crate) type Place = (LogName, u64);

/// What later maintenance runs have to do.
#[derive(Default)]
pub(crate) struct Duties {
    runs: u64,
    /// Commits that were not marked as published, by the run before which they were found.
    watched: BTreeMap<(u64, Place), Vec<Arc<Commit>>>,
    /// For each key whose newest known value expires: the timestamp of the commit, and the expiry.
    expiring: HashMap<Key, (Timestamp, Timestamp)>,
    /// The same keys, by their expiry.
    by_expiry: BTreeSet<(Timestamp, Key)>,
}

impl Duties {
    fn note(&mut self, WrittenKey { key, expires, .. }: &WrittenKey, at: Timestamp) {
        if let Some((known_at, known_expiry)) = self.expiring.get(key).copied() {
            if known_at >= at {
                return;
            }
            self.forget(key, known_expiry);
        }
        if ![Timestamp(0), Timestamp::NEVER].contains(expires) {
            self.expiring.insert(key.clone(), (at, *expires));
            self.by_expiry.insert((*expires, key.clone()));
        }
    }

    fn forget(&mut self, key: &Key, expires: Timestamp) {
        self.expiring.remove(key);
        self.by_expiry.remove(&(expires, key.clone()));
    }
}

fn answer_of<'a>(
    mut values: impl Iterator<Item = (&'a WrittenKey, &'a Bytes)>,
) -> Option<&'a Bytes> {
    values.find(|(written, _)| written.key.as_str() == ANSWER).map(|(_, value)| value)
}

/// Whether a commit is published before it is acknowledged.
pub(crate) fn is_urgent(batch: &CommitBatch) -> bool {
    answer_of(batch.commit.keys.iter().zip(&batch.values)).is_some_and(Bytes::is_empty)
}

/// The key of the future that a commit resolves, if the scheduler has made that key. It is a new name in Anna.
pub(crate) fn future_of(batch: &CommitBatch) -> Option<&str> {
    let mut keys = batch.commit.keys.iter().map(|written| &written.key);
    keys.find(|key| key.is_future()).map(Key::as_str)
}

impl AnnaStore {
    /// Publishes a commit whose client waits for that. The next maintenance run stores the mark.
    pub(crate) async fn publish_urgent(&self, batch: &CommitBatch) -> Result<(), StorageError> {
        let values: Vec<_> = batch.commit.keys.iter().zip(&batch.values).collect();
        self.publish_values(&batch.commit, values).await?;
        self.log().published(&batch.commit.version.writer, usize::MAX);
        Ok(())
    }

    /// Publishes a commit of this incarnation, and marks its log entry.
    pub(crate) async fn publish_own(&self, batch: &CommitBatch) -> Result<(), StorageError> {
        let values: Vec<_> = batch.commit.keys.iter().zip(&batch.values).collect();
        self.publish_values(&batch.commit, values).await?;
        let log = self.log();
        match log.published(&batch.commit.version.writer, usize::MAX) {
            Some(flush_point) => log.flush(&*self.kv, flush_point).await,
            None => Ok(()),
        }
    }

    /// Publishes some keys of a commit whose values are only in the store.
    pub(crate) async fn publish_stored(
        &self,
        commit: &Commit,
        is_wanted: impl Fn(&Key) -> bool,
    ) -> Result<(), StorageError> {
        let is_needed = |written: &&WrittenKey| {
            written.key.as_str() == ANSWER
                || is_wanted(&written.key) && self.options.publication.covers(&written.key)
                || is_wanted(&written.key) && sets::has_record(&written.key)
        };
        let keys: Vec<_> = commit.keys.iter().filter(is_needed).collect();
        let wanted: Vec<_> =
            keys.iter().map(|written| (written.key.clone(), commit.version.clone())).collect();
        let found = self.read_versions(&wanted).await?;
        let values = keys
            .into_iter()
            .zip(&found)
            .filter_map(|(written, value)| Some((written, value.as_ref()?)));
        let values: Vec<_> = values.collect();
        self.publish_values(commit, values).await
    }

    async fn publish_values(
        &self,
        commit: &Commit,
        values: Vec<(&WrittenKey, &Bytes)>,
    ) -> Result<(), StorageError> {
        self.note_expiries(commit);
        let answer = answer_of(values.iter().copied());
        let is_future =
            |written: &WrittenKey| answer.is_some_and(|key| key == written.key.as_str());
        let (last, first): (Vec<_>, Vec<_>) =
            values.into_iter().partition(|(written, _)| is_future(written));
        // The caller may read any replica.
        let reach = if answer.is_some() { Reach::Everywhere } else { Reach::Durable };
        for wave in [first, last] {
            let wave = wave.into_iter();
            together(
                wave.map(|(written, value)| self.publish_value(commit, written, value, reach)),
            )
            .await?;
        }
        Ok(())
    }

    async fn publish_value(
        &self,
        commit: &Commit,
        written: &WrittenKey,
        value: &Bytes,
        reach: Reach,
    ) -> Result<(), StorageError> {
        let (key, publication) = (&written.key, &self.options.publication);
        if sets::has_record(key) {
            return self.publish_members(key, value).await;
        }
        if !publication.covers(key) {
            return Ok(());
        }
        let object = match written.expires {
            Timestamp(0) => plain::emptied(commit.version.timestamp),
            _ => plain::published(publication.form, key, &commit.version, value),
        };
        let put = self.overwrite_plain(key, commit.version.timestamp, object, reach).await;
        unless_unsuitable(key, put)
    }

    /// Merges the members of a record into their set. Readers rely on the plain key, so no option leaves a set out.
    async fn publish_members(&self, key: &Key, record: &Bytes) -> Result<(), StorageError> {
        let record = SetRecord::parse(record.clone())?;
        let set = Key::parse(sets::set_of_head(key.as_str()).unwrap_or(&record.set)).ok();
        let Some(set) = set.filter(|set| !record.members.is_empty() && plain::may_be_written(set))
        else {
            return Ok(());
        };
        let members = Lattice::from_payload(record.lattice(), sets::payload_of(record.members));
        let members = members.map_err(|why| StorageError::Damaged(why.to_string()))?;
        // A fill and a backup must find the set.
        self.foreign.lock().meet();
        self.used_names.note(set.as_str());
        unless_unsuitable(&set, self.kv.put_everywhere(set.as_str(), members).await)
    }

    fn note_expiries(&self, commit: &Commit) {
        let Some(duties) = &self.duties else { return };
        let duties = &mut *duties.lock();
        if commit.may_end() || !duties.expiring.is_empty() {
            let published =
                commit.keys.iter().filter(|written| self.options.publication.covers(&written.key));
            published.for_each(|written| duties.note(written, commit.version.timestamp));
        }
    }

    /// Takes note of the commits that were found in the logs, and of those among them that were not marked as published.
    pub(crate) fn watch(&self, commits: &[Arc<Commit>], unpublished: Vec<(Place, Arc<Commit>)>) {
        commits.iter().for_each(|commit| self.note_expiries(commit));
        let Some(duties) = &self.duties else { return };
        let duties = &mut *duties.lock();
        for (place, commit) in unpublished {
            if duties.watched.len() < WATCHED_BUCKETS_MAX {
                duties.watched.entry((duties.runs, place)).or_default().push(commit);
            }
        }
    }

    /// Publishes the watched commits that their nodes have not published in time.
    pub(crate) async fn publish_for_others(&self) -> Result<(), StorageError> {
        let Some(duties) = &self.duties else { return Ok(()) };
        let due: Vec<_> = {
            let duties = &mut *duties.lock();
            duties.runs += 1;
            let due = duties
                .watched
                .iter()
                .take_while(|((run, _), _)| run + PATIENCE_RUNS <= duties.runs);
            due.map(|(name, commits)| (name.clone(), commits.clone())).collect()
        };
        let mut done = Ok(());
        for (name, commits) in due {
            match self.publish_unmarked(&name.1, &commits).await {
                // Log scans and reads report the damage.
                Ok(()) | Err(StorageError::Damaged(_)) => drop(duties.lock().watched.remove(&name)),
                failed => done = failed,
            }
        }
        done
    }

    async fn publish_unmarked(
        &self,
        (log, number): &Place,
        commits: &[Arc<Commit>],
    ) -> Result<(), StorageError> {
        // The node that has deleted the bucket has published its commits, or copied their entries.
        let chain = Chain::load(&*self.kv, log.buckets()).await?;
        let Some(read) = read::bucket(&*self.kv, &chain, *number).await? else { return Ok(()) };
        let bucket = read.bucket;
        for commit in commits {
            let mut own =
                bucket.entries.iter().filter(|entry| entry.id == commit.version.writer.as_str());
            if !own.any(|entry| entry.state() == LogState::Published) {
                self.publish_stored(commit, |_| true).await?;
            }
        }
        Ok(())
    }

    /// Empties the plain keys whose values have expired.
    pub(crate) async fn empty_expired(&self, now: Timestamp) -> Result<(), StorageError> {
        let Some(duties) = &self.duties else { return Ok(()) };
        let due: Vec<_> = {
            let duties = duties.lock();
            let due = duties
                .by_expiry
                .iter()
                .take_while(|(expires, _)| *expires <= now)
                .take(EMPTIED_AT_ONCE);
            due.filter_map(|(_, key)| Some((key.clone(), *duties.expiring.get(key)?))).collect()
        };
        let emptied = due.into_iter().map(|(key, (at, expires))| async move {
            // A late publication of the value has the timestamp `at`, and must lose.
            let after = Timestamp(at.0 + 1);
            let put =
                self.overwrite_plain(&key, after, plain::emptied(after), Reach::Durable).await;
            unless_unsuitable(&key, put)?;
            let duties = &mut *duties.lock();
            if duties.expiring.get(&key) == Some(&(at, expires)) {
                duties.forget(&key, expires);
            }
            Ok(())
        });
        together(emptied).await.map(drop)
    }
}

/// A plain key may contain a value of another lattice type, which the sidecar cannot change.
pub(crate) fn unless_unsuitable(
    key: &Key,
    put: Result<(), StorageError>,
) -> Result<(), StorageError> {
    let Err(StorageError::Unsuitable(why)) = put else { return put };
    tracing::warn!(
        event = "anna.not_published",
        "cannot publish the value of {key} as a plain value: {why}"
    );
    Ok(())
}
