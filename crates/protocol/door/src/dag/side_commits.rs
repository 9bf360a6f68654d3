//! What the client of a function commits beside the function's transaction. The function reads these commits, and its token
//! brings them to the later functions.

use std::collections::BTreeSet;

use super::contents::{keys, shorten_session};
use super::foreign;
use super::lineage::Lineage;
use super::own_commits::{self, Session};
use crate::config::NAMES_MAX;
use crate::failure::{invalid, too_large};
use crate::records::{Contents, SessionCommit};
use crate::task::Task;
use aft_api::v1::{self, Failure};
use aft_core::{Key, Timestamp};
use aft_node::SessionToken;

/// The most bytes of keys that a run hands on. For more, the moment moves to the end of the run.
const KEY_BYTES_MAX: usize = 64 << 10;

/// What a request tells of its client.
pub(crate) struct SideCommits {
    pub(crate) session: Session,
    checked_keys: Vec<Key>,
}

impl SideCommits {
    pub(crate) fn of(told: v1::SideCommits) -> Result<Self, Failure> {
        if told.checked_keys.len() > NAMES_MAX {
            let why = format!("side_commits may have {NAMES_MAX} checked keys");
            return Err(too_large("too_many_keys", why));
        }
        let parse = |text: &String| Key::parse(text).map_err(|why| invalid("key", why));
        Ok(Self {
            checked_keys: told.checked_keys.iter().map(parse).collect::<Result<_, _>>()?,
            session: Session::of(&told.session, told.session_times)?,
        })
    }

    /// The keys for which a moment does not count. `None` stands for any key. The moment follows the commits in `before`.
    pub(super) async fn keys_after(
        &self,
        task: &Task,
        moment: Timestamp,
        before: &[SessionToken],
    ) -> Option<Vec<Key>> {
        let written = own_commits::written_after(task, moment, &self.session, before).await?;
        Some([&written[..], &self.checked_keys].concat())
    }

    /// The commits for the record of the run: one for each incarnation, so that a busy client does not fill its tokens.
    pub(super) fn commits(&self) -> Vec<SessionCommit> {
        let mut commits = self.session.tokens.iter().map(SessionCommit::of).collect();
        shorten_session(&mut commits);
        commits
    }
}

/// The keys for the record of a run. `None` if they are too many.
pub(super) fn keys_to_hand_on(keys: &[Key]) -> Option<Vec<String>> {
    let keys: BTreeSet<_> = keys.iter().map(Key::as_str).collect();
    let bytes: usize = keys.iter().map(|key| key.len()).sum();
    (bytes <= KEY_BYTES_MAX).then(|| keys.into_iter().map(str::to_owned).collect())
}

/// The commits that earlier runs have handed on.
pub(super) fn commits_in(lineage: &Lineage) -> Result<Vec<SessionToken>, Failure> {
    let commits_of = |contents: &Contents| contents.side_commits.clone();
    let mut commits = lineage.contents().flat_map(commits_of).collect();
    shorten_session(&mut commits);
    commits.iter().map(|commit| commit.token().ok_or_else(foreign)).collect()
}

/// The keys that earlier runs have handed on.
pub(super) fn keys_in(lineage: &Lineage) -> Result<Vec<Key>, Failure> {
    keys(lineage.contents().flat_map(|contents| &contents.side_keys))
}
