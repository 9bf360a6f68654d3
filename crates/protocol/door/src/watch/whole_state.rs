//! Completes a read on a shared store, so that the client holds no half of a transaction.
//!
//! A read-atomic read is not enough. Suppose that one commit writes `a` and `b`, and a second one overwrites `a`. A node that has
//! not heard of the first commit can show the second one beside the old `b`. No version then names the first commit. But that
//! commit was in the log before the read, so a scan of the log after the read finds it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::Watcher;
use super::reads::Values;
use super::request::Subject;
use aft_api::ErrorCode;
use aft_api::v1::Failure;
use aft_core::{Commit, Key};
use aft_node::{ReadValue, ValueSource};

/// Other nodes do not wait for a node that follows no log. If its round takes longer, they may have collected a whole commit.
const ROUND_MAX: Duration = Duration::from_secs(1);

impl Watcher<'_> {
    /// Waits until the watch knows all commits that have been acknowledged so far.
    pub(super) async fn scan_log(&self) -> Result<(), Failure> {
        match self.task.shared.node.mode().hears_of_commits() {
            true => self.task.refresh().await,
            false => self.task.read_tail().await,
        }
    }

    /// Reads further keys, until each commit that has arrived since the read began is shown whole or not at all.
    pub(super) async fn complete(&self, values: Values) -> Result<Values, Failure> {
        let is_single = matches!(&*self.wait.subject, Subject::Keys(keys) if keys.len() == 1);
        if !self.task.shared.node.shares_store || is_single || values.is_empty() {
            return Ok(values);
        }
        let mut shown: BTreeMap<_, _> = values.into_iter().collect();
        loop {
            let stale = self.stale_keys(&shown).await?;
            if stale.is_empty() {
                return Ok(self.in_order(shown));
            }
            if self.task.now().elapsed >= self.task.last_round_at() {
                let why = "the watched keys have changed during each read; try again";
                return Err(Failure::new(ErrorCode::Overloaded, "late", why));
            }
            shown.extend(self.get(None, stale.into_iter().collect()).await?);
        }
    }

    /// The watched keys of all commits that have arrived, if one of these commits is shown in part. Reading all of them keeps the
    /// next round short.
    async fn stale_keys(&self, shown: &BTreeMap<Key, ReadValue>) -> Result<BTreeSet<Key>, Failure> {
        let began_ns = self.task.now().wall_ns;
        self.scan_log().await?;
        let took = Duration::from_nanos(self.task.now().wall_ns.abs_diff(began_ns));
        let may_lack_one = !self.task.shared.node.mode().hears_of_commits() && took > ROUND_MAX;
        let arrived =
            self.with_watch(|watch| Some(std::mem::take(&mut watch.reading.as_mut()?.commits)));
        let arrived = arrived.flatten().unwrap_or_default();
        let is_watched = |key: &&Key| match &*self.wait.subject {
            Subject::Keys(_) => shown.contains_key(*key),
            Subject::Prefix(prefix) => prefix.shows(key),
        };
        let keys_of = |commit: &Commit| -> Vec<Key> {
            commit.keys.iter().map(|written| &written.key).filter(is_watched).cloned().collect()
        };
        let is_in_part = |commit: &Commit| {
            let is_shown = |key: &Key| {
                let source = shown.get(key).map(|read| &read.source);
                matches!(source, Some(ValueSource::Committed(version)) if *version >= commit.version)
            };
            let keys = keys_of(commit);
            keys.iter().any(is_shown) && !keys.iter().all(is_shown)
        };
        Ok(match may_lack_one || arrived.iter().any(|commit| is_in_part(commit)) {
            true => arrived.iter().flat_map(|commit| keys_of(commit)).collect(),
            false => BTreeSet::new(),
        })
    }

    /// The entries in the order of the result.
    fn in_order(&self, shown: BTreeMap<Key, ReadValue>) -> Values {
        let Subject::Keys(keys) = &*self.wait.subject else { return shown.into_iter().collect() };
        let entries = keys.iter().filter_map(|(_, key)| shown.get_key_value(key));
        entries.map(|(key, read)| (key.clone(), read.clone())).collect()
    }
}
