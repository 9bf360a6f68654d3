//! A failover takes the claims of a commit that is under way.

use std::collections::BTreeMap;
use std::future::ready;

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;

use super::*;
use crate::runtime::TokioRuntime;
use aft_core::{AttemptId, TransactionId, WrittenKey};

#[derive(Default)]
struct State {
    claims: BTreeMap<Key, KeyClaims>,
    outcome: Option<Outcome>,
    failovers: u64,
    replacements: usize,
    /// The claims that a failover leaves just after the next replacement.
    next_failover: Option<KeyClaims>,
}

impl State {
    fn fail_over(&mut self, left: KeyClaims) {
        self.claims = BTreeMap::from([(key(), left)]);
        self.failovers += 1;
    }
}

#[derive(Default)]
struct Store(Mutex<State>);

#[async_trait]
impl ClaimStore for Store {
    type Tag = ();

    async fn read_claims(&self, keys: &[&Key]) -> Result<Vec<StoredClaims<()>>, StorageError> {
        let claims_on = |key| self.0.lock().claims.get(key).cloned().unwrap_or_default();
        Ok(keys.iter().map(|key| StoredClaims { claims: claims_on(*key), tag: None }).collect())
    }

    async fn replace_claims(
        &self,
        key: &Key,
        claims: &KeyClaims,
        _: Option<()>,
    ) -> Result<Option<StoredClaims<()>>, StorageError> {
        let mut state = self.0.lock();
        state.claims.insert(key.clone(), claims.clone());
        state.replacements += 1;
        if let Some(left) = state.next_failover.take() {
            state.fail_over(left);
        }
        Ok(None)
    }

    fn may_lose_writes(&self) -> bool {
        true
    }

    fn failovers_of_claims(&self) -> u64 {
        self.0.lock().failovers
    }

    async fn give_up(&self, _: &Version) -> Result<Outcome, StorageError> {
        Ok(self.0.lock().outcome.get_or_insert(Outcome::Aborted).clone())
    }

    async fn fates(&self, claims: &[Version]) -> Result<Vec<Fate>, StorageError> {
        Ok(vec![Fate::Undecided; claims.len()])
    }

    async fn outcome_of(&self, _: &TransactionId) -> Result<Option<Outcome>, StorageError> {
        Ok(self.0.lock().outcome.clone())
    }

    async fn abort(&self, _: &TransactionId) -> Result<(), StorageError> {
        unreachable!("no commit waits for another one")
    }

    async fn has_value(&self, _: &Key, _: &Version) -> Result<bool, StorageError> {
        Ok(false)
    }

    async fn latest_commit(&self, _: &Key) -> Result<Option<Arc<Commit>>, StorageError> {
        Ok(None)
    }
}

fn key() -> Key {
    Key::parse("stock").unwrap()
}

fn version(attempt: &str, timestamp: u64) -> Version {
    Version { timestamp: Timestamp(timestamp), writer: AttemptId::parse(attempt).unwrap() }
}

fn blind_write() -> CommitBatch {
    let commit = Commit::new(version("blind.1", 5), vec![WrittenKey::new(key(), false)], "".into());
    let values = vec![Bytes::new()];
    CommitBatch { commit: Arc::new(commit), values, fast_ballot: false, guards: None }
}

/// The claims after a newer commit has relied on the key.
fn with_floor() -> KeyClaims {
    let (key, version) = (key(), version("guarded.1", 9));
    let need = Need { key: &key, version: &version, read: Some(&None), is_written: false };
    let Admission::Granted(claims) = KeyClaims::default().admit(&need) else { unreachable!() };
    claims
}

async fn commit(claimant: &Claimant, store: &Store) -> Result<Outcome, StorageError> {
    let batch = blind_write();
    claimant.commit(store, &batch, ready(Ok(Outcome::Committed(batch.commit.clone())))).await
}

async fn in_doubt() -> (Claimant, Store) {
    let (claimant, store) = (Claimant::new(Arc::new(TokioRuntime)), Store::default());
    let silence = ready(Err(StorageError::Unconfirmed("no answer".to_owned())));
    claimant.commit(&store, &blind_write(), silence).await.unwrap_err();
    (claimant, store)
}

#[tokio::test]
async fn a_commit_that_has_lost_a_claim_respects_a_later_floor() {
    let (claimant, store) = (Claimant::new(Arc::new(TokioRuntime)), Store::default());
    store.0.lock().next_failover = Some(with_floor());
    assert!(matches!(commit(&claimant, &store).await, Err(StorageError::Stale(Timestamp(9)))));
}

#[tokio::test]
async fn a_repeated_commit_claims_again_only_after_a_failover() {
    for (fails_over, replacements) in [(false, 1), (true, 2)] {
        let (claimant, store) = in_doubt().await;
        if fails_over {
            store.0.lock().fail_over(KeyClaims::default());
        }
        assert!(matches!(commit(&claimant, &store).await, Ok(Outcome::Committed(_))));
        assert_eq!(store.0.lock().replacements, replacements);
        assert_eq!(store.0.lock().claims[&key()].claims(), [version("blind.1", 5)]);
    }
}

#[tokio::test]
async fn a_repeated_commit_below_a_floor_is_aborted_unless_it_has_taken_effect() {
    for earlier in [None, Some(Outcome::Committed(blind_write().commit))] {
        let (claimant, store) = in_doubt().await;
        store.0.lock().fail_over(with_floor());
        store.0.lock().outcome = earlier.clone();
        assert_eq!(commit(&claimant, &store).await.unwrap(), earlier.unwrap_or(Outcome::Aborted));
    }
}
