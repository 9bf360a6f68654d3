//! Guarded commits on stores that decide a commit in one object, and cannot check any key in that step.
//!
//! A commit *claims* each key that it writes before it is decided, so that guarded commits notice it. The claims on a key
//! ([`KeyClaims`]) are only replaced in the state that was read. A commit takes these steps:
//!
//! 1. It claims the keys that it writes, all at once.
//! 2. A guarded commit then raises the floors of the keys that it has only read.
//! 3. The outcome and the log entry are written as for any commit. This decides the commit.
//!
//! Claims stay when their commit is decided. The next commit on the same key finds out what became of them. It may wait for
//! an older commit that is not decided yet. If the sender of that commit has died, or is slow, the waiting commit makes ABORTED
//! the outcome of that transaction id. ALGORITHM.md says why this is enough.
//!
//! All commits of a store must claim their keys, so a store gets claims only while no commit without them can arrive.

mod attempts;
mod key_claims;
mod store;
#[cfg(test)]
mod tests;
mod turns;

use std::cmp::Ordering;
use std::sync::Arc;
use std::time::Duration;

use crate::runtime::Runtime;
use crate::{CommitBatch, StorageError, together};
use aft_core::{Commit, Key, Outcome, Timestamp, Version};
use attempts::{ClaimingAttempts, Standing};
pub use key_claims::KeyClaims;
use key_claims::{Admission, CLAIMS_MAX, Need};
pub use store::{ClaimStore, Fate, StoredClaims};
use turns::Turns;

/// How long a commit waits for an older one before it aborts that one.
const PATIENCE: Duration = Duration::from_secs(2);
/// First pause before a commit looks again at what it waits for. Each further pause is twice as long.
const PAUSE_FIRST: Duration = Duration::from_millis(2);
const PAUSE_MAX: Duration = Duration::from_millis(300);
/// Most keys that one commit claims at the same time.
const KEYS_AT_ONCE: usize = 32;
/// The same for a store whose reads preempt. Each further group of keys would cost it four trips.
const PREEMPTING_KEYS_AT_ONCE: usize = 256;

/// The older commit that a commit waits for.
#[derive(Debug, Default)]
struct Waiting {
    claim: Option<Version>,
    /// Time since boot at which the wait began.
    since: Duration,
    pause: Duration,
}

/// Makes the claims of one process.
#[derive(Debug)]
pub struct Claimant {
    runtime: Arc<dyn Runtime>,
    attempts: ClaimingAttempts,
    turns: Turns,
}

impl Claimant {
    /// A claimant without commits under way.
    pub fn new(runtime: Arc<dyn Runtime>) -> Self {
        Self { runtime, attempts: ClaimingAttempts::default(), turns: Turns::default() }
    }

    /// Claims the keys of a commit and checks its guards. Then runs `decide`, which commits without any check.
    ///
    /// # Errors
    /// As [`Storage::commit`](crate::Storage::commit).
    pub async fn commit(
        &self,
        store: &impl ClaimStore,
        batch: &CommitBatch,
        decide: impl Future<Output = Result<Outcome, StorageError>>,
    ) -> Result<Outcome, StorageError> {
        if batch.commit.keys.is_empty() && batch.guards.is_none() {
            return decide.await;
        }
        let mut attempt = self.attempts.enter(&batch.commit.version).await;
        let is_first = *attempt.standing == Standing::Unclaimed;
        let decided = match self.claim_after_failovers(store, batch, *attempt.standing).await {
            Ok(standing) => {
                *attempt.standing = standing;
                decide.await
            }
            Err(why) if is_first => return self.not_claimed(store, batch, why).await,
            // An earlier request may still decide the commit, so only an outcome is final.
            Err(why) if why.is_refusal() => {
                let outcome = store.give_up(&batch.commit.version).await;
                outcome.map_err(|error| StorageError::Unconfirmed(error.to_string()))
            }
            Err(why) => Err(why),
        };
        // After a refusal, an earlier request may still decide the commit.
        if decided.as_ref().err().is_none_or(|why| is_first && why.is_refusal()) {
            *attempt.standing = Standing::Unclaimed;
        }
        if let Ok(outcome) = &decided
            && !matches!(outcome, Outcome::Committed(won) if won.version == batch.commit.version)
        {
            self.release(store, &batch.commit).await;
        }
        decided
    }

    /// Forgets the unconfirmed commits that are so old that the store refuses them by now.
    pub fn forget_late(&self, is_late: impl Fn(Timestamp) -> bool) {
        self.attempts.forget_late(is_late);
    }

    /// The answer for a commit that did not get what it needs. No request that decides it was sent.
    async fn not_claimed(
        &self,
        store: &impl ClaimStore,
        batch: &CommitBatch,
        why: StorageError,
    ) -> Result<Outcome, StorageError> {
        if !why.is_refusal() {
            return Err(why);
        }
        // The id may have an outcome: that of an earlier sending of this commit, or that of another attempt.
        let id = batch.commit.version.writer.transaction_id();
        let is_final = matches!(why, StorageError::Conflict(_) | StorageError::Stale(_));
        match store.outcome_of(&id).await {
            Ok(Some(outcome)) => return Ok(outcome),
            // Only a final answer speaks for earlier sendings, too. Other refusals are certain without the outcome.
            Err(error) if is_final => return Err(StorageError::Unconfirmed(error.to_string())),
            Ok(None) | Err(_) => {}
        }
        // After other refusals, the node may send this version again. A release that lands late would then take its claims.
        if is_final {
            self.release(store, &batch.commit).await;
        }
        Err(why)
    }

    /// Gets claims that follow the last known failover. Without its claims, a commit could land below a guarded one.
    async fn claim_after_failovers(
        &self,
        store: &impl ClaimStore,
        batch: &CommitBatch,
        mut standing: Standing,
    ) -> Result<Standing, StorageError> {
        loop {
            let needed = Standing::InDoubt { failovers: store.failovers_of_claims() };
            if standing == needed {
                return Ok(standing);
            }
            self.claim(store, batch).await?;
            standing = needed;
        }
    }

    /// Claims the written keys, and raises the floors of the keys that the commit relies on.
    async fn claim(
        &self,
        store: &impl ClaimStore,
        batch: &CommitBatch,
    ) -> Result<(), StorageError> {
        let commit = &batch.commit;
        let read = |key: &Key| batch.guards.as_ref().and_then(|guards| guards.expected(key));
        let need =
            |key, is_written| Need { key, version: &commit.version, read: read(key), is_written };
        let written = commit.keys.iter().map(|written| need(&written.key, true));
        let written: Vec<_> = written.collect();
        let checked = batch.guards.iter().flat_map(|guards| &guards.keys).map(|(key, _)| key);
        let only_read = checked.filter(|key| commit.written(key).is_none());
        let only_read: Vec<_> = only_read.map(|key| need(key, false)).collect();
        if store.raises_floors_at_once() {
            return self.claim_keys(store, [written, only_read].concat()).await;
        }
        // A commit that has its claims gets no `Stale` any more. If two commits raised floors first, each could make the
        // other one start again.
        self.claim_keys(store, written).await?;
        self.claim_keys(store, only_read).await
    }

    async fn claim_keys(
        &self,
        store: &impl ClaimStore,
        needs: Vec<Need<'_>>,
    ) -> Result<(), StorageError> {
        if needs.is_empty() {
            return Ok(());
        }
        let keys: Vec<_> = needs.iter().map(|need| need.key).collect();
        // A read before the key's turn would preempt the commit that has the turn.
        let (found, at_once) = match store.reads_preempt() {
            true => (vec![None; keys.len()], PREEMPTING_KEYS_AT_ONCE),
            false => {
                (store.read_claims(&keys).await?.into_iter().map(Some).collect(), KEYS_AT_ONCE)
            }
        };
        let claims = needs.iter().zip(found);
        let claims = claims.map(async |(need, found)| Ok(self.claim_key(store, need, found).await));
        summary(together(at_once, claims).await?)
    }

    /// Stores what the commit needs in the claims on a key. `read_ahead` are the claims, if they were read.
    async fn claim_key<S: ClaimStore>(
        &self,
        store: &S,
        need: &Need<'_>,
        mut read_ahead: Option<StoredClaims<S::Tag>>,
    ) -> Result<(), StorageError> {
        let mut waiting = Waiting::default();
        loop {
            let (turn, was_changed) = self.turns.enter(need.key).await;
            let found = match read_ahead.take().filter(|_| !was_changed) {
                Some(found) => found,
                None => read_one(store, need.key).await?,
            };
            let admission = change_claims(store, need, found).await?;
            drop(turn);
            match admission {
                Admission::Granted(_) => return Ok(()),
                Admission::Stale(floor) => return Err(StorageError::Stale(floor)),
                Admission::Overtaken(_) => return Err(StorageError::Conflict(Vec::new())),
                Admission::Waits(claim) => self.wait_for(store, claim, &mut waiting).await?,
            }
            if !store.reads_preempt() {
                read_ahead = Some(read_one(store, need.key).await?);
            }
        }
    }

    /// Waits a moment for the commit of a claimed version. If the commit stays undecided for too long, makes ABORTED the
    /// outcome of its transaction id.
    async fn wait_for(
        &self,
        store: &impl ClaimStore,
        claim: Version,
        waiting: &mut Waiting,
    ) -> Result<(), StorageError> {
        let now = self.runtime.since_boot();
        if waiting.claim.as_ref() != Some(&claim) {
            *waiting = Waiting { claim: Some(claim.clone()), since: now, pause: PAUSE_FIRST };
        }
        if now.saturating_sub(waiting.since) < PATIENCE {
            self.runtime.sleep(waiting.pause).await;
            waiting.pause = (waiting.pause * 2).min(PAUSE_MAX);
            return Ok(());
        }
        tracing::info!(
            event = "claim.holder_aborted",
            code = "ABORTED",
            "aborting {}: another commit has waited for it for {PATIENCE:?}",
            claim.writer
        );
        store.abort(&claim.writer.transaction_id()).await
    }

    /// Removes the claims of a commit that is never decided. What stays is removed by the next commit on the same key, after
    /// some waiting.
    async fn release(&self, store: &impl ClaimStore, Commit { version, keys, .. }: &Commit) {
        let released = keys.iter().map(|written| self.release_key(store, &written.key, version));
        if let Err(error) = together(KEYS_AT_ONCE, released).await {
            tracing::debug!("claims of {} could not be removed: {error}", version.writer);
        }
    }

    async fn release_key(
        &self,
        store: &impl ClaimStore,
        key: &Key,
        version: &Version,
    ) -> Result<(), StorageError> {
        if !store.needs_release(key) {
            return Ok(());
        }
        let _turn = self.turns.enter(key).await;
        let mut found = Some(read_one(store, key).await?);
        while let Some(StoredClaims { mut claims, tag }) = found.take() {
            // Only a successful replacement keeps a preempted one from bringing the claim back.
            if claims.release(version) || store.reads_preempt() {
                found = store.replace_claims(key, &claims, tag).await?;
            }
        }
        Ok(())
    }
}

async fn read_one<S: ClaimStore>(
    store: &S,
    key: &Key,
) -> Result<StoredClaims<S::Tag>, StorageError> {
    let found = store.read_claims(&[key]).await?.pop();
    found.ok_or_else(|| StorageError::Unconfirmed(format!("the claims on {key} were not read")))
}

/// Stores what the commit needs, unless the claims speak against it.
async fn change_claims<S: ClaimStore>(
    store: &S,
    need: &Need<'_>,
    mut found: StoredClaims<S::Tag>,
) -> Result<Admission, StorageError> {
    loop {
        let admission = admit(store, need, found.claims.clone()).await?;
        let Admission::Granted(next) = &admission else { return Ok(admission) };
        if *next == found.claims && !store.may_lose_writes() {
            return Ok(admission);
        }
        match store.replace_claims(need.key, next, found.tag).await? {
            None => return Ok(admission),
            Some(changed) => found = changed,
        }
    }
}

/// Decides whether a commit gets what it needs, with all that can be found out about the claims.
async fn admit(
    store: &impl ClaimStore,
    need: &Need<'_>,
    mut claims: KeyClaims,
) -> Result<Admission, StorageError> {
    let latest_before = claims.latest.clone();
    if need.read.is_some() || claims.claims().len() >= CLAIMS_MAX {
        look_up(store, &mut claims).await?;
    }
    if let Some(Some(read)) = need.read {
        let is_there = match claims.latest.as_ref().cmp(&Some(read)) {
            Ordering::Greater => true,
            Ordering::Equal if store.may_lose_writes() && claims.latest == latest_before => {
                is_committed(store, read).await?
            }
            Ordering::Equal => true,
            // Either the version is lost or has left the store, or only its claim was lost.
            Ordering::Less => {
                is_committed(store, read).await? && store.has_value(need.key, read).await?
            }
        };
        if !is_there {
            return Err(StorageError::Conflict(Vec::new()));
        }
        claims.note_committed(read);
    }
    let admission = claims.admit(need);
    let Admission::Overtaken(latest) = &admission else { return Ok(admission) };
    if let Some(newer) = newer(store, need, latest).await? {
        return Err(StorageError::Conflict(newer));
    }
    claims.latest = need.read.cloned().flatten();
    Ok(claims.admit(need))
}

async fn is_committed(store: &impl ClaimStore, version: &Version) -> Result<bool, StorageError> {
    Ok(store.fates(std::slice::from_ref(version)).await? == [Fate::Committed])
}

/// Looks up what became of all claims on a key. Returns the claims that are not decided.
async fn look_up(
    store: &impl ClaimStore,
    claims: &mut KeyClaims,
) -> Result<Vec<Version>, StorageError> {
    let claimed = claims.claims();
    if claimed.is_empty() {
        return Ok(claimed);
    }
    let fates = store.fates(&claimed).await?;
    let mut undecided = Vec::new();
    for (claim, fate) in claimed.into_iter().zip(fates) {
        match fate {
            Fate::Lost => drop(claims.release(&claim)),
            Fate::Committed => claims.note_committed(&claim),
            Fate::Undecided => undecided.push(claim),
        }
    }
    Ok(undecided)
}

/// Removes all claims on a key that is [old](KeyClaims::is_old), for a sweep. The store must refuse late commits by then. The
/// next sweep may delete what is left, unless a commit that was in no log has written the key.
///
/// # Errors
/// If the outcomes cannot be read.
pub async fn close(store: &impl ClaimStore, claims: &mut KeyClaims) -> Result<(), StorageError> {
    for undecided in look_up(store, claims).await? {
        claims.release(&undecided);
    }
    Ok(())
}

/// The commit that wrote the latest version of a key, which the claims say is newer than what the transaction has read. Returns
/// `None` if the key is as the transaction has found it after all: the key has left the store since, or a failover has lost the
/// newer version.
async fn newer(
    store: &impl ClaimStore,
    need: &Need<'_>,
    latest: &Version,
) -> Result<Option<Vec<Arc<Commit>>>, StorageError> {
    let read = need.read.and_then(Option::as_ref);
    if let Some(Outcome::Committed(commit)) = store.outcome_of(&latest.writer.transaction_id()).await?
        && commit.version == *latest
        && !commit.keys.is_empty()
        // The commit may stay for its other keys when this key has left the store.
        && (read.is_some() || store.has_value(need.key, latest).await?)
    {
        return Ok(Some(vec![commit]));
    }
    let newest = store.latest_commit(need.key).await?;
    let is_as_read = newest.as_ref().map(|commit| &commit.version) == read;
    let newer = newest.filter(|commit| Some(&commit.version) > read);
    Ok((!is_as_read).then(|| newer.into_iter().collect()))
}

/// The result for all keys of a commit. A refusal counts more than an unconfirmed claim, because the commit is not decided in
/// both cases.
fn summary(results: Vec<Result<(), StorageError>>) -> Result<(), StorageError> {
    let (mut newer, mut is_overtaken, mut floor, mut other) = (Vec::new(), false, None, None);
    for error in results.into_iter().filter_map(Result::err) {
        match error {
            StorageError::Conflict(commits) => {
                is_overtaken = true;
                newer.extend(commits);
            }
            StorageError::Stale(found) => floor = floor.max(Some(found)),
            error => other = Some(error),
        }
    }
    if is_overtaken {
        newer.sort_by(|one, other| one.version.cmp(&other.version));
        newer.dedup_by(|one, other| one.version == other.version);
        return Err(StorageError::Conflict(newer));
    }
    floor.map(StorageError::Stale).or(other).map_or(Ok(()), Err)
}
