//! Makes the latest versions of a cluster fit its commits again after a failover.
//!
//! The outcome of a commit and the latest versions of its keys lie on different masters, and one master can lose its last writes
//! alone. So a latest version may name a commit that is lost, and a commit that is left may have lost its claims. The outcomes
//! count:
//!
//! 1. A walk through the latest versions finds those without a commit.
//! 2. A walk through the log [writes lost values back](super::copies), and raises the latest versions of all commits, which also
//!    stand in for lost claims.
//! 3. Each version of step 1 is replaced by the newest one that step 2 has met, unless it has changed meanwhile.
//!
//! The store notes the history that was repaired last. So one process repairs for all, also one that has started since the
//! failover. Guarded commits wait for the repair, and so do the look-ups of a node that evicts keys. A single server loses only the
//! end of all its writes, and needs no repair.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use futures_util::future::try_join_all;

use super::scan::scan_hash;
use super::{
    Command, Fault, FaultKind, Names, Partition, Pending, RedisStore, Result, Script,
    latest_versions, names,
};
use aft_core::{Commit, Key, Timestamp, Version};
use aft_storage::horizon::Horizon;
use aft_storage::{LogPosition, LogScope};

/// The field of the hash `format` with the history that was repaired last.
const REPAIRED: &str = "repaired";
/// Number of latest versions that are examined at once.
const EXAMINED_AT_ONCE: usize = 1_000;
/// Number of repairs for which one look-up waits.
const REPAIRS_MAX: usize = 3;

/// What this process knows about repairs.
#[derive(Debug, Default)]
pub(super) struct Repair {
    /// The history at the last read of the log. 0 before the first one.
    history: AtomicU64,
    /// A look-up has found a latest version without a commit.
    is_demanded: AtomicBool,
    /// The history that is known to be repaired.
    repaired: AtomicU64,
    /// Held during a repair.
    running: tokio::sync::Mutex<()>,
}

impl Repair {
    pub fn note_history(&self, history: u64) {
        self.history.store(history, Ordering::Relaxed);
    }

    /// Asks for a repair although the history may be the same. A write from before the failover can land after its repair.
    pub fn demand(&self) {
        self.is_demanded.store(true, Ordering::Relaxed);
    }
}

impl RedisStore {
    /// Returns when the present history is repaired.
    pub(super) async fn repair_if_due(&self) -> Result<()> {
        if self.names.partitions().len() == 1 {
            return Ok(());
        }
        let _running = self.repair.running.lock().await;
        if self.repair.is_demanded.swap(false, Ordering::Relaxed) {
            self.repair_latest_versions().await?;
        }
        let history = self.repair.history.load(Ordering::Relaxed);
        if history == self.repair.repaired.load(Ordering::Relaxed) {
            return Ok(());
        }
        let (format, text) = (Names::format(&self.options.prefix), format!("{history:016x}"));
        let noted = Command::new("HGET").arg(&format).arg(REPAIRED);
        if self.server.ask::<Option<String>>(noted).await?.as_ref() != Some(&text) {
            self.repair_latest_versions().await?;
            self.server
                .ask::<u64>(Command::new("HSET").arg(&format).arg(REPAIRED).arg(&text))
                .await?;
        }
        self.repair.repaired.store(history, Ordering::Relaxed);
        Ok(())
    }

    /// The commits of the latest versions, from a history that is repaired. A master may have lost the latest version that a node
    /// stored before it evicted the key, while another master still has the commit.
    pub(super) async fn repaired_commits(&self, keys: &[Key]) -> Result<Vec<Option<Arc<Commit>>>> {
        for _ in 0..=REPAIRS_MAX {
            let repaired = self.repair.repaired.load(Ordering::Relaxed);
            let found = self.latest_commits(keys).await;
            // Only a history that is read afterwards covers the servers that have answered.
            if self.history().await? == repaired {
                return found;
            }
            self.repair_if_due().await?;
        }
        Err(Fault::new(FaultKind::Unanswered, "the masters of the cluster keep changing"))
    }

    async fn repair_latest_versions(&self) -> Result<()> {
        let mut lost = Pending::new();
        for partition in self.names.partitions() {
            self.find_lost(partition, &mut lost).await?;
        }
        // An old commit may name a key whose value has left the store.
        let (left, _) = self.split(self.raise_logged(&lost).await?).await?;
        let lowered = lost.iter().map(|(key, version)| self.lower_to(key, version, left.get(key)));
        try_join_all(lowered).await.map(drop)
    }

    /// Adds the latest versions of a partition that have no commit record.
    async fn find_lost(&self, partition: &Partition, lost: &mut Pending) -> Result<()> {
        let (hash, mut cursor) = (&partition.latest_versions, 0);
        loop {
            let (next, found) = scan_hash(&self.server, hash, cursor, EXAMINED_AT_ONCE).await?;
            let parsed = found.iter().filter_map(|(name, stored)| {
                let key = Key::parse(std::str::from_utf8(name).ok()?).ok()?;
                Some((key, names::parse_latest_version(stored)?))
            });
            let latest: Pending = parsed.collect();
            let outcomes = self.outcomes(latest.values()).await?;
            // A damaged outcome may be that of the version.
            let is_lost =
                |(key, version): &(Key, Version)| outcomes.writer(key, version) == Ok(None);
            lost.extend(latest.into_iter().filter(is_lost));
            if next == 0 {
                return Ok(());
            }
            cursor = next;
        }
    }

    /// Raises the latest versions of all commits in the log. Returns the newest version in the log for each key of `lost`.
    async fn raise_logged(&self, lost: &Pending) -> Result<Pending> {
        let (mut position, mut left) = (LogPosition::default(), Pending::new());
        loop {
            let page = self.page(&position, LogScope::All).await?;
            let mut newest = Pending::new();
            for commit in &page.commits {
                let written = commit.keys.iter().map(|written| (&written.key, &commit.version));
                latest_versions::add(&mut newest, written);
            }
            let copied = page.commits.iter().filter(|commit| self.has_copies(commit));
            try_join_all(copied.map(|commit| self.restore_values(commit))).await?;
            // No sweep can have forgotten a key since this time. So a newer version without a value has lost it, and reads of
            // its key must fail instead of finding nothing.
            let horizon = Horizon::decode(&self.read_horizon().await?).filter(Horizon::has_marks);
            let kept_since = horizon.map_or(Timestamp::NEVER, |horizon| horizon.keys_before);
            self.raise_known(&newest, kept_since).await?;
            latest_versions::add(
                &mut left,
                newest.iter().filter(|(key, _)| lost.contains_key(*key)),
            );
            if page.end {
                return Ok(left);
            }
            position = page.next;
        }
    }

    /// Replaces a latest version whose commit is lost by `older`, or removes it. Leaves any other latest version as it is.
    pub(super) async fn lower_to(
        &self,
        key: &Key,
        lost: &Version,
        older: Option<&Version>,
    ) -> Result<()> {
        let hash = &self.names.partition_of_key(key).latest_versions;
        let script = if older.is_some() { Script::Replace } else { Script::ForgetKeys };
        let versions = [lost].into_iter().chain(older).map(names::latest_version);
        let call = self.server.call(script, &[hash]).arg(key.as_str()).args(versions);
        if self.server.ask::<u64>(call).await? > 0 {
            tracing::warn!(
                event = "store.commits_lost",
                key = key.as_str(),
                "the server has lost the latest commit of a key"
            );
        }
        Ok(())
    }
}
