//! Serves programs that take a token for the name of a running attempt, as releases before 0.6.0 did.
//!
//! Such a request fails, because the attempt has ended. The retry of that one transaction then stays on its node.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use xxhash_rust::xxh3::xxh3_64;

use super::notes;
use crate::records::Way;
use crate::task::Task;
use aft_core::{AttemptId, TransactionId, reserved};
use aft_node::{Event, Packed, PeerMessage};

/// The most sealed attempts that are remembered, and the most retries that are expected.
const REMEMBERED_MAX: usize = 4_096;
/// A connection that begins a chain later than this after a failure has begun other work.
const RETRIED_WITHIN: Duration = Duration::from_secs(10);

/// How the door knows the next try of a transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Retry {
    /// It has this id, or a successor.
    Id(TransactionId),
    /// It is the next chain without an id on this connection whose first step writes the same keys, by their hash.
    Connection(u64, u64),
}

impl Retry {
    pub(super) fn without_id(connection: u64, first: &Packed) -> Self {
        let keys = first
            .writes
            .iter()
            .map(|(key, _)| key.as_str())
            .filter(|key| reserved::prefix_of(key).is_none());
        Self::Connection(
            connection,
            keys.map(|key| xxh3_64(key.as_bytes())).fold(0, u64::wrapping_add),
        )
    }
}

#[derive(Default)]
pub(crate) struct OlderClients {
    /// The first attempts of the latest tokens. `None` if the transaction has begun on another node.
    sealed: BTreeMap<AttemptId, Option<Retry>>,
    /// The same attempts, oldest first.
    order: VecDeque<AttemptId>,
    /// The retries that stay on their node, each with the time of the failure.
    expected: VecDeque<(Retry, Duration)>,
    /// The ids whose retries will begin on another node.
    untold: Vec<TransactionId>,
}

impl OlderClients {
    pub(super) fn note_sealed(&mut self, first: &AttemptId, retry: Option<Retry>) {
        if self.sealed.contains_key(first) {
            return;
        }
        if self.order.len() == REMEMBERED_MAX {
            self.order.pop_front().and_then(|oldest| self.sealed.remove(&oldest));
        }
        self.sealed.insert(first.clone(), retry);
        self.order.push_back(first.clone());
    }

    /// Looks whether an event goes on with an attempt that has ended in a token.
    pub(crate) fn notice(&mut self, now: Duration, event: &Event) {
        let txn = match event {
            Event::Continue { txn, .. } | Event::Commit { txn, .. } => txn,
            Event::Get { txn: Some(txn), .. }
            | Event::Put { txn: Some(txn), .. }
            | Event::Scan { txn: Some(txn), .. } => txn,
            Event::Peer(PeerMessage::MigrationRequest(asked)) => &asked.attempt,
            _ => return,
        };
        match self.sealed.remove(txn) {
            Some(Some(retry)) => {
                self.expected.truncate(REMEMBERED_MAX - 1);
                self.expected.push_front((retry, now));
            }
            Some(None) => self.untold.push(txn.transaction_id()),
            None => {}
        }
    }

    pub(super) fn expects_any(&self) -> bool {
        !self.expected.is_empty()
    }

    /// Whether a first step must stay on this node. All tries of an id do so for the `lifetime` of a transaction.
    pub(super) fn expects(&mut self, retry: &Retry, now: Duration, lifetime: Duration) -> bool {
        self.expected.retain(|(expected, since)| match expected {
            Retry::Id(_) => now < *since + lifetime,
            Retry::Connection(..) => now < *since + RETRIED_WITHIN,
        });
        let found = self.expected.iter().position(|(expected, _)| expected == retry);
        if let (Some(place), Retry::Connection(..)) = (found, retry) {
            self.expected.remove(place);
        }
        found.is_some()
    }

    /// An id for [`send_retry_to_nodes`].
    pub(crate) fn take_untold(&mut self) -> Option<TransactionId> {
        self.untold.pop()
    }
}

/// Tells the next try of an id to stay on its nodes, wherever it begins.
pub(crate) async fn send_retry_to_nodes(task: &Task, id: TransactionId) {
    if let Err(failure) = notes::abort(task, id, Way::OnNodes.into()).await {
        let why = failure.detail;
        tracing::warn!(
            event = "token.retry_not_told",
            "cannot tell the retry of an older client's chain to make no token: {why}"
        );
    }
}
