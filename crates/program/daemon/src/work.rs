//! Limits the work that the worker does between two looks at its sockets, so that no request delays others for long.
//!
//! Work is counted in units:
//!
//! - a key is 1 unit;
//! - [`UNIT_BYTES`] copied bytes are 1 unit;
//! - a message, or an answer of the store, is [`MESSAGE`] units.
//!
//! Each source of work (a socket, the store, other threads) has a share of each round. One large request may exceed the
//! share, because a request is not interrupted.

use aft_core::Commit;
use aft_node::{Effect, Event, PeerMessage, StoreRequest, StoreResult};
use std::sync::Arc;

/// Units for a message, or for an answer of the store, without its keys and bytes.
pub(super) const MESSAGE: usize = 16;
/// Number of copied bytes that count as one unit.
const UNIT_BYTES: usize = 1_024;
/// Units that one source may use in a round.
const SHARE: usize = 2_048;

/// Counts work. See the [module's page](self).
#[derive(Debug, Default)]
pub(super) struct WorkBudget {
    /// Units of the current round.
    units: usize,
    /// Value of `units` at which the current source has used up its share.
    share_end: usize,
    /// The most units in any round.
    most: usize,
}

impl WorkBudget {
    /// Starts a new round, after the worker has looked at the sockets.
    pub(super) fn begin_round(&mut self) {
        self.units = 0;
    }

    /// Starts the share of the next source.
    pub(super) fn begin_share(&mut self) {
        self.share_end = self.units + SHARE;
    }

    /// Whether the current source has units left in this round.
    pub(super) fn has_share(&self) -> bool {
        self.units < self.share_end
    }

    pub(super) fn add(&mut self, units: usize) {
        self.units += units;
        self.most = self.most.max(self.units);
    }

    /// The most units that were done in one round.
    pub(super) fn most(&self) -> usize {
        self.most
    }
}

/// Units for copying bytes.
pub(super) fn of_bytes(bytes: usize) -> usize {
    bytes / UNIT_BYTES
}

fn of_commits(commits: &[Arc<Commit>]) -> usize {
    commits.iter().map(|commit| MESSAGE + commit.keys.len()).sum()
}

/// Units for handling an event.
pub(super) fn of_event(event: &Event) -> usize {
    MESSAGE
        + match event {
            Event::Get { keys, .. } => keys.len(),
            Event::Put { writes, .. } => writes.len(),
            Event::Merge { values, .. } => values.len(),
            Event::CommitsInLog(commits) => of_commits(commits),
            Event::Commit { addresses, .. } => addresses.len(),
            Event::Scan { keys_max, .. } => *keys_max,
            Event::Start { after, .. } => after.len(),
            Event::Peer(message) => of_message(message),
            Event::Stored { result, .. } => of_result(result),
            _ => 0,
        }
}

fn of_message(message: &PeerMessage) -> usize {
    match message {
        PeerMessage::Commits(batch) => of_commits(&batch.commits),
        PeerMessage::RecoveredCommits(found) => of_commits(&found.commits),
        PeerMessage::MigrationReply(answer) => answer.view.as_ref().map_or(0, |view| {
            let shown = view.required.iter().filter_map(|shown| shown.commit.as_ref());
            let shown: usize = shown.map(|commit| MESSAGE + commit.keys.len()).sum();
            let writes = view.writes.len() + view.visited.len() + view.required.len();
            view.reads.len() + view.missing.len() + writes + shown
        }),
        PeerMessage::GatherRequest(asked) => asked.keys.len(),
        PeerMessage::GatherReply(answer) => answer.values.as_ref().map_or(0, Vec::len),
        _ => 0,
    }
}

fn of_result(result: &StoreResult) -> usize {
    match result {
        StoreResult::Versions(Ok(values)) => values.len(),
        StoreResult::Plain(Ok(values)) => values.len(),
        StoreResult::Initial(Ok(values)) => values.len(),
        StoreResult::Keys(Ok(page)) => page.keys.len(),
        StoreResult::Page(Ok(found)) => found.page.keys.len() + found.latest.len(),
        StoreResult::LatestVersions(Ok(heads)) => heads.len(),
        StoreResult::Latest(Ok(heads)) => heads.len(),
        StoreResult::Clarified(Ok(answer)) => answer.survey.latest.len() + answer.records.len(),
        StoreResult::Merged(results) => results.len(),
        _ => 0,
    }
}

/// Units for carrying out an effect, without the bytes that are copied for it.
pub(super) fn of_effect(effect: &Effect) -> usize {
    match effect {
        Effect::Store { request, .. } => of_store_request(request),
        Effect::Send { .. } => MESSAGE,
        _ => 0,
    }
}

fn of_store_request(request: &StoreRequest) -> usize {
    match request {
        StoreRequest::Commit(batch, _) | StoreRequest::Publish(batch) => batch.values.len(),
        StoreRequest::Versions(wanted, _) => wanted.len(),
        StoreRequest::Plain(keys)
        | StoreRequest::Initial(keys)
        | StoreRequest::ReadLatest(keys, _)
        | StoreRequest::LatestVersions(keys) => keys.len(),
        StoreRequest::Merge(values) => values.len(),
        StoreRequest::SetLatestVersions(heads) => heads.len(),
        StoreRequest::Collect(garbage) => {
            garbage.superseded.iter().map(|gone| gone.keys.len()).sum()
        }
        _ => 0,
    }
}
