//! What has changed in the version index, for a caller that waits for changes of keys.

use std::sync::Arc;

use super::Replication;
use crate::Node;
use aft_core::{AttemptId, Commit, Key, Timestamp};

/// The changes of the version index since the caller last asked.
#[derive(Debug, Default)]
pub struct News {
    /// The commits that have entered the index, or have left it because the store lacks them. A commit may be named again.
    pub commits: Vec<Arc<Commit>>,
    /// Whether any key may have changed, because the node has missed commits or the store has lost some.
    pub has_gap: bool,
}

/// Collects [`News`], but only while somebody wants them.
#[derive(Debug, Default)]
pub(super) struct NewsFeed(Option<News>);

impl NewsFeed {
    pub(super) fn note(&mut self, commit: &Arc<Commit>) {
        if let Some(news) = &mut self.0 {
            news.commits.push(commit.clone());
        }
    }

    pub(super) fn note_gap(&mut self) {
        if let Some(news) = &mut self.0 {
            news.has_gap = true;
        }
    }
}

impl Replication {
    /// Notes that a read shows this version of a key. A look-up of another key may have found the commit before the log
    /// brings it. The index then has an older version of this key, to which the next read of a watch must not go back.
    pub(crate) fn note_shown_version(&mut self, key: &Key, commit: &Commit) {
        if self.news.0.is_none() {
            return;
        }
        let is_older = |newest: &Arc<Commit>| newest.version < commit.version;
        match self.index.known(key).versions.last().map(is_older) {
            Some(true) => self.is_gone(key),
            Some(false) => {}
            None => self.latest_versions.absent.forget(key),
        }
    }
}

impl Node {
    /// The news since the last call. With `wants_more`, the node collects further ones, and the caller must ask after each event.
    pub fn take_news(&mut self, wants_more: bool) -> Option<News> {
        let feed = &mut self.parts.transactions.replication.news;
        std::mem::replace(&mut feed.0, wants_more.then(News::default))
    }

    /// The latest time by which a read has judged whether values have expired. It is ahead of a clock that was set back.
    pub fn expiry_time(&self) -> Timestamp {
        self.parts.transactions.replication.expiry_time
    }

    /// The keys that an attempt has read, each with the commit of its version.
    pub fn commits_read(&self, attempt: &AttemptId) -> Vec<(Key, Arc<Commit>)> {
        let attempt = self.parts.transactions.attempts.get(attempt);
        let pins = attempt.into_iter().flat_map(|attempt| attempt.reads.pins());
        pins.filter_map(|(key, pinned)| Some((key.clone(), pinned.commit()?.clone()))).collect()
    }
}
