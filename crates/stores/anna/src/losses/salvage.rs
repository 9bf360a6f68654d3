//! Serves the published values whose commits Anna has lost.
//!
//! A storage node that restarts without a second replica loses a part of each log. The plain values of these commits lie on other
//! nodes, and mostly survive. A commit enters a log before it is published. So a published value proves a loss if no log has its
//! commit, and nothing has superseded it. The node meets such a value on one of three ways:
//!
//! - It knows no version of the key, and reads the plain value. It gets the value as a foreign one.
//! - It knows only an older version. The store withholds that version, so the node asks for the latest one. It gets a *stand-in*:
//!   a commit of this one key, which is in no log, and whose value is the plain value.
//! - It knows the lost commit. It gets the plain value as the value of that commit.
//!
//! Other keys may be missing or older without a trace. So a sidecar serves all this only if its operator has accepted the loss.
//!
//! ALGORITHM.md has the argument in "When Anna loses data".

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::log::read::{self, Resolved};
use crate::objects::lww;
use crate::outcomes::catalog::FoundEntry;
use crate::outcomes::pack::DecodedOutcome;
use crate::plain::{self, PlainObject};
use crate::{AnnaStore, garbage::single_use, latest_versions, names, together};
use aft_core::{AttemptId, Commit, Key, Timestamp, TransactionId, Version, WrittenKey};
use aft_storage::{LogPage, LogScope, PlainValue, StorageError, StoreMetric};

/// The beginning of the id of a stand-in. The hyphen orders it before all letters and digits.
const STAND_IN: &str = "-aft-salvaged-";
/// The same in the latest versions that release 0.5.0 has stored. Such a stand-in is one nanosecond older than its lost commit.
const EARLY_STAND_IN: &str = "aft-salvaged-";
/// Most lost commits that are remembered. For each further one, a read searches the logs again.
const LOST_COMMITS_MAX: usize = 65_536;
/// Most ended versions that one log scan compares with their plain values.
const ENDED_CHECKED_AT_ONCE: usize = 1_024;
/// Most salvaged keys that the log names.
const KEYS_LOGGED_MAX: u64 = 1_000;
const REFUSAL: &str = "Anna has lost data, so keys may be missing or outdated; restore a backup, or restart the sidecars with \
                       --anna-accept-data-loss to use what has survived";

/// What this incarnation knows about lost data.
#[derive(Default)]
pub(crate) struct Losses {
    /// Whether a loss stops all reads and commits.
    refuses: bool,
    /// The greatest timestamp that the first log scan has found. Commits that followed these may have been lost unseen.
    newest_at_start: AtomicU64,
    has_scanned: AtomicBool,
    /// The deletions and the values with a lifetime that a lost commit may have superseded, until they are checked.
    ended: Mutex<BTreeMap<Key, Version>>,
    /// All such versions, if the node collects nothing. It then looks no keys up, so each loss must have them checked again.
    ever_ended: Mutex<BTreeMap<Key, Version>>,
    /// Whether some object was missing, so that each read compares its version with the plain value.
    is_suspected: AtomicBool,
    /// Whether the logs certainly lack commits.
    lacks_commits: AtomicBool,
    /// Whether the node must still be told not to rely on its version index.
    is_index_in_doubt: AtomicBool,
    /// Whether the node has been told so, at least once.
    is_index_distrusted: AtomicBool,
    is_operator_told: AtomicBool,
    /// The timestamps of commits that a search of all logs has not found.
    lost_commits: Mutex<BTreeSet<u64>>,
    salvaged: AtomicU64,
}

/// What has become of the commit of a published value.
pub(crate) enum Fate {
    /// A log has the commit.
    Logged(Box<FoundEntry>),
    /// A newer commit has written the key.
    Superseded,
    Lost,
}

impl Losses {
    pub(crate) fn new(refuses: bool) -> Self {
        Self { refuses, ..Self::default() }
    }

    /// Why the store serves no reads and commits, if it has lost data and nobody has accepted that.
    pub(crate) fn refusal(&self) -> Option<String> {
        (self.refuses && self.is_operator_told.load(Ordering::Relaxed)).then(|| REFUSAL.to_owned())
    }

    /// Notes that the logs lack commits. `evidence` says what is missing.
    pub(crate) fn note_lost_commits(&self, evidence: &str) {
        if !self.lacks_commits.swap(true, Ordering::Relaxed) {
            self.is_index_in_doubt.store(true, Ordering::Relaxed);
        }
        self.note_loss(evidence);
    }

    /// Notes that a witness or the lease was missing. That proves no loss of a commit: Anna may have been moving the object.
    pub(crate) fn doubt_index(&self) {
        self.suspect();
        if !self.is_index_in_doubt.swap(true, Ordering::Relaxed) {
            tracing::warn!(
                event = "anna.witness_missing",
                "a storage node of Anna has lost objects, or is moving them; each key is looked up in the store before its next read"
            );
        }
    }

    /// Notes that Anna has lost some object. `evidence` says which one.
    pub(crate) fn note_loss(&self, evidence: &str) {
        self.suspect();
        if self.is_operator_told.swap(true, Ordering::Relaxed) {
            return;
        }
        // Otherwise the node would go on serving the values in its cache.
        self.is_index_in_doubt.fetch_or(self.refuses, Ordering::Relaxed);
        tracing::error!(
            event = "anna.data_lost",
            "Anna has lost data: {evidence}. Keys may be missing or older, and ids may take effect again, so the sidecar refuses \
             reads and commits unless it runs with --anna-accept-data-loss. Restore a backup, or accept the loss and write these keys again"
        );
    }

    pub(crate) fn suspect(&self) {
        self.is_suspected.store(true, Ordering::Relaxed);
    }

    pub(crate) fn metrics(&self) -> [StoreMetric; 2] {
        [
            StoreMetric::gauge(
                "data_lost",
                "1 if this process has found that Anna has lost data, and otherwise 0",
                self.is_operator_told.load(Ordering::Relaxed).into(),
            ),
            StoreMetric::counter(
                "values_salvaged",
                "Number of reads that took a published value because Anna has lost its commit",
                self.salvaged.load(Ordering::Relaxed),
            ),
        ]
    }

    pub(crate) fn note_salvaged(&self, key: &Key) {
        if self.salvaged.fetch_add(1, Ordering::Relaxed) < KEYS_LOGGED_MAX {
            tracing::warn!(
                event = "anna.value_salvaged",
                "Anna has lost the commit of the key {:?}, so the sidecar serves its published value",
                key.as_str()
            );
        }
    }

    fn remember_lost(&self, timestamp: u64) {
        let lost_commits = &mut *self.lost_commits.lock();
        if lost_commits.len() >= LOST_COMMITS_MAX {
            lost_commits.pop_first();
        }
        lost_commits.insert(timestamp);
    }

    pub(crate) fn has_scanned(&self) -> bool {
        self.has_scanned.load(Ordering::Relaxed)
    }

    pub(crate) fn is_index_distrusted(&self) -> bool {
        self.is_index_distrusted.load(Ordering::Relaxed)
    }

    pub(crate) fn is_suspected(&self) -> bool {
        self.is_suspected.load(Ordering::Relaxed)
    }
}

impl AnnaStore {
    /// Fails after a loss that nobody has accepted. A read calls this at its end, because the read itself may find the loss.
    pub(crate) fn ensure_no_loss(&self) -> Result<(), StorageError> {
        let Some(why) = self.losses.refusal() else { return Ok(()) };
        // Only a scan tells the node to distrust its index.
        if self.losses.is_index_in_doubt.load(Ordering::Relaxed) {
            self.signal.want_scans();
        }
        Err(StorageError::Refused(why))
    }

    /// Takes note of a page of a log scan, and adds what the node must learn about losses.
    pub(crate) async fn salvage_in_scan(&self, page: &mut LogPage, scope: LogScope) {
        if self.duties.is_none() {
            return;
        }
        let losses = &self.losses;
        if !losses.has_scanned.fetch_or(page.end, Ordering::Relaxed) {
            page.commits.iter().for_each(|commit| self.note_from_before_start(commit));
        }
        page.commits.iter().for_each(|commit| self.remember_ending(commit));
        if page.end {
            page.commits.extend(self.stand_ins_for_ended().await);
        }
        // The node then asks for the latest version of each key, and so finds the commits that lie behind a gap.
        if scope == LogScope::Others && losses.is_index_in_doubt.swap(false, Ordering::Relaxed) {
            page.damaged += 1;
            losses.is_index_distrusted.store(true, Ordering::Relaxed);
            self.unlogged.mended.lock().clear();
            self.check_ended_again();
        }
    }

    fn note_from_before_start(&self, commit: &Commit) {
        self.losses.newest_at_start.fetch_max(commit.version.timestamp.0, Ordering::Relaxed);
        self.note_ending(commit, &self.losses.ended);
    }

    /// Whether a version is no newer than the commits of the first log scan.
    pub(crate) fn is_from_before_start(&self, version: &Version) -> bool {
        version.timestamp.0 <= self.losses.newest_at_start.load(Ordering::Relaxed)
    }

    /// Takes note of a commit of this node or of another one.
    pub(crate) fn remember_ending(&self, commit: &Commit) {
        if self.options.collects {
            return;
        }
        self.note_ending(commit, &self.losses.ever_ended);
        if self.losses.is_suspected() {
            self.note_ending(commit, &self.losses.ended);
        }
    }

    fn check_ended_again(&self) {
        let all = self.losses.ever_ended.lock().clone();
        if !all.is_empty() {
            self.losses.ended.lock().extend(all);
            self.signal.want_scans();
        }
    }

    /// Keeps the newest version that ends, for each published key of a commit.
    fn note_ending(&self, commit: &Commit, ended: &Mutex<BTreeMap<Key, Version>>) {
        let ending = commit.keys.iter().filter(|written| written.expires != Timestamp::NEVER);
        for WrittenKey { key, .. } in ending {
            if self.options.publication.covers(key) && !single_use::covers(key) {
                let ended = &mut *ended.lock();
                let newest = ended.entry(key.clone()).or_insert_with(|| commit.version.clone());
                *newest = commit.version.clone().max(newest.clone());
            }
        }
    }

    /// Checks some of the versions that end. The node reads these as missing without a fetch, so nothing else compares them.
    async fn stand_ins_for_ended(&self) -> Vec<Arc<Commit>> {
        let some: Vec<_> = {
            let ended = &mut *self.losses.ended.lock();
            std::iter::from_fn(|| ended.pop_first()).take(ENDED_CHECKED_AT_ONCE).collect()
        };
        let mut checks = Vec::new();
        for (key, version) in &some {
            checks.push(self.stand_in_after(key, version));
        }
        let checked = together(checks).await;
        let ended = &mut *self.losses.ended.lock();
        // The scan itself has succeeded. The next one repeats the checks, unless Anna's data cannot be decoded.
        if checked.as_ref().is_err_and(|error| !matches!(error, StorageError::Damaged(_))) {
            ended.extend(some);
        }
        if !ended.is_empty() {
            self.signal.want_scans();
        }
        checked.unwrap_or_default().into_iter().flatten().collect()
    }

    /// A stand-in, if a lost commit has superseded this version.
    pub(crate) async fn stand_in_after(
        &self,
        key: &Key,
        version: &Version,
    ) -> Result<Option<Arc<Commit>>, StorageError> {
        let Some(newer) = self.published_after(key, Some(version)).await? else { return Ok(None) };
        match self.fate(key, newer).await? {
            Fate::Lost => self.stand_in(key, newer).map(Some),
            Fate::Logged(_) | Fate::Superseded => Ok(None),
        }
    }

    /// Whether a version without a value is lost for good. The node would otherwise ask for that version in each retry.
    ///
    /// A version is deleted only after a newer one has become the latest version. Without a trace of the commit, the node finds
    /// out by itself that the commit is gone, or has never existed.
    pub(crate) async fn is_lost(&self, key: &Key, version: &Version) -> Result<bool, StorageError> {
        // A check or an export reports each missing value. An expired future has no successor.
        if self.duties.is_none() || single_use::covers(key) || is_stand_in(version) {
            return Ok(false);
        }
        let pack = self.read_packs([version].into()).await?.remove(version);
        if self.read_value(key, version, pack.as_ref()).await?.is_some()
            || self.was_deleted_at_expiry(key, pack.as_ref()).await?
        {
            return Ok(false);
        }
        let head = latest_versions::get(&*self.kv, key).await?.map(|head| head.version);
        let commit = pack.as_ref().filter(|one| one.is_of(version)).and_then(|one| one.commit());
        let has_trace =
            head.as_ref() == Some(version) || commit.is_some_and(|one| one.written(key).is_some());
        let is_lost = has_trace
            && head.as_ref() <= Some(version)
            && self.published_after(key, Some(version)).await?.is_none();
        if is_lost {
            self.losses.note_loss(&format!("the value of the key {:?} is gone", key.as_str()));
        }
        Ok(is_lost)
    }

    /// Whether a lost commit has superseded a version. The node would otherwise take that version for the latest one.
    ///
    /// # Errors
    /// [`StorageError::Damaged`] in place of `true`, if the node looks up no latest versions.
    pub(crate) async fn is_superseded_by_lost(
        &self,
        key: &Key,
        version: &Version,
    ) -> Result<bool, StorageError> {
        // The node has seen the commits since its start. A process that only reads must get what the logs have.
        let is_from_before = self.is_from_before_start(version);
        if self.duties.is_none() || !(is_from_before || self.losses.is_suspected()) {
            return Ok(false);
        }
        let is_lost = self.stand_in_after(key, version).await?.is_some();
        if is_lost && !self.options.collects {
            return Err(StorageError::Damaged(format!(
                "Anna has lost the latest commit of the key {:?}; its value is still under the plain key, so write it again",
                key.as_str()
            )));
        }
        Ok(is_lost)
    }

    /// The latest version of a key: `head`, or after a loss the commit of a newer published value, or a stand-in for that commit.
    pub(crate) async fn latest_beyond(
        &self,
        key: &Key,
        head: Option<Arc<Commit>>,
    ) -> Result<Option<Arc<Commit>>, StorageError> {
        // The node may ask because of a loss that this store has not noticed: an announced commit had no outcome.
        if self.duties.is_none() {
            return Ok(head);
        }
        let version = head.as_ref().map(|commit| &commit.version);
        let Some(newer) = self.published_after(key, version).await? else { return Ok(head) };
        match self.fate(key, newer).await? {
            Fate::Superseded => self.head(key).await,
            Fate::Lost => self.stand_in(key, newer).map(Some),
            // No scan brings a commit from before the start again, and no running transaction is older.
            Fate::Logged(found)
                if self.may_lack_objects()
                    || newer <= self.losses.newest_at_start.load(Ordering::Relaxed) =>
            {
                self.commit_or_head(key, *found).await
            }
            // A log scan brings this commit. As the latest version, it would hide the older ones from running transactions.
            Fate::Logged(_) => Ok(head),
        }
    }

    /// Whether Anna may have lost objects, so that a log scan may miss commits.
    pub(crate) fn may_lack_objects(&self) -> bool {
        self.losses.is_suspected() || self.lacks_commits.load(Ordering::Relaxed)
    }

    /// The commit of a log entry. If that commit has been collected, the latest version of the key.
    pub(crate) async fn commit_or_head(
        &self,
        key: &Key,
        FoundEntry { entry, source }: FoundEntry,
    ) -> Result<Option<Arc<Commit>>, StorageError> {
        match read::resolve(&self.proposer, &entry, Some(&source)).await? {
            Resolved::Committed(commit, _) if commit.written(key).is_some() => Ok(Some(commit)),
            _ => self.head(key).await,
        }
    }

    /// The value of a version that the store lacks, if the plain key still has this very version.
    pub(crate) async fn salvage_version(
        &self,
        key: &Key,
        version: &Version,
    ) -> Result<Option<Bytes>, StorageError> {
        let published_at = published_at(version);
        let found = self.published(key).await?.filter(|plain| plain.timestamp == published_at);
        if found.is_some() {
            self.losses.note_loss(&format!("the commit of the key {:?} is gone", key.as_str()));
            self.losses.note_salvaged(key);
        }
        Ok(found.map(|plain| plain.value))
    }

    /// The timestamp of a key's published value, if that is newer than `version`, and than the commit that `version` stands for.
    async fn published_after(
        &self,
        key: &Key,
        version: Option<&Version>,
    ) -> Result<Option<u64>, StorageError> {
        let known = version.map_or(0, published_at);
        Ok(self.published(key).await?.map(|plain| plain.timestamp).filter(|at| *at > known))
    }

    async fn published(&self, key: &Key) -> Result<Option<PlainValue>, StorageError> {
        if !self.options.publication.covers(key) {
            return Ok(None);
        }
        Ok(match self.kv.get_newest(key.as_str()).await?.map(|found| plain::found(key, found)) {
            Some(PlainObject::Value(plain)) if plain.published => Some(plain),
            _ => None,
        })
    }

    /// Looks for the commit whose value of `key` was published with a timestamp.
    pub(crate) async fn fate(&self, key: &Key, timestamp: u64) -> Result<Fate, StorageError> {
        if self.losses.lost_commits.lock().contains(&timestamp) {
            return Ok(Fate::Lost);
        }
        let at = Timestamp(timestamp);
        if let Some(found) = self.logged_at(key, at).await? {
            return Ok(Fate::Logged(Box::new(found)));
        }
        // A commit leaves the logs only after a newer version has been written down as the latest one, or has been published.
        let head = latest_versions::get(&*self.kv, key).await?;
        let has_newer_head = head.is_some_and(|head| head.version.timestamp > at);
        let is_replaced =
            |now: Option<PlainValue>| now.is_none_or(|now| now.timestamp != timestamp);
        if has_newer_head
            || self.options.publication.covers(key) && is_replaced(self.published(key).await?)
        {
            return Ok(Fate::Superseded);
        }
        self.losses.remember_lost(timestamp);
        self.losses
            .note_lost_commits(&format!("no log has the commit of the key {:?}", key.as_str()));
        Ok(Fate::Lost)
    }

    /// The log entry of the commit that has written `key` at this time.
    pub(crate) async fn logged_at(
        &self,
        key: &Key,
        at: Timestamp,
    ) -> Result<Option<FoundEntry>, StorageError> {
        let catalog = &self.proposer.catalog;
        // As a rule, the node only lags behind the commit.
        let nearby = catalog.entries_nearby(&*self.kv, at).await?;
        if let Some(found) = self.with_outcome(key, at, nearby).await? {
            return Ok(Some(found));
        }
        self.with_outcome(key, at, catalog.entries_anywhere(&*self.kv, at).await?).await
    }

    /// The first entry whose outcome is still there, and has written `key` at this time.
    async fn with_outcome(
        &self,
        key: &Key,
        at: Timestamp,
        entries: Vec<FoundEntry>,
    ) -> Result<Option<FoundEntry>, StorageError> {
        for found in entries {
            let Ok(id) = TransactionId::parse(&found.entry.id) else { continue };
            let stored = match found.entry.outcome.is_empty() {
                true => lww(self.kv.get_newest(&names::outcome(&id)).await?)?.map(|(_, own)| own),
                false => Some(found.entry.outcome.clone()),
            };
            let outcome = stored.map(|stored| DecodedOutcome::decode(&id, stored)).transpose()?;
            let commit = outcome.as_ref().and_then(DecodedOutcome::commit);
            if commit.is_some_and(|one| one.version.timestamp == at && one.written(key).is_some()) {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    /// A stand-in has the timestamp of its lost commit, because the version before may be only one nanosecond older. Its id lets
    /// that commit win if a storage node brings it back.
    fn stand_in(&self, key: &Key, published_at: u64) -> Result<Arc<Commit>, StorageError> {
        let hash = xxhash_rust::xxh3::xxh3_128_with_seed(key.as_str().as_bytes(), published_at);
        let writer = AttemptId::parse(&format!("{STAND_IN}{hash:032x}.1"))
            .map_err(|error| StorageError::Damaged(error.to_string()))?;
        let version = Version { timestamp: Timestamp(published_at), writer };
        let keys = vec![WrittenKey::new(key.clone(), false)];
        Ok(Arc::new(Commit::new(version, keys, self.options.node.as_str().into())))
    }
}

/// Whether a version is that of a stand-in, which has no outcome in the store.
pub(crate) fn is_stand_in(version: &Version) -> bool {
    [STAND_IN, EARLY_STAND_IN].iter().any(|prefix| version.writer.as_str().starts_with(prefix))
}

/// The timestamp with which the value of a version is published.
fn published_at(version: &Version) -> u64 {
    let is_early = version.writer.as_str().starts_with(EARLY_STAND_IN);
    version.timestamp.0.saturating_add(is_early.into())
}
