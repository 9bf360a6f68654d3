//! Store requests of reads. The node repeats a request that the store does not confirm, until the deadline of the client
//! request behind it.

use std::sync::Arc;

use bytes::Bytes;

use super::Reads;
use super::abandoned::Abandoned;
use super::excerpts::Doubts;
use super::fetch::Fetch;
use super::forgotten_keys::Inquiry;
use super::get::{Get, MissingValue, Reading};
use crate::effect::ReadValue;
use crate::event::{OpId, RequestId, StoreResult};
use crate::replication::Replication;
use crate::transactions::Transactions;
use crate::{StoreRequest, Turn};
use aft_core::{AttemptId, Commit, Key};
use aft_storage::StorageError;

/// What follows the result of a store request.
#[derive(Debug)]
pub(crate) enum ReadContinuation {
    /// Find the latest versions of keys for a get.
    LatestVersions { get: Get },
    /// Find older versions of keys for a get.
    OlderVersions { get: Get },
    /// Learn more of the commits that a get knows only as excerpts.
    Excerpts { get: Get, doubts: Box<Doubts> },
    /// Read the keys that the store lists.
    Keys { get: Get },
    /// Find foreign values for a get.
    Plain { get: Get },
    /// Fetch values in several requests. One of the next two continuations, or `Forgotten`, follows the last request.
    Fetch(Box<Fetch>),
    /// Cache the values of a fetch whose get has ended.
    Abandoned(Abandoned),
    /// Fetch the values that a get would choose, before it chooses.
    Candidates { get: Get, wanted: Vec<(Key, Arc<Commit>)> },
    /// Fetch the values that a get has chosen.
    Values { reading: Reading, values: Vec<ReadValue>, holes: Vec<MissingValue> },
    /// Find out whether the store has a commit. The get needs the commit's value of this key, which the store does not
    /// have.
    Doubt { commit: Arc<Commit>, reading: Reading, key: Key },
    /// Find out whether keys have left the store.
    Forgotten(Inquiry),
    /// Merge values of lattice types other than last-writer-wins.
    Merge { request_id: RequestId },
}

impl ReadContinuation {
    /// The attempt that waits for the result, if there is one.
    pub(super) fn attempt(&self) -> Option<&AttemptId> {
        match self {
            Self::LatestVersions { get }
            | Self::OlderVersions { get }
            | Self::Keys { get }
            | Self::Plain { get }
            | Self::Excerpts { get, .. }
            | Self::Candidates { get, .. } => get.txn.as_ref(),
            Self::Values { reading, .. } | Self::Doubt { reading, .. } => reading.txn.as_ref(),
            Self::Forgotten(inquiry) => inquiry.get.as_ref()?.txn.as_ref(),
            Self::Fetch(fetch) => fetch.then.attempt(),
            Self::Merge { .. } | Self::Abandoned(_) => None,
        }
    }

    /// Whether a fetch needs only the values. An inquiry needs to know whether the store still has them.
    pub(super) fn takes_cached_values(&self) -> bool {
        matches!(self, Self::Candidates { .. } | Self::Values { .. })
    }

    /// Whether the values are for a page, which may end early.
    pub(super) fn is_for_scan(&self) -> bool {
        match self {
            Self::Candidates { get, .. } => get.scan.is_some(),
            Self::Values { reading, .. } => reading.scan.is_some(),
            Self::Forgotten(inquiry) => inquiry.get.as_ref().is_some_and(|get| get.scan.is_some()),
            _ => false,
        }
    }

    /// The client request that waits for the result, if there is one.
    pub(super) fn request_id(&self) -> Option<RequestId> {
        match self {
            Self::LatestVersions { get }
            | Self::OlderVersions { get }
            | Self::Keys { get }
            | Self::Plain { get }
            | Self::Excerpts { get, .. }
            | Self::Candidates { get, .. } => Some(get.request_id),
            Self::Values { reading, .. } | Self::Doubt { reading, .. } => Some(reading.request_id),
            Self::Forgotten(inquiry) => inquiry.get.as_ref().map(|get| get.request_id),
            Self::Fetch(fetch) => fetch.then.request_id(),
            Self::Merge { request_id } => Some(*request_id),
            Self::Abandoned(_) => None,
        }
    }
}

impl Reads {
    /// Handles the result of a store request.
    pub(crate) fn stored(
        &mut self,
        turn: &mut Turn<'_>,
        txns: &mut Transactions,
        id: OpId,
        result: StoreResult,
    ) {
        if self.is_abandoned(id) {
            return self.abandoned_ended(turn, txns, id, result);
        }
        if let Some(error) = result.error().cloned() {
            let is_final = matches!(error, StorageError::Lost(_));
            self.store_ops.failed(turn, id, Some(error));
            if is_final {
                self.give_up(turn, &mut txns.replication, id);
            }
            return;
        }
        let Some(op) = self.store_ops.close(turn, id) else { return };
        match (op.continuation, op.request, result) {
            (
                ReadContinuation::LatestVersions { get },
                StoreRequest::LatestVersions(asked),
                StoreResult::LatestVersions(Ok(found)),
            ) => self.latest_versions_found(turn, txns, get, asked, found),
            (
                ReadContinuation::LatestVersions { get },
                StoreRequest::ReadLatest(asked, _),
                StoreResult::Latest(Ok(found)),
            ) => {
                let found = txns.replication.cache_values(&asked, found);
                self.latest_versions_found(turn, txns, get, asked, found);
            }
            (
                ReadContinuation::OlderVersions { get },
                StoreRequest::OlderVersions(asked),
                StoreResult::OlderVersions(Ok(found)),
            ) => self.older_versions_found(turn, txns, get, asked, found),
            (ReadContinuation::Excerpts { get, doubts }, _, StoreResult::Clarified(Ok(answer))) => {
                self.clarified(turn, txns, get, &doubts, answer)
            }
            (ReadContinuation::Keys { get }, _, StoreResult::Keys(Ok(page))) => {
                self.keys_listed(turn, txns, get, page)
            }
            (ReadContinuation::Keys { get }, _, StoreResult::Page(Ok(page))) => {
                self.page_read(turn, txns, get, page)
            }
            (
                ReadContinuation::Plain { get },
                StoreRequest::Plain(asked),
                StoreResult::Plain(Ok(found)),
            ) => self.plain_found(turn, txns, get, asked, found),
            (
                ReadContinuation::Plain { get },
                StoreRequest::Initial(asked),
                StoreResult::Initial(Ok(found)),
            ) => self.initial_found(turn, txns, get, asked, found),
            (
                ReadContinuation::Fetch(fetch),
                StoreRequest::Versions(asked, _),
                StoreResult::Versions(Ok(values)),
            ) => self.part_fetched(turn, txns, fetch, asked, values),
            (
                ReadContinuation::Doubt { commit, reading, key },
                _,
                StoreResult::Outcome(Ok(outcome)),
            ) => {
                txns.replication.resolve_doubt(turn.now, &commit, outcome.as_ref());
                self.found_gone(turn, txns, reading, key);
            }
            (ReadContinuation::Forgotten(inquiry), _, StoreResult::LatestVersions(Ok(found))) => {
                self.successors_found(turn, txns, inquiry, found)
            }
            (
                ReadContinuation::Merge { request_id },
                StoreRequest::Merge(asked),
                StoreResult::Merged(results),
            ) => self.merged(turn, request_id, &asked, results),
            _ => {}
        }
    }

    /// Goes on with the values of a fetch. Only a scan gets fewer values than it has asked for.
    pub(super) fn fetched(
        &mut self,
        turn: &mut Turn<'_>,
        txns: &mut Transactions,
        continuation: ReadContinuation,
        found: Vec<Option<Bytes>>,
    ) {
        match continuation {
            ReadContinuation::Candidates { mut get, wanted } => {
                get.end_page_early(&wanted, found.len());
                self.candidates_fetched(turn, txns, get, wanted, found);
            }
            ReadContinuation::Values { reading, values, holes } => {
                self.values_fetched(turn, txns, reading, values, holes, found);
            }
            ReadContinuation::Forgotten(inquiry) => {
                self.old_values_found(turn, txns, inquiry, found);
            }
            _ => {}
        }
    }

    /// Ends a store request, and fails the client request behind it.
    pub(crate) fn give_up(&mut self, turn: &mut Turn<'_>, replication: &mut Replication, id: OpId) {
        let Some(op) = self.store_ops.close(turn, id) else { return };
        if let StoreRequest::LatestVersions(keys) | StoreRequest::ReadLatest(keys, _) = &op.request
        {
            replication.latest_versions.end(keys);
        }
        match &op.continuation {
            ReadContinuation::Fetch(fetch) => self.end_fetch(turn, fetch),
            ReadContinuation::Abandoned(fetch) => self.end_abandoned(turn, id, fetch, 0),
            _ => {}
        }
        if let Some(request_id) = op.continuation.request_id() {
            self.get_failed(turn, request_id, op.last_error);
        }
    }
}
