//! What the door asks of the node between two events. The answers hold until the next event.

use std::time::Duration;

use crate::{
    Demands, EarlyLookUp, Isolation, NewValue, Node, NodeConfig, Now, ReadValue, Refusal, Reliance,
    SessionToken,
};
use aft_core::{AttemptId, Key, Timestamp, TransactionId};

impl Node {
    /// Names, limits and intervals of this node.
    pub fn config(&self) -> &NodeConfig {
        &self.config
    }

    /// Notes an id that has just been made from random bits. Its first start on this node needs no look at the store.
    pub fn hand_out(&mut self, now: Now, id: TransactionId) {
        self.parts.transactions.hand_out_id(now.elapsed, id);
    }

    /// Notes a key that has just been made from random bits. Its first commit on this node overwrites nothing.
    pub fn note_new_key(&mut self, key: Key) {
        self.parts.transactions.replication.note_new_key(key);
    }

    /// Lets the next get of an attempt that has just begun take its latest versions from an early look-up.
    pub fn use_look_up(&mut self, attempt: &AttemptId, early: EarlyLookUp) {
        if let Some(attempt) = self.parts.transactions.attempts.get_mut(attempt) {
            attempt.early_look_up = Some(Box::new(early));
        }
    }

    /// Adds the newer versions that this node knows to an early look-up. A later request may then use it, but only for a decision
    /// that its commit guards: other nodes may have changed the keys.
    pub fn update_look_up(&self, early: EarlyLookUp) -> EarlyLookUp {
        self.parts.transactions.replication.update_look_up(early)
    }

    /// The versions of keys that this node has seen last, in place of a look-up. They, too, serve only a decision that its commit
    /// guards. `None` on a node that reads from its index in any case.
    pub fn last_known(&self, now: Now, keys: Vec<Key>) -> Option<EarlyLookUp> {
        self.parts.transactions.replication.last_known(now, keys)
    }

    /// Lets an attempt that has just begun judge lifetimes by an earlier time. Its client has held the beginning back for
    /// `age`, until the first read.
    pub fn backdate(&mut self, attempt: &AttemptId, age: Duration) {
        self.parts.transactions.attempts.backdate(attempt, age);
    }

    /// Lets an attempt that reads nothing else update a key without waiting for the updates in flight. Returns the value of the
    /// newest of these, or `None` if the attempt must read the key as usual. The attempt must commit above read-atomic, and no
    /// client may learn of the value unless it does.
    pub fn follow(&mut self, now: Now, attempt: &AttemptId, key: Key) -> Option<ReadValue> {
        self.parts.transactions.follow(now.elapsed, attempt, key)
    }

    /// How many announced commits the store has refuted, and the node that is named in the last one. `None` before the first.
    pub fn refuted_commits(&self) -> Option<(u64, &crate::Address)> {
        self.parts.transactions.replication.gossip.refuted()
    }

    /// A number that grows whenever this node may have learned of a version.
    pub fn versions_learned(&self) -> u64 {
        self.parts.transactions.replication.learned
    }

    /// Whether [`follow`](Self::follow) would return a value for a key.
    pub fn can_follow(&self, now: Now, key: &Key) -> bool {
        self.parts.transactions.can_follow(now.elapsed, key)
    }

    /// What the commit of an attempt would guard at this level.
    pub fn reliance(&self, attempt: &AttemptId, isolation: Isolation) -> Reliance {
        self.parts.transactions.reliance(attempt, isolation)
    }

    /// The time on which the nodes agree best, in nanoseconds since the Unix epoch: the store's, if it has a clock. Refused
    /// while this node may not commit because of its clock.
    pub fn agreed_time(&self, now: Now) -> Result<u64, Refusal> {
        self.parts.transactions.replication.agreed_time(now).map_err(Refusal::ClockSkew)
    }

    /// A time from the clock that dates commits, in nanoseconds since the Unix epoch. It is later than the commits that this node
    /// knows, and earlier than its next one, as far as these are within the clock bound.
    pub fn draw_time(&mut self, now: Now) -> u64 {
        self.parts.transactions.replication.draw_time(now)
    }

    /// Whether an attempt runs on this node. If so, an [`Effect::Ended`](crate::Effect::Ended) will tell its end.
    pub fn runs(&self, attempt: &AttemptId) -> bool {
        self.parts.transactions.attempts.get(attempt).is_some()
    }

    /// What an attempt has asked for so far. Nothing, if it does not run here.
    pub fn demands(&self, attempt: &AttemptId) -> Demands {
        self.parts.transactions.attempts.get(attempt).map(|one| one.demands()).unwrap_or_default()
    }

    /// Adds to the demands of an attempt, and returns them. The store must support the level.
    pub fn demand(&mut self, attempt: &AttemptId, more: Demands) -> Demands {
        let Some(attempt) = self.parts.transactions.attempts.get_mut(attempt) else { return more };
        attempt.demand(more);
        attempt.demands()
    }

    /// Whether the commit that wrote `known` at the time `at` also wrote `key`. `None` if this node lacks that commit.
    pub fn wrote_together(&self, known: &Key, at: Timestamp, key: &Key) -> Option<bool> {
        let versions = self.parts.transactions.replication.index().known(known).versions;
        let commit = versions.iter().find(|commit| commit.version.timestamp == at)?;
        let wrote = commit.written(key).is_some();
        (wrote || commit.is_whole()).then_some(wrote)
    }

    /// The [end of the records](aft_core::Commit::end_of_records) of an id whose outcome this node has just reported.
    pub fn end_of_records(&self, id: &TransactionId) -> Option<Timestamp> {
        self.parts.transactions.attempts.outcomes.end_of_records(id)
    }

    /// The running attempts whose commits have been sent to the store, and have no answer yet.
    pub fn commits_in_flight(&self) -> impl Iterator<Item = &AttemptId> {
        self.parts.transactions.commits_in_flight().filter(|attempt| self.runs(attempt))
    }

    /// Whether reads on this node see the commit of a session token, or newer versions.
    pub fn can_read(&self, token: &SessionToken) -> bool {
        self.parts.transactions.is_readable(token)
    }

    /// For how long other nodes may have committed without this node's knowledge.
    pub fn log_unread_for(&self, now: Now) -> Duration {
        self.parts.transactions.replication.log_unread_for(now.elapsed)
    }

    /// Whether the node refuses commits, because its clock differs from most others.
    pub fn is_clock_off(&self) -> bool {
        self.parts.transactions.replication.clock_status(self.elapsed).is_some()
    }

    /// Whether a put would keep to all limits. `txn` is `None` for an autocommit.
    ///
    /// # Errors
    /// The first key that a limit refuses, with the refusal.
    pub fn has_room(
        &self,
        txn: Option<&AttemptId>,
        writes: &[(Key, NewValue)],
    ) -> Result<(), (Key, Refusal)> {
        self.parts.transactions.attempts.has_room_for_all(txn, writes)
    }

    /// Whether an attempt has put or deleted a key on this node.
    pub fn has_written(&self, txn: &AttemptId, key: &Key) -> bool {
        let attempt = self.parts.transactions.attempts.get(txn);
        attempt.is_some_and(|attempt| attempt.writes.get(key).is_some())
    }

    /// The wanted keys among those that an attempt has deleted on this node.
    pub fn deleted_keys(&self, txn: &AttemptId, is_wanted: fn(&Key) -> bool) -> Vec<Key> {
        let Some(attempt) = self.parts.transactions.attempts.get(txn) else { return Vec::new() };
        let is_deleted =
            |key: &Key| attempt.writes.get(key).is_some_and(|write| write.expires == Timestamp(0));
        attempt.writes.keys().filter(|key| is_wanted(key) && is_deleted(key)).cloned().collect()
    }

    /// Whether the node knows a commit that has put or deleted a key.
    pub fn has_version(&self, key: &Key) -> bool {
        !self.parts.transactions.replication.index().known(key).versions.is_empty()
    }

    /// Whether a key has a value, in the writes of an attempt or else in its newest version. `None` if only the store knows.
    pub fn has_value(&self, now: Now, txn: Option<&AttemptId>, key: &Key) -> Option<bool> {
        let (transactions, at) = (&self.parts.transactions, Timestamp(now.wall_ns));
        if let Some(attempt) = txn.and_then(|txn| transactions.attempts.get(txn)) {
            if attempt.branch_clock.holder(key).is_some() {
                return Some(true);
            }
            if let Some(write) = attempt.writes.get(key) {
                return Some(at < write.expires);
            }
        }
        match transactions.replication.index().known(key).versions.last() {
            Some(newest) => Some(newest.has_value(key, at)),
            None if transactions.replication.lacks_latest_version(now.elapsed, key) => None,
            None => Some(false),
        }
    }
}
