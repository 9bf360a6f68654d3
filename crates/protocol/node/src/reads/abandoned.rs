//! Lets a slow fetch outlast its get.
//!
//! A get has a deadline, and a large value on a slow link needs longer. If the fetch ended with the get, each get would begin the
//! transfer anew, and none would finish it. So the node keeps the open request as an *abandoned* fetch. Later fetches of the same
//! value wait for it, and its values enter the cache.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::Reads;
use super::budget::FetchId;
use super::store_results::ReadContinuation;
use crate::event::{OpId, StoreResult};
use crate::replication::Replication;
use crate::store_ops::StoreOp;
use crate::transactions::Transactions;
use crate::{StoreRequest, Turn};
use aft_core::{Key, Version};
use aft_storage::sizes;

/// A fetch whose get has ended. It keeps its part of the budget until the store answers.
#[derive(Debug)]
pub(crate) struct Abandoned {
    id: FetchId,
    /// The unsent requests of the fetches that wait for this one.
    followers: Vec<OpId>,
}

impl Reads {
    /// Handles the deadline of the client request behind a store request.
    pub(crate) fn deadline_passed(
        &mut self,
        turn: &mut Turn<'_>,
        replication: &mut Replication,
        id: OpId,
    ) {
        let Some(op) = self.store_ops.get_mut(id) else { return };
        let (ReadContinuation::Fetch(fetch), StoreRequest::Versions(wanted, _)) =
            (&op.continuation, &op.request)
        else {
            return self.give_up(turn, replication, id);
        };
        // After a failure, the request may be waiting for its repetition, and no result would come.
        let is_at_store =
            op.failures == 0 && !fetch.is_follower && !self.budget.is_waiting(fetch.id);
        let is_of_use = |first: &&(Key, Version)| {
            is_at_store && fetch.then.takes_cached_values() && !self.abandoned.contains_key(*first)
        };
        let Some(first) = wanted.first().filter(is_of_use).cloned() else {
            return self.give_up(turn, replication, id);
        };
        let request_id = fetch.then.request_id();
        op.continuation =
            ReadContinuation::Abandoned(Abandoned { id: fetch.id, followers: Vec::new() });
        self.abandoned.insert(first, id);
        if let Some(request_id) = request_id {
            self.get_failed(turn, request_id, None);
        }
    }

    /// The abandoned fetch that begins with the same version.
    pub(super) fn abandoned_for(&self, wanted: &[(Key, Version)]) -> Option<OpId> {
        self.abandoned.get(wanted.first()?).copied()
    }

    /// Lets an unsent request wait for an abandoned fetch.
    pub(super) fn follow(&mut self, abandoned: OpId, follower: OpId) {
        if let Some(StoreOp { continuation: ReadContinuation::Abandoned(fetch), .. }) =
            self.store_ops.get_mut(abandoned)
        {
            fetch.followers.push(follower);
        }
    }

    pub(super) fn is_abandoned(&self, id: OpId) -> bool {
        let op = self.store_ops.get(id);
        op.is_some_and(|op| matches!(op.continuation, ReadContinuation::Abandoned(_)))
    }

    /// Handles the result of an abandoned fetch. After a failure, each follower asks the store itself.
    pub(super) fn abandoned_ended(
        &mut self,
        turn: &mut Turn<'_>,
        txns: &mut Transactions,
        id: OpId,
        result: StoreResult,
    ) {
        let Some(StoreOp {
            continuation: ReadContinuation::Abandoned(fetch),
            request: StoreRequest::Versions(asked, _),
            ..
        }) = self.store_ops.close(turn, id)
        else {
            return;
        };
        let values = match result {
            StoreResult::Versions(Ok(values)) => values,
            _ => Vec::new(),
        };
        self.end_abandoned(turn, id, &fetch, sizes::total(&values));
        txns.replication.cache_fetched(&asked, &values);
        // The cache may be too small for the values.
        let arrived: BTreeMap<_, _> = asked.into_iter().zip(values).collect();
        for follower in fetch.followers {
            self.resume(turn, txns, follower, &arrived);
        }
    }

    /// Forgets an abandoned fetch that has ended with `bytes` of values.
    pub(super) fn end_abandoned(
        &mut self,
        turn: &mut Turn<'_>,
        id: OpId,
        fetch: &Abandoned,
        bytes: usize,
    ) {
        self.abandoned.retain(|_, op| *op != id);
        self.free_budget(turn, fetch.id, bytes);
    }

    fn resume(
        &mut self,
        turn: &mut Turn<'_>,
        txns: &mut Transactions,
        follower: OpId,
        arrived: &BTreeMap<(Key, Version), Option<Bytes>>,
    ) {
        let Some(StoreOp {
            continuation: ReadContinuation::Fetch(mut fetch),
            request: StoreRequest::Versions(mut wanted, _),
            ..
        }) = self.store_ops.close(turn, follower)
        else {
            return;
        };
        // A version that the store lacked may have arrived there before the follower began.
        let there = wanted.iter().map_while(|version| arrived.get(version)?.clone());
        let values: Vec<_> = there.map(Some).collect();
        if values.len() == wanted.len() {
            return self.part_fetched(turn, txns, fetch, wanted, values);
        }
        fetch.add(&mut wanted, values);
        self.ask_for_values(turn, fetch, wanted);
    }
}

impl Replication {
    /// Caches the values of the first of the `asked` versions.
    pub(super) fn cache_fetched(&mut self, asked: &[(Key, Version)], values: &[Option<Bytes>]) {
        for ((key, version), value) in asked.iter().zip(values) {
            if let Some(value) = value {
                self.values.insert(key.clone(), version.clone(), value);
            }
        }
    }
}
