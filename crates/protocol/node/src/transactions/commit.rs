//! Commit: the attempt's writes and its commit record become durable together. Then the writes become readable. Only
//! then does the client get its answer.
//!
//! From the moment when the record is sent, only the store knows the outcome:
//!
//! - Nothing on this node may abort the attempt.
//! - If the store does not confirm the commit, the node sends the identical batch again.
//! - A client that cannot wait gets the answer that the outcome is not known yet.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use super::Transactions;
use super::attempt_probe::SettleReason;
use super::chains::Fate;
use super::store_continuation::StoreContinuation;
use crate::attempts::{Attempt, Decided, FastBallotRight, Phase, Wants, committed};
use crate::effect::{AttemptEnd, ClientReply};
use crate::event::{Isolation, PendingRequest, nanos};
use crate::peer::{Address, SessionToken};
use crate::{Now, Overwrites, Refusal, StoreRequest, Turn};
use aft_core::{AttemptId, Commit, Key, Outcome, Timestamp, Version, Write, WrittenKey};
use aft_storage::{CommitBatch, Guards, StorageError};

/// A commit with more bytes in its values is not worth the risk of being sent twice.
const CHECKED_BYTES_MAX: usize = 256 << 10;

/// A commit that has no timestamp yet.
#[derive(Debug)]
pub(crate) struct Draft {
    /// See [`CommitBatch::fast_ballot`].
    pub(super) fast_ballot: bool,
    pub(super) writes: Vec<(Key, Write)>,
    /// Newest timestamp in the store of the written keys that this node has forgotten. `None` if the store was not
    /// asked.
    pub(super) latest_versions: Option<Timestamp>,
    /// When the commit began to wait for work with precedence.
    pub(super) held_since: Option<Now>,
}

impl Transactions {
    pub(crate) fn commit(
        &mut self,
        turn: &mut Turn<'_>,
        asked: PendingRequest,
        txn: &AttemptId,
        addresses: Vec<Address>,
        isolation: Isolation,
    ) {
        if self.serve_adder(turn, asked, txn, true) {
            return;
        }
        let has_sums = self.attempts.get(txn).map_or(Ok(()), Attempt::check_has_sums);
        if let Err(why) = has_sums.and_then(|()| self.set_isolation(txn, isolation)) {
            let id = txn.to_string();
            return turn.reply(asked.request_id, ClientReply::Undecided { id, why });
        }
        // `addresses` stays complete: if this node forwards the commit, the other node must merge this node's branch,
        // too.
        let mut named = addresses.clone();
        named.retain(|node| *node != self.config.address && self.config.has_peers);
        let Some(attempt) = self.attempts.get(txn) else {
            // This also applies if the client names other nodes. The attempt may have run here in an earlier
            // incarnation, and then no node knows which writes are missing.
            return self.commit_again(turn, asked, txn);
        };
        let branch_clock = &attempt.branch_clock;
        let isolation = attempt.isolation;
        match &attempt.phase {
            Phase::Committing { .. } | Phase::Preparing(_) => {}
            Phase::HandedOut { coordinator, .. } => {
                let to = coordinator.node.clone();
                return self.forward(turn, asked, txn, to, addresses, isolation);
            }
            Phase::Running { .. } => {
                let mut ahead = branch_clock.ahead.iter().filter(|_| !branch_clock.is_back);
                if let Some(to) = ahead.rfind(|node| !named.contains(node)).cloned() {
                    return self.forward(turn, asked, txn, to, addresses, isolation);
                }
                if !named.is_empty() || !branch_clock.stayed_here() {
                    self.prepare(turn, txn, named);
                } else if attempt.writes.is_empty()
                    && txn.is_of_first_try()
                    && !attempt.relies_on_reads()
                {
                    self.attempts.end_read_only(turn, txn);
                    return turn.reply(asked.request_id, committed(txn, None));
                } else {
                    let draft = self.freeze_write_set(turn, txn);
                    self.attempts.wait_for(turn, txn, asked, Wants::Outcome(txn.clone()));
                    return self.send_draft(turn, txn, draft);
                }
            }
        }
        self.attempts.wait_for(turn, txn, asked, Wants::Outcome(txn.clone()));
        self.prepare_on(turn, txn);
    }

    /// Fixes the write set, assigns the timestamp, and sends the commit to the store.
    pub(super) fn send_commit(&mut self, turn: &mut Turn<'_>, txn: &AttemptId) {
        let draft = self.freeze_write_set(turn, txn);
        self.send_draft(turn, txn, draft);
    }

    /// Fixes the write set of an attempt. Returns `None` if there is nothing to send to the store.
    pub(super) fn freeze_write_set(
        &mut self,
        turn: &mut Turn<'_>,
        txn: &AttemptId,
    ) -> Option<Draft> {
        let own = self.attempts.running.take_writes(txn);
        let attempt = self.attempts.get_mut(txn)?;
        let sent = Phase::Committing { waiters: VecDeque::new() };
        let (waiters, mut writes) = match std::mem::replace(&mut attempt.phase, sent) {
            Phase::Preparing(prepare) => (prepare.waiters, prepare.values),
            Phase::Running { timer } => {
                turn.timers.cancel(timer);
                (VecDeque::new(), BTreeMap::new())
            }
            other => {
                attempt.phase = other;
                return None;
            }
        };
        // If a key was written on several nodes, only the value that `held` points to counts.
        let held = &attempt.branch_clock.held;
        writes.extend(own.into_writes().filter(|(key, _)| !held.contains_key(key)));
        attempt.phase = Phase::Committing { waiters };
        let fast_ballot = attempt.fast_ballot_right == FastBallotRight::Here;
        // A branch on a node that the client did not name may have written something. The outcome must then be in the
        // store, where requests to that node find it.
        let left_branches = attempt.branch_clock.left_branches();
        if writes.is_empty()
            && txn.is_of_first_try()
            && !left_branches
            && !attempt.relies_on_reads()
        {
            self.attempts.end_read_only(turn, txn);
            return None;
        }
        let writes = writes.into_iter().collect();
        Some(Draft { fast_ballot, writes, latest_versions: None, held_since: None })
    }

    /// Assigns the timestamp of a commit and sends the commit to the store. If the clocks allow no timestamp, the
    /// attempt ends and nothing is sent.
    pub(super) fn send_draft(
        &mut self,
        turn: &mut Turn<'_>,
        txn: &AttemptId,
        draft: Option<Draft>,
    ) {
        let Some(draft) = draft else { return };
        let guards = match self.guards(turn.now, txn, &draft.writes) {
            Ok(guards) => guards,
            Err(Refusal::Conflict(key)) => {
                return self.commit_conflicted(turn, txn, key, draft.writes);
            }
            Err(why) => return self.commit_not_made(turn, txn, why),
        };
        let Some(draft) = self.hold(turn, txn, draft) else { return };
        let reads = self.attempts.get(txn).map(|attempt| &attempt.reads);
        let drawn = self.replication.assign_timestamp(
            turn.now,
            reads,
            &draft.writes,
            draft.latest_versions.unwrap_or_default().max(self.followed_timestamp(txn)),
        );
        let forgotten = self.keys_to_look_up(turn, &draft, &drawn, guards.as_ref());
        let overwrites = match forgotten.is_empty() {
            true => Overwrites::Known,
            false if drawn.is_ok() && self.lets_store_look_up(&draft) => Overwrites::Unknown,
            false => return self.look_up_latest_versions_of(turn, txn.clone(), draft, forgotten),
        };
        let timestamp = match drawn {
            Ok(timestamp) => timestamp,
            Err(why) => return self.commit_not_made(turn, txn, why),
        };
        if self.has_outlasted_its_id(turn.now, txn) {
            return self.commit_not_made(turn, txn, Refusal::Lifetime(self.config.lifetime_max));
        }
        let version = Version { timestamp, writer: txn.clone() };
        let batch = self.batch(version, draft.fast_ballot, draft.writes.into_iter());
        let batch = CommitBatch { guards: guards.map(Box::new), ..batch };
        for written in &batch.commit.keys {
            *self.in_flight_writes.entry(written.key.clone()).or_default() += 1;
            self.replication.note_sent(&written.key);
        }
        let continuation = StoreContinuation::Commit { attempt: txn.clone() };
        self.store_ops.send(turn, StoreRequest::Commit(batch, overwrites), continuation, None);
        self.link(turn.now.elapsed, *turn.last_op);
    }

    /// Whether the store's refusal may serve as the look-up of the written keys. The second try is not checked, so quicker
    /// writers of a key cannot starve this one.
    fn lets_store_look_up(&self, draft: &Draft) -> bool {
        let bytes = || draft.writes.iter().map(|(_, write)| write.value.len()).sum::<usize>();
        self.config.checks_latest
            && self.config.mode().looks_up_each_read()
            && bytes() <= CHECKED_BYTES_MAX
    }

    /// Whether an attempt began more than a retry window ago by the wall clock. The elapsed time may stand still in a freeze. Meanwhile
    /// another attempt of the id may have committed, and the store may have forgotten that.
    fn has_outlasted_its_id(&self, now: Now, txn: &AttemptId) -> bool {
        let began_ns = self.attempts.get(txn).map_or(now.wall_ns, |attempt| attempt.as_of.0);
        self.config.shares_store
            && now.wall_ns.saturating_sub(began_ns) > nanos(self.config.retry_window)
    }

    /// Keys whose latest version the node must look up in the store before it assigns the timestamp of the commit.
    ///
    /// A look-up is needed only if some commit is as far ahead as the drawn timestamp, or further. That commit may have
    /// written a key that this node has forgotten.
    fn keys_to_look_up(
        &self,
        turn: &Turn<'_>,
        draft: &Draft,
        drawn: &Result<Timestamp, Refusal>,
        guards: Option<&Guards>,
    ) -> Vec<Key> {
        let is_something_ahead = match drawn {
            Ok(timestamp) => *timestamp <= self.replication.index().newest(),
            Err(why) => matches!(why, Refusal::AheadOfTime(_)),
        };
        if !is_something_ahead || draft.latest_versions.is_some() {
            return Vec::new();
        }
        // A node without a log would ask for each commit. But the store checks a guarded key itself, and neither the result of
        // an id nor a new message has a rival.
        let is_exempt = |key: &Key| {
            let has_no_rival = key.is_result() || self.replication.is_new_key(key);
            self.config.mode().looks_up_each_read()
                && (has_no_rival || guards.is_some_and(|guards| guards.expected(key).is_some()))
        };
        let keys = draft.writes.iter().map(|(key, _)| key).filter(|key| !is_exempt(key));
        keys.filter(|key| self.replication.lacks_latest_version(turn.now.elapsed, key))
            .cloned()
            .collect()
    }

    fn batch(
        &self,
        version: Version,
        fast_ballot: bool,
        writes: impl Iterator<Item = (Key, Write)>,
    ) -> CommitBatch {
        let mut keys = Vec::new();
        let mut values = Vec::new();
        let reads = self.attempts.get(&version.writer).map(|attempt| &attempt.reads);
        for (key, Write { value, expires }) in writes {
            // The transaction may have seen a version on another node that this node does not know.
            let has_seen = reads.is_some_and(|reads| reads.has_seen(&key));
            // `fresh` says that the key has no older version. Another commit of the key that is in flight may become the
            // older version.
            let is_first =
                self.replication.index().is_new(&key) && !self.in_flight_writes.contains_key(&key);
            let fresh = is_first && !has_seen && !self.replication.is_reloading();
            keys.push(WrittenKey { key, fresh, expires });
            values.push(value);
        }
        let mut commit = Commit::new(version, keys, self.config.address.clone());
        commit.copies_foreign = self.config.plain_keys;
        CommitBatch { commit: Arc::new(commit), values, fast_ballot, guards: None }
    }

    /// Notes that a commit is no longer in flight.
    pub(super) fn end_in_flight_writes(
        &mut self,
        turn: &mut Turn<'_>,
        commit: &Commit,
        fate: Fate,
    ) {
        self.unlink(turn, commit, fate);
        for written in &commit.keys {
            if let Some(count) = self.in_flight_writes.get_mut(&written.key) {
                *count -= 1;
                if *count == 0 {
                    self.in_flight_writes.remove(&written.key);
                }
            }
        }
    }

    /// Handles the store's decision about an attempt whose commit record was sent.
    pub(super) fn commit_decided(
        &mut self,
        turn: &mut Turn<'_>,
        txn: &AttemptId,
        outcome: Outcome,
        batch: CommitBatch,
    ) {
        let base = txn.transaction_id();
        self.note_outcome(turn, &base, &outcome);
        let is_own =
            matches!(&outcome, Outcome::Committed(one) if one.version == batch.commit.version);
        self.end_in_flight_writes(
            turn,
            &batch.commit,
            if is_own { Fate::Committed } else { Fate::Lost },
        );
        let others = self.attempts.get(txn).map(|a| a.branch_clock.others()).unwrap_or_default();
        let waiters = self.attempts.forget_attempt(turn, txn);
        match &outcome {
            Outcome::Committed(commit) if commit.version == batch.commit.version => {
                if commit.keys.is_empty() {
                    // A commit without keys is what the store keeps of a collected commit.
                    self.replication.own_commit_collected(&batch.commit);
                }
                let end = if batch.commit.keys.is_empty() {
                    // This commit wrote nothing that can be read. The token tells other attempts of the id which
                    // attempt has committed.
                    let (attempt, at) = (txn.clone(), SessionToken::NOTHING);
                    let token = SessionToken { attempt, at, place: None };
                    self.attempts.outcomes.decide(base, Decided::Committed(Some(token)), None);
                    AttemptEnd::ReadOnly
                } else {
                    let number = self.replication.gossip.queue(turn, &batch.commit);
                    let place = Some((self.config.origin(), number));
                    let at = batch.commit.version.timestamp;
                    let token = SessionToken { attempt: txn.clone(), at, place };
                    let decided = Decided::Committed(Some(token));
                    self.attempts.outcomes.decide(base, decided, batch.commit.end_of_records());
                    self.keep_values(turn, &batch);
                    self.replication.push(turn, &batch.commit, number);
                    AttemptEnd::Committed(batch.commit)
                };
                turn.ended(txn, end);
            }
            // Another attempt of the id has committed first. No transaction ever reads the versions of this attempt.
            Outcome::Committed(_) => self.attempts.note_lost(turn, txn, Refusal::Fenced),
            Outcome::Aborted => self.attempts.note_lost(turn, txn, Refusal::SettledAborted),
        }
        self.attempts.tell_outcome(turn, txn, others, &outcome);
        for waiter in waiters {
            self.attempts.answer_waiter(turn, txn, waiter);
        }
    }

    /// Handles a refusal of the store: the record of this attempt will never be stored. The id stays open.
    pub(super) fn commit_refused(
        &mut self,
        turn: &mut Turn<'_>,
        txn: &AttemptId,
        error: StorageError,
    ) {
        self.commit_not_made(turn, txn, Refusal::NotStored(error));
    }

    /// Ends an attempt whose commit record is not in the store and will never be.
    pub(super) fn commit_not_made(&mut self, turn: &mut Turn<'_>, txn: &AttemptId, why: Refusal) {
        // No other node can commit the attempt after a conflict, so the id stays open for the next attempt.
        let is_conflict =
            matches!(why, Refusal::Conflict(_) | Refusal::BusySum(_) | Refusal::LostUpdate(_));
        let may_still_commit = self.attempts.get_mut(txn).is_some_and(|attempt| {
            let has_unconfirmed_round =
                attempt.sums.take().is_some_and(|sums| sums.has_unconfirmed_round);
            has_unconfirmed_round || !(is_conflict || attempt.branch_clock.stayed_here())
        });
        if may_still_commit {
            let then = SettleReason::Attempt { why, wrote: true };
            return self.settle_unless_tried_again(turn, txn.clone(), then);
        }
        let others = self.attempts.get(txn).map(|a| a.branch_clock.others()).unwrap_or_default();
        let waiters = self.attempts.forget_attempt(turn, txn);
        self.attempts.note_lost(turn, txn, why.clone());
        self.attempts.send_finished(turn, txn, others, None);
        for waiter in waiters {
            turn.timers.cancel(waiter.timer);
            let answer = match waiter.wants {
                // Another attempt of the id may have committed on another node.
                Wants::Outcome(asked) if asked != *txn => {
                    ClientReply::Undecided { id: asked.to_string(), why: Refusal::Superseded }
                }
                Wants::Outcome(asked) => {
                    let id = asked.to_string();
                    ClientReply::Decided {
                        id,
                        committed: false,
                        why: Some(why.clone()),
                        token: None,
                    }
                }
                Wants::Start(_) => ClientReply::Undecided { id: String::new(), why: why.clone() },
                Wants::Put(_) => ClientReply::Refused(why.clone()),
            };
            turn.reply(waiter.request_id, answer);
        }
    }

    /// Ends an attempt whose commit was sent so long ago that the store may have forgotten the outcome.
    pub(super) fn commit_forgotten(
        &mut self,
        turn: &mut Turn<'_>,
        txn: &AttemptId,
        batch: &CommitBatch,
    ) {
        self.end_in_flight_writes(turn, &batch.commit, Fate::Unknown);
        self.attempts.end_forgotten(turn, txn);
    }

    /// Caches the values of a commit. If other programs read plain keys, also publishes the values.
    fn keep_values(&mut self, turn: &mut Turn<'_>, batch: &CommitBatch) {
        self.replication.note_overwritten_by(&batch.commit);
        let written = batch.commit.keys.iter().zip(&batch.values);
        // No read needs the value of a deletion.
        for (written, value) in written.filter(|(written, _)| written.expires != Timestamp(0)) {
            let (key, version) = (written.key.clone(), batch.commit.version.clone());
            self.replication.values.insert(key, version, value);
        }
        if self.config.plain_keys {
            let request = StoreRequest::Publish(batch.clone());
            self.store_ops.send(turn, request, StoreContinuation::Publish, None);
        }
    }
}
