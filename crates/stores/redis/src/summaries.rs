//! Summaries of large commits, from which a single server answers look-ups with [excerpts](aft_storage::excerpts).
//!
//! A script cannot read a part of a record, and only the record says when a value ends. So a large commit gets a summary: the number
//! of its values that end, the size of its write set, and its record without the write set. A hash of its own has the ends. A summary
//! counts only while that hash is complete.
//!
//! Summaries are only an index. The writer of a very large commit stores one before it acknowledges the commit. Any other commit, also
//! one of an older release, gets its summary after the first look-up that has received the whole record. A summary leaves with its
//! record, or with the next sweep if an older release has deleted the record.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;

use super::listing::{self, INDEXED_AT_ONCE, LARGE_COMMIT_KEYS};
use super::scan::scan_hash;
use super::{Command, Partition, RedisStore, Result, Script, Server, TaskGuard, names};
use aft_core::{Commit, Key, Survey, Timestamp, Version};
use aft_storage::excerpts::{self, FoundCommit, OmittedKeys, SurveyRequest};
use aft_storage::{codec, remains};

/// A commit with a larger write set waits for its summary, however few keys it has.
const AWAITED_BYTES: usize = 16 << 10;
/// Most ends in one script call.
const ENDS_AT_ONCE: usize = 1_000;
/// Most summaries that one script call examines. It reads the record of each.
const DROPPED_AT_ONCE: usize = 8;

/// How a process makes summaries.
pub(super) struct Summaries {
    /// A commit with a larger write set gets a summary.
    whole_bytes_max: usize,
    /// The last task that has stored summaries for look-ups.
    task: Mutex<Option<TaskGuard>>,
    is_storing: Arc<AtomicBool>,
}

impl Default for Summaries {
    fn default() -> Self {
        let whole_bytes_max = excerpts::WHOLE_BYTES_MAX;
        Self { whole_bytes_max, task: Mutex::default(), is_storing: Arc::default() }
    }
}

impl RedisStore {
    /// Sets the size of a write set above which this process gives a commit a summary.
    pub fn omit_write_sets_above(&mut self, bytes: usize) {
        self.summaries.whole_bytes_max = bytes;
    }

    fn deserves_summary(&self, commit: &Commit) -> bool {
        commit.is_whole() && commit.record_bytes() > self.summaries.whole_bytes_max
    }

    /// Stores the summary of a very large commit that this process has just made.
    pub(super) async fn summarize_own(&self, commit: &Commit) {
        let is_dear =
            commit.keys.len() >= LARGE_COMMIT_KEYS || commit.record_bytes() > AWAITED_BYTES;
        if let Some(only) =
            self.only_partition().filter(|_| is_dear && self.deserves_summary(commit))
        {
            store(&self.server, self.calls_for_summary(only, commit)).await;
        }
    }

    /// Stores the summaries of the large ones among these commits, while the caller goes on.
    pub(super) fn summarize_found<'a>(&self, found: impl Iterator<Item = &'a Arc<Commit>>) {
        let Some(only) = self.only_partition() else { return };
        let large: Vec<_> = found.filter(|commit| self.deserves_summary(commit)).collect();
        let is_storing = self.summaries.is_storing.clone();
        // A later look-up finds the commits again.
        if large.is_empty() || is_storing.swap(true, Ordering::Relaxed) {
            return;
        }
        let calls = large.into_iter().flat_map(|commit| self.calls_for_summary(only, commit));
        let calls = calls.collect();
        let server = self.server.clone();
        let task = TaskGuard::spawn(&*self.options.runtime, async move {
            store(&server, calls).await;
            is_storing.store(false, Ordering::Relaxed);
        });
        *self.summaries.task.lock() = Some(task);
    }

    fn calls_for_summary(&self, of: &Partition, commit: &Commit) -> Vec<Command> {
        let versions = self.names.versions();
        let names = [
            &of.outcomes,
            &of.log,
            &of.latest_versions,
            &of.keys,
            &of.indexed,
            &versions,
            &of.summaries,
        ];
        let call = self.server.call(Script::Summarize, &names.map(String::as_str));
        let call = call.number(INDEXED_AT_ONCE).arg(names::latest_version(&commit.version));
        let ending = commit.keys.iter().filter(|written| written.expires != Timestamp::NEVER);
        let ending: Vec<_> = ending.collect();
        let mut summary = format!("{} {} ", ending.len(), commit.record_bytes()).into_bytes();
        summary.extend(codec::encode_commit(&remains::of_commit(commit)));
        let mut parts = ending.chunks(ENDS_AT_ONCE);
        let first = (summary, parts.next().unwrap_or_default());
        let parts = std::iter::once(first).chain(parts.map(|part| (Vec::new(), part)));
        let calls = parts.map(|(summary, part)| {
            part.iter().fold(call.clone().arg(summary), |call, written| {
                call.args([written.key.as_str(), &names::time(written.expires)])
            })
        });
        calls.collect()
    }

    /// For each version, the excerpt of its commit if the commit has a summary.
    pub(super) async fn summarized(
        &self,
        of: &Partition,
        versions: &[(Key, Version)],
    ) -> Result<Vec<Option<Arc<Commit>>>> {
        let calls = versions.chunks(super::NAMES_MAX).map(|some| {
            let call = self.server.call(Script::ReadSummaries, &[&of.summaries]);
            some.iter().fold(call, |call, (key, version)| {
                call.args([key.as_str(), &names::latest_version(version)])
            })
        });
        let stored = self.server.ask_each::<Vec<Vec<Bytes>>>(calls).await?;
        let excerpts =
            stored.into_iter().flatten().zip(versions).map(|(stored, (key, version))| {
                let [summary, end] = &stored[..] else { return None };
                Some(Summary::decode(version, summary)?.with_end(end)?.for_key(key))
            });
        Ok(excerpts.collect())
    }

    /// See [`Storage::survey`](aft_storage::Storage::survey). The latest versions include each commit that has a summary.
    pub(super) async fn take_survey(&self, request: &SurveyRequest) -> Result<Survey> {
        let Some(of) = self.only_partition() else { return Ok(Survey::default()) };
        let call =
            self.server.call(Script::Survey, &[&of.latest_versions, &of.keys, &of.summaries]);
        let call = call.number(request.listed_max as u64).number(request.commits.len() as u64);
        let call = call.number(request.ranges.len() as u64);
        let call = call.args(request.commits.iter().map(names::latest_version));
        let call = call.args(request.ranges.iter().flat_map(listing::bounds));
        let answer = self.server.ask(call.args(request.keys.iter().map(Key::as_str))).await?;
        // The reads of whole records and of keys name what is damaged.
        Ok(decode_survey(request, answer).unwrap_or_default())
    }

    /// Deletes the summaries of these commits, whose records were deleted.
    pub(super) async fn drop_summaries(&self, commits: &[&Commit]) -> Result<()> {
        let large = commits.iter().filter(|commit| self.deserves_summary(commit));
        let versions = large.map(|commit| names::latest_version(&commit.version).into());
        self.drop_without_record(&versions.collect::<Vec<_>>()).await
    }

    /// Deletes summaries without a record in the next part of their hash. Returns the number of examined ones, and the next cursor.
    pub(super) async fn sweep_summaries(&self, cursor: u64) -> Result<(u64, Option<u64>)> {
        let Some(of) = self.only_partition() else { return Ok((0, None)) };
        let (next, found) = scan_hash(&self.server, &of.summaries, cursor, DROPPED_AT_ONCE).await?;
        let versions: Vec<_> = found.into_iter().map(|(version, _)| version).collect();
        self.drop_without_record(&versions).await?;
        Ok((versions.len() as u64, (next != 0).then_some(next)))
    }

    async fn drop_without_record(&self, versions: &[Bytes]) -> Result<()> {
        let Some(of) = self.only_partition() else { return Ok(()) };
        for some in versions.chunks(DROPPED_AT_ONCE) {
            let call = self.server.call(Script::DropSummaries, &[&of.outcomes, &of.summaries]);
            self.server.ask::<u64>(call.args(some)).await?;
        }
        Ok(())
    }
}

/// Without its summary, a commit only costs more. The failure is logged like that of any other request.
async fn store(server: &Server, calls: Vec<Command>) {
    for call in calls {
        loop {
            match server.ask::<u64>(call.clone()).await {
                Ok(0) => break,
                Ok(_) => {}
                Err(_) => return,
            }
        }
    }
}

/// A summary that was read.
#[derive(Clone)]
pub(super) struct Summary {
    remains: Arc<Commit>,
    record_bytes: usize,
}

impl Summary {
    /// `None` if the bytes are no summary of this version.
    pub(super) fn decode(version: &Version, stored: &Bytes) -> Option<Self> {
        let mut parts = stored.splitn(3, |byte| *byte == b' ').skip(1);
        let record_bytes = std::str::from_utf8(parts.next()?).ok()?.parse().ok()?;
        let remains = codec::decode_commit(stored.slice_ref(parts.next()?)).ok()?;
        (remains.version == *version).then_some(Self { remains, record_bytes })
    }

    /// What the summary says about a key with this stored end. `None` if the end is damaged.
    pub(super) fn with_end(&self, end: &[u8]) -> Option<FoundCommit> {
        let expires = if end.is_empty() { Timestamp::NEVER } else { timestamp(end)? };
        let omitted = Some(OmittedKeys { record_bytes: self.record_bytes, expires });
        Some(FoundCommit { commit: self.remains.clone(), omitted })
    }
}

fn timestamp(digits: &[u8]) -> Option<Timestamp> {
    std::str::from_utf8(digits).ok()?.parse().ok().map(Timestamp)
}

/// What `survey.lua` returns.
type Surveyed = (Vec<Bytes>, Vec<String>, Vec<Option<Bytes>>);

/// `None` if the script has given up, or if something is damaged.
fn decode_survey(request: &SurveyRequest, (commits, listed, stored): Surveyed) -> Option<Survey> {
    let listed: Vec<_> = listed.iter().map(|key| Key::parse(key).ok()).collect::<Option<_>>()?;
    let keys: Vec<_> = request.keys.iter().cloned().chain(listed).collect();
    if keys.len() != stored.len() {
        return None;
    }
    let latest = keys.into_iter().zip(stored).map(|(key, stored)| match stored {
        Some(digits) => Some((key, Some(timestamp(&digits)?))),
        None => Some((key, None)),
    });
    Some(Survey {
        commits: commits
            .iter()
            .map(|head| names::parse_latest_version(head))
            .collect::<Option<_>>()?,
        latest: latest.collect::<Option<_>>()?,
        ranges: request.ranges.clone(),
    })
}
