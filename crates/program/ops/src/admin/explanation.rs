//! What one sidecar and its store know of a key or of a transaction id. `aft explain` and the page show it.

use aft_api::{Owner, ids};
use aft_core::{Commit, Key, Outcome, Timestamp, TransactionId};
use aft_storage::Storage;
use serde::{Deserialize, Serialize};

/// The most keys that are named of a commit's write set.
const WRITTEN_WITH_MAX: usize = 20;
/// The most outcomes that one lookup of an id reads.
const SUCCESSORS_MAX: usize = 100;

/// What one sidecar and its store know of a key.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Explanation {
    /// The address of the sidecar that answers.
    pub node: String,
    /// The addresses of the other members of the cluster.
    pub members: Vec<String>,
    /// The versions in the sidecar's version index, newest first.
    pub versions: Vec<VersionFacts>,
    /// The latest version that the store has recorded. Some stores record a version late, so the index may have a newer one.
    pub in_store: Option<VersionFacts>,
    /// Why the store was not able to answer. `None` if the store has answered.
    pub store_error: Option<String>,
}

/// One committed version of a key.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct VersionFacts {
    /// The commit timestamp, in nanoseconds since the Unix epoch.
    pub timestamp_ns: u64,
    /// The attempt that wrote the version.
    pub attempt: String,
    /// The address of the node that committed the attempt.
    pub written_by: String,
    /// Whether the commit deleted the key.
    pub deleted: bool,
    /// When the value expires, in nanoseconds since the Unix epoch. `None` if the value stays, or if the key was deleted.
    pub expires_ns: Option<u64>,
    /// The first ones of the other keys that the commit wrote; long keys are cut.
    pub written_with: Vec<String>,
    /// Number of all other keys that the commit wrote.
    pub other_keys: usize,
    /// Whether the value is in the cache of the sidecar that answers.
    pub cached: bool,
}

impl VersionFacts {
    /// The version of a key that a commit wrote.
    pub fn of(key: &Key, commit: &Commit, cached: bool) -> Self {
        let expires = commit.written(key).map_or(Timestamp::NEVER, |written| written.expires);
        let others = commit.keys.iter().filter(|written| written.key != *key);
        let named = others.clone().take(WRITTEN_WITH_MAX);
        Self {
            timestamp_ns: commit.version.timestamp.0,
            attempt: commit.version.writer.to_string(),
            written_by: commit.replica.to_string(),
            deleted: expires.0 == 0,
            expires_ns: Some(expires.0).filter(|ns| ![0, Timestamp::NEVER.0].contains(ns)),
            written_with: named.map(|written| written.key.abbreviated().to_string()).collect(),
            other_keys: others.count(),
            cached,
        }
    }
}

/// What a store knows of a transaction id, and of the successors under which clients go on after an abort.
#[derive(Debug, Clone, Default, Serialize)]
pub struct IdFacts {
    /// The commit with which the id has taken effect.
    pub commit: Option<CommitFacts>,
    /// Whether the id was aborted, and no successor has committed.
    pub is_aborted: bool,
    /// Why the store was not able to answer. `None` if the store has answered.
    pub store_error: Option<String>,
}

/// One commit.
#[derive(Debug, Clone, Serialize)]
pub struct CommitFacts {
    /// The commit timestamp, in nanoseconds since the Unix epoch.
    pub timestamp_ns: u64,
    /// The attempt that has committed.
    pub attempt: String,
    /// The address of the node that committed the attempt.
    pub written_by: String,
    /// The first ones of the keys that the commit wrote; long keys are cut.
    pub keys: Vec<String>,
    /// Number of all keys that the commit wrote.
    pub key_count: usize,
}

impl IdFacts {
    /// Asks a store, and changes nothing. `id` has its scope already. `owner` is the name of the client's token.
    pub async fn find(
        store: &dyn Storage,
        mut id: String,
        owner: Option<&str>,
    ) -> Result<Self, String> {
        let mut facts = Self::default();
        for _ in 0..SUCCESSORS_MAX {
            let mut stored = TransactionId::of(&id).map_err(|why| why.to_string())?;
            if let Some(name) = owner {
                let owned = TransactionId::of(&Owner::named(name).stored_id(&stored));
                stored = owned.map_err(|why| why.to_string())?;
            }
            match store.outcome(&stored).await.map_err(|why| why.to_string())? {
                Some(Outcome::Committed(commit)) => {
                    return Ok(Self { commit: Some(CommitFacts::of(&commit)), ..Self::default() });
                }
                Some(Outcome::Aborted) => (facts.is_aborted, id) = (true, ids::successor(&id)),
                None => return Ok(facts),
            }
        }
        Err(format!("the id and its first {SUCCESSORS_MAX} successors were aborted"))
    }
}

impl CommitFacts {
    fn of(commit: &Commit) -> Self {
        let named = commit.keys.iter().take(WRITTEN_WITH_MAX);
        Self {
            timestamp_ns: commit.version.timestamp.0,
            attempt: commit.version.writer.to_string(),
            written_by: commit.replica.to_string(),
            keys: named.map(|written| written.key.abbreviated().to_string()).collect(),
            key_count: commit.keys.len(),
        }
    }
}
