//! What the door asks of the node between two events, for transactions that travel in tokens.

use std::sync::Arc;
use std::time::Duration;

use crate::attempts::Phase;
use crate::{Beginning, Node, Now, Packed, Refusal, SessionToken};
use aft_core::{AttemptId, Commit, Key, Version, Write};

/// After a transaction has lacked a version, old versions stay for this multiple of its age, and for [`KEPT_MIN`] more.
const KEPT_TIMES_AGE: u32 = 4;
const KEPT_MIN: Duration = Duration::from_secs(60);

impl Node {
    /// The age of a transaction in a token.
    ///
    /// # Errors
    /// If the transaction has outlasted its lifetime.
    pub fn age_of(&self, now: Now, beginning: Beginning) -> Result<Duration, Refusal> {
        self.parts.transactions.age_of(now, beginning)
    }

    /// The whole record of the commit that wrote a version of a key, if this node has it.
    pub fn known_commit(&self, key: &Key, version: &Version) -> Option<Arc<Commit>> {
        let replication = &self.parts.transactions.replication;
        let indexed = replication.index().at(key, version).filter(|commit| commit.is_whole());
        indexed.or_else(|| replication.large_records.get(version)).cloned()
    }

    /// The commits that an attempt has read only as excerpts, each with one of its keys.
    pub fn excerpts_of(&self, txn: &AttemptId) -> Vec<(Key, Version)> {
        let attempt = self.parts.transactions.attempts.get(txn);
        let excerpts = attempt.into_iter().flat_map(|attempt| attempt.reads.excerpts_after(None));
        excerpts
            .filter_map(|one| Some((one.keys.first()?.key.clone(), one.version.clone())))
            .collect()
    }

    /// Puts whole records in the place of an attempt's excerpts.
    pub fn complete_excerpts(&mut self, txn: &AttemptId, whole: &[Arc<Commit>]) {
        if let Some(attempt) = self.parts.transactions.attempts.get_mut(txn) {
            whole.iter().for_each(|commit| attempt.reads.complete(commit));
        }
    }

    /// Gives an attempt the values that earlier functions have staged. The attempt's own writes stay.
    ///
    /// # Errors
    /// If the attempt has ended, or a limit refuses a value.
    pub fn inherit(&mut self, txn: &AttemptId, writes: Vec<(Key, Write)>) -> Result<(), Refusal> {
        let attempts = &mut self.parts.transactions.attempts;
        match attempts.get(txn).map(|attempt| &attempt.phase) {
            Some(Phase::Running { .. }) => attempts.inherit(txn, writes, false),
            // The next event of the request tells what has become of the attempt.
            _ => Ok(()),
        }
    }

    /// What an attempt has done so far. `None` if it takes no more steps.
    pub fn packed(&mut self, now: Now, txn: &AttemptId) -> Option<Packed> {
        self.parts.transactions.packed(now, txn)
    }

    /// Notes that a log scan has begun and ended since these cumulative tokens arrived, so that their commits are known.
    pub fn note_scanned(&mut self, tokens: &[SessionToken]) {
        tokens.iter().for_each(|token| self.parts.transactions.replication.note_superseded(token));
    }

    /// Lets an attempt read the newest versions of some keys, in spite of its moment. `None` stands for all keys.
    pub fn read_newest(&mut self, txn: &AttemptId, keys: Option<Vec<Key>>) {
        let attempt = self.parts.transactions.attempts.get_mut(txn);
        let Some(inherited) = attempt.and_then(|attempt| attempt.inherited.as_mut()) else {
            return;
        };
        match keys {
            Some(keys) => inherited.newest.extend(keys),
            None => inherited.moment = None,
        }
    }

    /// Whether an attempt should wait for a log scan before it reads these keys at its moment. `None` stands for any key.
    pub fn lags_behind_moment(&self, txn: &AttemptId, keys: Option<&[Key]>) -> bool {
        let transactions = &self.parts.transactions;
        let moment = transactions.attempts.get(txn).and_then(|attempt| attempt.moment());
        moment.is_some_and(|moment| transactions.replication.may_lack_versions_at(moment, keys))
    }

    /// When the moment of an attempt was, as [`Now::elapsed`]. `None` if the attempt reads the newest versions.
    pub fn time_of_moment(&self, txn: &AttemptId) -> Option<Duration> {
        Some(self.parts.transactions.attempts.get(txn)?.moment()?.elapsed)
    }

    /// Whether a log scan has ended that began at `time` or later, as [`Now::elapsed`].
    pub fn has_read_log_since(&self, time: Duration) -> bool {
        self.parts.transactions.replication.has_read_log_since(time)
    }

    /// Whether an attempt has passed over a newer version because of its moment.
    pub fn has_passed_over(&self, txn: &AttemptId) -> bool {
        let attempt = self.parts.transactions.attempts.get(txn);
        attempt
            .and_then(|attempt| attempt.inherited.as_ref())
            .is_some_and(|inherited| !inherited.passed_over.is_empty())
    }

    /// Keeps old versions in the cluster for the retry of a transaction that has lacked one at this age.
    pub fn keep_versions_for_retry(&mut self, now: Now, age: Duration) {
        let time = (age * KEPT_TIMES_AGE + KEPT_MIN).min(self.config.lifetime_max);
        let epochs = &mut self.parts.transactions.attempts.running.epochs;
        epochs.hold(epochs.present(), now.elapsed + time);
    }
}
