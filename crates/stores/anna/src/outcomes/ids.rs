//! What this process knows about transaction ids, and a lock for each id in use.
//!
//! The protocol in `outcomes/paxos.rs` guarantees one outcome per id. The lock only avoids that calls of one process compete
//! with each other for the same id. The table of known outcomes saves reads.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{Mutex as AsyncMutex, OwnedMutexGuard};

use aft_core::{Outcome, TransactionId};

/// Maximum number of remembered ids. Ids with an unconfirmed commit are kept beyond this limit.
const REMEMBERED_MAX: usize = 50_000;
/// Maximum memory of the remembered commits with their keys, in bytes.
const COMMIT_BYTES_MAX: usize = 8 << 20;

/// What this process knows about the outcome of a transaction id.
#[derive(Debug, Clone)]
pub(crate) enum KnownOutcome {
    /// This process has the right to the fast ballot, and has proposed nothing: the commit waits for its claims, or did not get them.
    Unproposed,
    /// The id has this outcome.
    Decided(Outcome),
    /// This process has sent a commit that may or may not become the outcome.
    Sent,
    /// The id has an outcome, which only the store has. A repeated commit takes the same way as after [`Sent`](Self::Sent).
    Stored,
}

/// The locks of the transaction ids in use, and the known outcomes.
#[derive(Default)]
pub(crate) struct Ids {
    turns: Mutex<HashMap<TransactionId, Arc<AsyncMutex<()>>>>,
    known: Mutex<Memory>,
}

#[derive(Default)]
struct Memory {
    ids: HashMap<TransactionId, KnownOutcome>,
    order: VecDeque<TransactionId>,
    /// The ids that were noted with a write set, oldest first, each with the bytes of its commit.
    commits: VecDeque<(TransactionId, usize)>,
    /// The sum of the bytes in `commits`.
    commit_bytes: usize,
}

impl KnownOutcome {
    /// The memory of a commit that has a write set, in bytes.
    fn commit_bytes(&self) -> Option<usize> {
        match self {
            Self::Decided(Outcome::Committed(commit)) if !commit.keys.is_empty() => {
                Some(commit.memory_bytes())
            }
            _ => None,
        }
    }
}

impl Memory {
    /// Counts a commit, and drops the oldest commits if they take too much memory. Their ids stay.
    fn count_commit(&mut self, id: &TransactionId, bytes: usize) {
        self.commits.push_back((id.clone(), bytes));
        self.commit_bytes += bytes;
        while self.commit_bytes > COMMIT_BYTES_MAX {
            let Some((oldest, bytes)) = self.commits.pop_front() else { break };
            self.commit_bytes -= bytes;
            if let Some(known) = self.ids.get_mut(&oldest)
                && known.commit_bytes().is_some()
            {
                *known = KnownOutcome::Stored;
            }
        }
    }
}

/// The lock of one transaction id. Within this process, only the holder of the guard may decide the id.
pub(crate) struct IdGuard<'a> {
    ids: &'a Ids,
    id: TransactionId,
    guard: Option<OwnedMutexGuard<()>>,
}

impl Ids {
    /// Waits until no other call of this process decides the id, and locks the id.
    pub(crate) async fn lock(&self, id: &TransactionId) -> IdGuard<'_> {
        let mutex = self.turns.lock().entry(id.clone()).or_default().clone();
        let guard = mutex.lock_owned().await;
        IdGuard { ids: self, id: id.clone(), guard: Some(guard) }
    }

    /// Returns what this process knows about the outcome of an id, if anything.
    pub(crate) fn known(&self, id: &TransactionId) -> Option<KnownOutcome> {
        self.known.lock().ids.get(id).cloned()
    }

    /// Notes the right to the fast ballot of a generated id, unless this process has used that right.
    pub(crate) async fn note_unproposed(&self, id: &TransactionId) {
        let _turn = self.lock(id).await;
        if id.is_generated() && self.known(id).is_none() {
            self.note(id, KnownOutcome::Unproposed);
        }
    }

    /// Whether no process has used the fast ballot of an id, and only this one may.
    pub(crate) fn is_unproposed(&self, id: &TransactionId) -> bool {
        matches!(self.known(id), Some(KnownOutcome::Unproposed))
    }

    /// Whether this process has sent a commit whose outcome is still unknown.
    pub(crate) fn anything_sent(&self) -> bool {
        self.known.lock().ids.values().any(|known| matches!(known, KnownOutcome::Sent))
    }

    /// Removes what is known about the outcome of an id. The caller knows that no commit of the id left this process,
    /// or that the store has forgotten the outcome.
    pub(crate) fn forget(&self, id: &TransactionId) {
        // The id stays in `order`: searching for it would take longer than skipping it later.
        self.known.lock().ids.remove(id);
    }

    /// Remembers what is known about the outcome of an id.
    pub(crate) fn note(&self, id: &TransactionId, known: KnownOutcome) {
        let memory = &mut *self.known.lock();
        let commit_bytes = known.commit_bytes();
        if memory.ids.insert(id.clone(), known).is_none() {
            memory.order.push_back(id.clone());
        }
        if let Some(bytes) = commit_bytes {
            memory.count_commit(id, bytes);
        }
        // Ids with an unconfirmed commit must stay, so the loop examines each id at most once.
        for _ in 0..memory.order.len().saturating_sub(REMEMBERED_MAX) {
            let Some(oldest) = memory.order.pop_front() else {
                break;
            };
            match memory.ids.get(&oldest) {
                Some(KnownOutcome::Sent) => memory.order.push_back(oldest),
                _ => drop(memory.ids.remove(&oldest)),
            }
        }
    }
}

impl Drop for IdGuard<'_> {
    fn drop(&mut self) {
        self.guard.take();
        let turns = &mut *self.ids.turns.lock();
        // Waiting callers hold a reference to the mutex, too. If the map has the only reference, the id is no longer in
        // use.
        if turns.get(&self.id).is_some_and(|mutex| Arc::strong_count(mutex) == 1) {
            turns.remove(&self.id);
        }
    }
}

#[cfg(test)]
mod tests {
    use aft_core::{AttemptId, Commit, Key, Timestamp, Version, WrittenKey};

    use super::*;

    #[test]
    fn remembered_commits_keep_within_their_bytes() {
        let ids = Ids::default();
        let key = Key::parse(&"k".repeat(8000)).unwrap();
        let mut noted = Vec::new();
        for number in 0..2000 {
            let writer = AttemptId::parse(&format!("id-{number}")).unwrap();
            let id = writer.transaction_id();
            let version = Version { timestamp: Timestamp(1), writer };
            let commit = Commit::new(version, vec![WrittenKey::new(key.clone(), false)], "".into());
            ids.note(&id, KnownOutcome::Decided(Outcome::Committed(Arc::new(commit))));
            noted.push(id);
        }
        let bytes: usize = noted.iter().filter_map(|id| ids.known(id)?.commit_bytes()).sum();
        assert!(bytes <= COMMIT_BYTES_MAX);
        assert!(matches!(ids.known(&noted[0]), Some(KnownOutcome::Stored)));
        assert!(matches!(ids.known(&noted[1999]), Some(KnownOutcome::Decided(_))));
        assert!(!ids.anything_sent());
    }
}
