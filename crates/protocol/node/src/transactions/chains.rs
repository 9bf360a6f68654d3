//! Chains: updates of one key that go to the store without waiting for each other.
//!
//! An attempt that reads nothing else may *follow* the newest update of a key that is in flight: it reads that commit's value. Its
//! own commit guards that version, so it takes effect only if the one before it has. No client
//! learns anything of such a read unless the follower commits. If a commit of the chain is lost, so are all behind it.

use std::collections::VecDeque;
use std::time::Duration;

use super::Transactions;
use super::store_continuation::StoreContinuation;
use crate::event::OpId;
use crate::{ReadValue, Refusal, StoreRequest, Turn, ValueSource};
use aft_core::{AttemptId, Commit, Key, Timestamp, Version, Write};
use aft_storage::{CommitBatch, Guards, StorageError};

/// The most commits in one chain.
const LINKS_MAX: usize = 1_024;
/// No attempt follows a chain that has waited this long for the store.
const STUCK_AFTER: Duration = Duration::from_secs(1);

/// The commits in flight of one key, each relying on the one before it.
pub(super) type Chain = VecDeque<Link>;

#[derive(Debug)]
pub(super) struct Link {
    version: Version,
    write: Write,
    op: OpId,
    since: Duration,
    /// The commit has precedence over those of other nodes, and so have its followers.
    is_favoured: bool,
    /// The commit has reached the store before the one on which it relies. It is sent again when that one is confirmed.
    is_early: bool,
}

/// What the node knows of a commit that is no longer in flight.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fate {
    Committed,
    /// This version will never be committed.
    Lost,
    Unknown,
}

impl Transactions {
    /// Lets an attempt join the chain of a key. Returns the value that the attempt reads, or `None` if it must read as usual.
    pub(crate) fn follow(&mut self, now: Duration, txn: &AttemptId, key: Key) -> Option<ReadValue> {
        let last = self.last_link(now, &key).map(|last| (last.version.clone(), last.write.clone()));
        let attempt = self.attempts.get_mut(txn).filter(|_| self.config.chains_commits)?;
        attempt.chained = Some((key, last.as_ref().map(|(version, _)| version.clone())));
        let (version, write) = last?;
        let value = (attempt.as_of < write.expires).then_some(write.value);
        let expires = if value.is_some() { write.expires } else { Timestamp::NEVER };
        Some(ReadValue { value, source: ValueSource::Committed(version), expires })
    }

    /// Whether an update of a key can follow others now.
    pub(crate) fn can_follow(&self, now: Duration, key: &Key) -> bool {
        self.last_link(now, key).is_some()
    }

    /// The end of a key's chain, unless the chain is stuck or is known to lose.
    fn last_link(&self, now: Duration, key: &Key) -> Option<&Link> {
        let chain = self.chains.get(key).filter(|chain| chain.len() < LINKS_MAX)?;
        let last = chain.back().filter(|_| now < chain[0].since + STUCK_AFTER)?;
        let newest = self.replication.newest_confirmed(key);
        newest.is_none_or(|newest| newest.version <= last.version).then_some(last)
    }

    /// Adds the guard of a follower.
    pub(super) fn guard_followed(
        &self,
        txn: &AttemptId,
        guards: &mut Guards,
    ) -> Result<(), Refusal> {
        let chained = self.attempts.get(txn).and_then(|attempt| attempt.chained.as_ref());
        let Some((key, Some(before))) = chained else { return Ok(()) };
        let last = self.chains.get(key).and_then(Chain::back);
        guards.is_exact = last.is_some_and(|last| last.version == *before);
        let is_committed = last.is_none() && self.replication.index().has_at(key, before);
        if !guards.keys.is_empty() || !(guards.is_exact || is_committed) {
            return Err(Refusal::Conflict(key.clone()));
        }
        guards.keys.push((key.clone(), Some(before.clone())));
        Ok(())
    }

    /// The newest timestamp that an attempt relies on beside its read set: of the commit that it follows, or of a sum's base.
    pub(super) fn followed_timestamp(&self, txn: &AttemptId) -> Timestamp {
        let Some(attempt) = self.attempts.get(txn) else { return Timestamp::default() };
        let followed = attempt.chained.iter().flat_map(|(_, version)| version);
        let bases = attempt.sum_bases().flat_map(|(_, base)| &base.version);
        followed.chain(bases).map(|version| version.timestamp).max().unwrap_or_default()
    }

    /// Whether an attempt follows a commit with precedence.
    pub(super) fn follows_favoured(&self, txn: &AttemptId) -> bool {
        let chained = self.attempts.get(txn).and_then(|attempt| attempt.chained.as_ref());
        let first =
            chained.and_then(|(key, before)| before.as_ref().and(self.chains.get(key)?.front()));
        first.is_some_and(|first| first.is_favoured)
    }

    /// Makes a commit the end of its chain, if the attempt has joined one. `op` is the commit's request to the store.
    pub(super) fn link(&mut self, now: Duration, op: OpId) {
        let Some(StoreRequest::Commit(batch, _)) = self.store_ops.get(op).map(|op| &op.request)
        else {
            return;
        };
        let version = &batch.commit.version;
        let chained = self.attempts.get(&version.writer).and_then(|one| one.chained.as_ref());
        let Some((key, _)) = chained else { return };
        let mut writes = batch.commit.keys.iter().zip(&batch.values);
        let Some((written, value)) = writes.find(|(written, _)| written.key == *key) else {
            return;
        };
        if is_follower(batch) || !self.chains.contains_key(key) {
            let write = Write { value: value.clone(), expires: written.expires };
            let (version, is_favoured) = (version.clone(), self.precedences.has(&version.writer));
            let link = Link { version, write, op, since: now, is_favoured, is_early: false };
            self.chains.entry(key.clone()).or_default().push_back(link);
        }
    }

    /// Passes the fate of a commit on to its followers.
    pub(super) fn unlink(&mut self, turn: &mut Turn<'_>, commit: &Commit, fate: Fate) {
        let Some((key, place)) = self.place_in_chain(commit) else { return };
        let Some(mut chain) = self.chains.remove(&key) else { return };
        let mut followers = chain.split_off(place + 1);
        chain.pop_back();
        if fate == Fate::Committed {
            // The commits before it have taken effect, too. They learn that from the store.
            self.send_early(turn, &mut chain, usize::MAX);
            if followers.front().is_some_and(|next| next.is_early) {
                self.send_early(turn, &mut followers, 1);
            }
            chain = std::mem::take(&mut followers);
        }
        if !chain.is_empty() {
            self.chains.insert(key.clone(), chain);
        }
        followers.iter().for_each(|follower| self.end_follower(turn, follower.op, &key, fate));
    }

    fn place_in_chain(&self, commit: &Commit) -> Option<(Key, usize)> {
        let (key, _) = self.attempts.get(&commit.version.writer)?.chained.as_ref()?;
        let place = self.chains.get(key)?.iter().position(|link| link.version == commit.version)?;
        Some((key.clone(), place))
    }

    /// Sends the commits again that came too early. The first `confirmed` links rely on confirmed commits.
    fn send_early(&mut self, turn: &mut Turn<'_>, links: &mut Chain, confirmed: usize) {
        for (place, link) in links.iter_mut().enumerate() {
            if std::mem::take(&mut link.is_early) {
                self.send_follower_again(turn, link.op, place < confirmed);
            }
        }
    }

    /// Only when the commit before is confirmed is a refusal final.
    fn send_follower_again(&mut self, turn: &mut Turn<'_>, id: OpId, is_after_confirmed: bool) {
        let Some(op) = self.store_ops.get_mut(id) else { return };
        // A delayed copy of the request may still take effect.
        op.failures += 1;
        if let StoreRequest::Commit(CommitBatch { guards: Some(guards), .. }, _) = &mut op.request {
            guards.is_exact = !is_after_confirmed;
        }
        self.ask_again(turn, id);
    }

    /// Handles a refusal that may only mean that a follower came too early. Returns `false` for all other errors.
    pub(super) fn came_early(
        &mut self,
        turn: &mut Turn<'_>,
        id: OpId,
        error: &StorageError,
    ) -> bool {
        let request = self.store_ops.get(id).map(|op| &op.request);
        let (Some(StoreRequest::Commit(batch, _)), StorageError::Conflict(newer)) =
            (request, error)
        else {
            return false;
        };
        let Some(guards) = batch.guards.as_ref().filter(|guards| guards.is_exact) else {
            return false;
        };
        let is_overtaken = |(key, read): &(Key, Option<Version>)| {
            newer.iter().any(|one| Some(&one.version) > read.as_ref() && one.written(key).is_some())
        };
        if guards.keys.iter().any(is_overtaken) {
            return false;
        }
        let waiting = self.place_in_chain(&batch.commit).filter(|(_, place)| *place > 0);
        match waiting.and_then(|(key, place)| self.chains.get_mut(&key)?.get_mut(place)) {
            Some(link) => link.is_early = true,
            None => self.send_follower_again(turn, id, true),
        }
        true
    }

    /// Ends a follower without the store's answer: it cannot have taken effect unless the commit before it has.
    fn end_follower(&mut self, turn: &mut Turn<'_>, id: OpId, key: &Key, fate: Fate) {
        let Some(op) = self.store_ops.close(turn, id) else { return };
        let (StoreContinuation::Commit { attempt }, StoreRequest::Commit(batch, _)) =
            (op.continuation, op.request)
        else {
            return;
        };
        self.end_in_flight_writes(turn, &batch.commit, fate);
        match fate {
            Fate::Lost => self.commit_not_made(turn, &attempt, Refusal::Conflict(key.clone())),
            _ => self.attempts.end_forgotten(turn, &attempt),
        }
    }
}

fn is_follower(batch: &CommitBatch) -> bool {
    batch.guards.as_ref().is_some_and(|guards| guards.is_exact)
}
