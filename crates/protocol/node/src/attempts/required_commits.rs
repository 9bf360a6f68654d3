//! The commits that an attempt must be able to read on every node. A client names them with session tokens.

use std::sync::Arc;

use super::Attempt;
use crate::peer::{RequiredCommit, SessionToken};
use aft_core::Commit;

/// Most commits that a transaction may require. A start request cannot bring more tokens.
pub const REQUIRED_COMMITS_MAX: usize = 1_024;
/// Approximate memory of a required commit, in bytes. Ids have up to 256 bytes.
pub(crate) const REQUIRED_COMMIT_BYTES: usize = 512;

impl Attempt {
    /// Adds a commit that the attempt must see.
    pub(crate) fn add_required(&mut self, required: &RequiredCommit) {
        let known = self
            .required
            .entry(required.token.attempt.transaction_id())
            .or_insert_with(|| required.clone());
        // An id that the store has forgotten can commit again. All nodes know its first commit by then.
        if SessionToken::CUMULATIVE < known.token.at && known.token.at < required.token.at {
            known.clone_from(required);
        }
        // A cumulative token includes its own commit.
        if required.token.is_cumulative() {
            known.token.clone_from(&required.token);
        }
        if known.commit.is_none() {
            known.commit.clone_from(&required.commit);
        }
    }

    /// Sets the lower bounds of the required commits for all later reads.
    pub(crate) fn enforce_required(&mut self) {
        let commits = self.required.values().filter_map(|required| required.commit.as_ref());
        commits.for_each(|commit| self.reads.require(commit));
    }

    /// Handles the store's answer for a required commit. `commit` is none if this node knows newer versions of all its
    /// keys.
    pub(crate) fn required_found(&mut self, token: &SessionToken, commit: Option<&Arc<Commit>>) {
        let base = token.attempt.transaction_id();
        self.required.remove(&base);
        if let Some(commit) = commit {
            self.reads.require(commit);
            self.required.insert(
                base,
                RequiredCommit { token: token.clone(), commit: Some(commit.clone()) },
            );
        }
    }
}
