//! Finds the keys that a client has written since the moment of a chain. Its function reads those at their newest versions, and
//! still agrees with its siblings on all other keys.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::attempt::{Verdict, verdict};
use crate::config::NAMES_MAX;
use crate::failure::refused;
use crate::plan::session;
use crate::task::Task;
use aft_api::v1::{Failure, SessionTimes};
use aft_core::{Commit, Key, Timestamp, reserved};
use aft_node::{AttemptEnd, Event, Refusal, SessionToken};

/// The most memory of the remembered commits.
const BYTES_MAX: usize = 2 << 20;

/// The commits of a function's client.
pub(crate) struct Session {
    pub(crate) tokens: Vec<SessionToken>,
    times: Option<SessionTimes>,
}

impl Session {
    pub(crate) fn of(tokens: &[Bytes], times: Option<SessionTimes>) -> Result<Self, Failure> {
        if times.as_ref().is_some_and(|times| times.latest_ns.len() > NAMES_MAX) {
            return Err(refused(&Refusal::TooManyRequiredCommits { max: NAMES_MAX }));
        }
        Ok(Self { tokens: session(tokens)?, times })
    }
}

/// The latest commits of this node.
#[derive(Default)]
pub(crate) struct OwnCommits {
    /// Oldest first, each with its memory.
    commits: VecDeque<(Arc<Commit>, usize)>,
    bytes: usize,
    /// The greatest timestamp of a commit that is no longer here.
    forgotten_up_to: Timestamp,
}

impl OwnCommits {
    pub(crate) fn note_end(&mut self, end: &AttemptEnd) {
        let AttemptEnd::Committed(commit) = end else { return };
        let bytes = commit.memory_bytes();
        // One client's import must not drive the commits of all others out.
        if bytes > BYTES_MAX / 8 {
            self.forgotten_up_to = self.forgotten_up_to.max(commit.version.timestamp);
            return;
        }
        self.bytes += bytes;
        self.commits.push_back((commit.clone(), bytes));
        while self.bytes > BYTES_MAX
            && let Some((oldest, bytes)) = self.commits.pop_front()
        {
            self.bytes -= bytes;
            self.forgotten_up_to = self.forgotten_up_to.max(oldest.version.timestamp);
        }
    }

    /// The keys that the commits of a token have written after a moment. `None` if they are not known here.
    fn keys_after(&self, moment: Timestamp, token: &SessionToken) -> Option<Vec<Key>> {
        let last =
            self.commits.iter().rposition(|(commit, _)| commit.version.writer == token.attempt)?;
        if token.is_cumulative() && self.forgotten_up_to > moment {
            return None;
        }
        let first = if token.is_cumulative() { 0 } else { last };
        let later = self
            .commits
            .range(first..=last)
            .filter(|(commit, _)| commit.version.timestamp > moment);
        Some(later.flat_map(|(commit, _)| keys_of_users(commit)).collect())
    }

    /// The keys of the commits with these timestamps. `None` if one of them is not known here.
    fn keys_at(&self, mut times: BTreeSet<Timestamp>) -> Option<Vec<Key>> {
        let mut keys = Vec::new();
        let mut commits = self.commits.iter();
        while !times.is_empty() {
            let (commit, _) =
                commits.rfind(|(commit, _)| times.remove(&commit.version.timestamp))?;
            keys.extend(keys_of_users(commit));
        }
        Some(keys)
    }
}

fn keys_of_users(commit: &Commit) -> impl Iterator<Item = Key> {
    let keys = commit.keys.iter().map(|written| &written.key);
    keys.filter(|key| reserved::prefix_of(key.as_str()).is_none()).cloned()
}

/// The keys that the client of a function has written after a moment. `None` stands for any key. The moment follows the commits in `before`.
pub(super) async fn written_after(
    task: &Task,
    moment: Timestamp,
    session: &Session,
    before: &[SessionToken],
) -> Option<Vec<Key>> {
    if let Some(times) = session.times.as_ref().filter(|times| times.others_up_to_ns <= moment.0) {
        let later = times.latest_ns.iter().copied().map(Timestamp).filter(|time| *time > moment);
        return task.state().chains.own_commits.keys_at(later.collect());
    }
    let may_be_later = |token: &&SessionToken| match token.is_cumulative() {
        true => !before.iter().any(|earlier| covers(earlier, token)),
        false => token.at > moment,
    };
    let mut keys = Vec::new();
    for token in session.tokens.iter().filter(may_be_later) {
        let known = task.state().chains.own_commits.keys_after(moment, token);
        match known {
            Some(known) => keys.extend(known),
            None if token.is_cumulative() && ends_by(task, token, moment).await => {}
            None => return None,
        }
    }
    Some(keys)
}

/// Whether one incarnation has made the commit of `token`, and then that of `covering`.
fn covers(covering: &SessionToken, token: &SessionToken) -> bool {
    let places = covering.place.as_ref().zip(token.place.as_ref());
    places.is_some_and(|((origin, number), (its_origin, its_number))| {
        origin == its_origin && number >= its_number
    })
}

/// Whether the last commit of a cumulative token lies before a moment. A forgotten commit is older than each running chain.
async fn ends_by(task: &Task, token: &SessionToken, moment: Timestamp) -> bool {
    let id = token.attempt.transaction_id();
    match task
        .ask(|request_id| Event::Outcome { request_id, id, keep_open: true })
        .await
        .and_then(verdict)
    {
        Ok(Verdict::Committed(last)) => last.is_some_and(|last| last.at <= moment),
        Ok(Verdict::Aborted(_)) => true,
        Err(failure) => failure.reason == Refusal::TooOld(Duration::ZERO).label(),
    }
}
