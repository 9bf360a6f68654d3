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
            news.has_gap |= !commit.is_whole();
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
    pub(crate) fn note_shown_version(&mut self, key: &Key, commit: &Arc<Commit>) {
        if self.news.0.is_none() {
            return;
        }
        let is_older = |newest: &Arc<Commit>| newest.version < commit.version;
        match self.index.known(key).versions.last().map(is_older) {
            Some(true) => self.is_gone(key),
            Some(false) => return,
            None => self.latest_versions.absent.forget(key),
        }
        // A look-up alone is not enough, because a store may record the latest version of a key late.
        if self.unconfirmed_commits.get(&commit.version).is_none()
            && let Some(known) = self.index.find(commit).cloned()
            && known.written(key).is_some()
        {
            self.index.remember(key, &known);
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

#[cfg(test)]
mod tests {
    use foldhash::fast::FixedState;

    use super::*;
    use crate::NodeConfig;
    use crate::testing::{Turns, commit, key};

    #[test]
    fn a_late_answer_of_the_store_hides_no_version_that_was_shown() {
        let mut turns = Turns::new();
        let config = NodeConfig { collects: true, ..NodeConfig::default() };
        let mut replication = Replication::new(Arc::new(config), &FixedState::with_seed(1));
        replication.news.0 = Some(News::default());
        replication.distrust_log();
        let (old, new) = (commit(1, &["b"]), commit(2, &["a", "b"]));
        replication.latest_version_found(&mut turns.at(0), &key("a"), Some(&new));
        replication.note_shown_version(&key("b"), &new);
        replication.latest_version_found(&mut turns.at(0), &key("b"), Some(&old));
        assert_eq!(replication.newest_confirmed(&key("b")), Some(new));
    }
}
