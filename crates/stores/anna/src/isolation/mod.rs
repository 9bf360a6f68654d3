//! The isolation levels: a commit [claims](aft_storage::claims) its keys before it is proposed.
//!
//! - `registers.rs` replaces the claims on a key only in the state that was read.
//! - `claims.rs` tells the claimant what has become of other commits.
//! - `switch.rs` gives claims to a store that had none.
//!
//! ALGORITHM.md has the argument in "Claims on Anna".

mod claims;
mod registers;
mod switch;

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use super::AnnaStore;
use super::kv::KeyValue;
use super::names::LogName;
use crate::garbage::single_use;
use aft_core::reserved::{RESULTS, TOKENS};
use aft_core::{AttemptId, Commit, Key, Outcome, Timestamp};
use aft_storage::claims::Claimant;
use aft_storage::runtime::Runtime;
use aft_storage::{CommitBatch, StorageError, codec};
use claims::CommitClaims;
use registers::Registers;
pub(super) use switch::{CLAIMING_SUFFIX, check_switch};

/// The keys of Cloudburst's adapter: one that all calls write, and the large results of calls.
const ADAPTER: &str = "_aft.cloudburst/";
/// Most attempts whose floors are remembered. An attempt is sent again at once, so only the latest ones matter.
const STALE_ATTEMPTS_MAX: usize = 4_096;

/// What an incarnation needs to claim keys.
pub(super) struct Isolation {
    runtime: Arc<dyn Runtime>,
    claimant: Claimant,
    registers: Registers,
    /// The attempts that were refused for their timestamps, each with the floor that it has met.
    stale: Mutex<BTreeMap<AttemptId, Timestamp>>,
}

impl Isolation {
    pub(super) fn new(runtime: Arc<dyn Runtime>, log: &LogName) -> Self {
        Self {
            claimant: Claimant::new(runtime.clone()),
            registers: Registers::new(runtime.clone(), log.clone()),
            stale: Mutex::default(),
            runtime,
        }
    }

    /// Does ahead what the first claim would have to do.
    pub(super) async fn prepare(&self, kv: &dyn KeyValue) -> Result<(), StorageError> {
        self.registers.proposer_number(kv).await.map(drop)
    }

    /// Forgets the unconfirmed commits that no node repeats any more.
    pub(super) fn forget_before(&self, before: Timestamp) {
        self.claimant.forget_late(|timestamp| timestamp < before);
    }

    fn floor_met_by(&self, writer: &AttemptId) -> Option<Timestamp> {
        self.stale.lock().get(writer).copied()
    }

    fn note_stale(&self, writer: &AttemptId, floor: Timestamp) {
        let stale = &mut *self.stale.lock();
        if stale.len() >= STALE_ATTEMPTS_MAX {
            let mut floors: Vec<_> = stale.values().copied().collect();
            let median = *floors.select_nth_unstable(STALE_ATTEMPTS_MAX / 2).1;
            stale.retain(|_, floor| *floor > median);
        }
        let met = stale.entry(writer.clone()).or_default();
        *met = floor.max(*met);
    }
}

/// Whether a key is new with each call or function. Claims would cost two more names each time.
fn is_never_claimed(key: &Key) -> bool {
    key.is_future() || single_use::covers(key)
}

/// Whether a key is a record of one transaction id. The one outcome of the id keeps its blind writers apart.
fn is_record_of_id(key: &Key) -> bool {
    let name = key.as_str();
    // The bookmarks of `aft load` lie among the results, and many ids write them.
    let is_result = name.strip_prefix(RESULTS).is_some_and(|rest| !rest.starts_with("load."));
    name.starts_with(ADAPTER) || is_result && !name.starts_with(TOKENS)
}

/// Whether each commit that writes a key claims that key.
pub(super) fn is_always_claimed(key: &Key) -> bool {
    !is_never_claimed(key) && !is_record_of_id(key)
}

/// The part of a commit that needs claims, without its values.
fn claimed_part(batch: &CommitBatch) -> Result<CommitBatch, StorageError> {
    let guards = batch.guards.as_deref();
    let mut guarded = guards.iter().flat_map(|guards| &guards.keys).map(|(key, _)| key);
    if let Some(key) = guarded.find(|key| is_never_claimed(key)) {
        return Err(StorageError::Unsuitable(format!(
            "{} is the key of a future, which no isolation level protects on Anna; read it at read-atomic",
            key.abbreviated()
        )));
    }
    let is_guarded = |key: &Key| guards.is_some_and(|guards| guards.expected(key).is_some());
    let mut keys = batch.commit.keys.clone();
    keys.retain(|written| is_always_claimed(&written.key) || is_guarded(&written.key));
    let commit = Commit::new(batch.commit.version.clone(), keys, batch.commit.replica.clone());
    Ok(CommitBatch {
        commit: Arc::new(commit),
        values: Vec::new(),
        fast_ballot: false,
        guards: batch.guards.clone(),
    })
}

impl AnnaStore {
    /// Claims the keys of a commit, checks its guards, and proposes the commit.
    pub(super) async fn claim_and_commit(
        &self,
        isolation: &Isolation,
        batch: CommitBatch,
    ) -> Result<Outcome, StorageError> {
        codec::check(&batch)?;
        let claimed = claimed_part(&batch)?;
        let version = &claimed.commit.version;
        if batch.fast_ballot {
            self.ids.note_unproposed(&version.writer.transaction_id()).await;
        }
        let was_stale = isolation.floor_met_by(&version.writer).is_some();
        let claims = CommitClaims::new(self, isolation, claimed.guards.as_deref(), was_stale);
        let decide = async {
            // A floor can vanish with a preempted write. A second request for the refused version must still fail.
            match isolation.floor_met_by(&version.writer) {
                Some(floor) if version.timestamp <= floor => Err(StorageError::Stale(floor)),
                _ => Box::pin(self.commit_batch(batch)).await,
            }
        };
        let outcome = isolation.claimant.commit(&claims, &claimed, decide).await;
        if let Err(StorageError::Stale(floor)) = &outcome {
            isolation.note_stale(&version.writer, *floor);
        }
        outcome
    }
}
