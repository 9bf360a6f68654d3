//! Scan: lists the keys of a range that have a value. The listing is a part of the read set: if it shows one write of a
//! transaction, it shows all writes of that transaction in the range.
//!
//! 1. The store lists the first keys of the range. If the store cannot list keys, the version index does it, as long as it holds
//!    all of them.
//! 2. The node reads these keys like those of one get, together with the transaction's own writes in the range.
//! 3. A chosen commit may have written further keys in the range, which the store's list did not have yet. Then the node reads
//!    these keys, too.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::Reads;
use super::get::Get;
use super::store_results::ReadContinuation;
use crate::effect::{ClientReply, ReadValue};
use crate::event::RequestId;
use crate::replication::Replication;
use crate::transactions::Transactions;
use crate::{Now, Refusal, StoreRequest, Turn};
use aft_core::{AttemptId, Commit, Key, KeyRange, ReadSet};
use aft_storage::KeyPage;

/// One page of a listing.
#[derive(Debug, Clone)]
pub(crate) struct Scan {
    /// The keys of interest. When the store has listed the first ones, the range ends with the last of them.
    range: KeyRange,
    /// Most keys that the store lists.
    keys_max: usize,
    with_values: bool,
    /// The keys that the store itself has listed, in order. Only kept in a scan without values.
    stored: Vec<Key>,
    /// The key after which the next page begins. `None`: this is the last page.
    next: Option<Key>,
}

impl Scan {
    pub(crate) fn new(range: KeyRange, keys_max: usize, with_values: bool) -> Self {
        Self { range, keys_max, with_values, stored: Vec::new(), next: None }
    }

    /// Whether the scan must fetch the value that `commit` wrote for `key`.
    ///
    /// An old commit may name a key that was deleted later and has left the store. Only the missing value shows this.
    pub(super) fn needs_value(
        &self,
        now: Now,
        replication: &Replication,
        key: &Key,
        commit: &Commit,
    ) -> bool {
        self.with_values
            || (replication.may_have_forgotten_keys(now, commit)
                && self.stored.binary_search(key).is_err())
    }

    /// The answer to the client.
    pub(super) fn reply(self, keys: Vec<Key>, mut values: Vec<ReadValue>) -> ClientReply {
        if !self.with_values {
            values.iter_mut().flat_map(|read| &mut read.value).for_each(Bytes::clear);
        }
        ClientReply::Listed { keys: keys.into_iter().zip(values).collect(), next: self.next }
    }
}

impl Reads {
    /// Handles a client's request for a page of keys.
    pub(crate) fn scan(
        &mut self,
        turn: &mut Turn<'_>,
        txns: &mut Transactions,
        request_id: RequestId,
        txn: Option<AttemptId>,
        scan: Scan,
    ) {
        let index = txns.replication.index();
        let known = index.first_keys(&scan.range, scan.keys_max.max(1));
        if !self.config.lists_keys && known.is_none() {
            return turn.reply(request_id, ClientReply::Refused(Refusal::NotListed));
        }
        let get = match self.admit(turn, txns, request_id, txn, Vec::new()) {
            Ok(get) => get,
            Err(why) => return turn.reply(request_id, ClientReply::Refused(why)),
        };
        let get = Get { scan: Some(Box::new(scan)), ..get };
        match known {
            Some((keys, end)) => self.keys_listed(turn, txns, get, KeyPage { keys, end }),
            None => self.list(turn, get),
        }
    }

    /// Asks the store for the keys of a scan.
    fn list(&mut self, turn: &mut Turn<'_>, get: Get) {
        let Some(scan) = &get.scan else { return };
        let request = StoreRequest::Keys(scan.range.clone(), scan.keys_max);
        let within = Some(self.config.time_left(turn.now, get.asked_at));
        self.store_ops.send(turn, request, ReadContinuation::Keys { get }, within);
    }

    /// Reads the keys that the store has listed.
    pub(super) fn keys_listed(
        &mut self,
        turn: &mut Turn<'_>,
        txns: &mut Transactions,
        mut get: Get,
        page: KeyPage,
    ) {
        let Some(scan) = &mut get.scan else { return };
        if !page.end {
            scan.next = page.keys.last().cloned();
            scan.range.up_to.clone_from(&scan.next);
        }
        if self.config.lists_keys && !scan.with_values {
            scan.stored.clone_from(&page.keys);
        }
        let mut keys: BTreeSet<_> = page.keys.into_iter().collect();
        if let Some(attempt) = get.txn.as_ref().and_then(|txn| txns.attempts.get(txn)) {
            let range = &scan.range;
            let written = attempt.writes.keys().chain(attempt.branch_clock.held.keys());
            keys.extend(written.filter(|key| range.contains(key)).cloned());
            keys.extend(attempt.reads.bound_in(range));
        }
        get.keys = keys.into_iter().collect();
        self.choose(turn, txns, get);
    }

    /// Keys of the listed range that the transaction must be able to read, because of commits that the scan has chosen. The
    /// store's list did not have them yet.
    pub(super) fn unlisted(get: &Get, reads: &ReadSet) -> Vec<Key> {
        let Some(scan) = &get.scan else { return Vec::new() };
        let mut bound = reads.bound_in(&scan.range);
        bound.retain(|key| get.keys.binary_search(key).is_err());
        bound.sort_unstable();
        bound.dedup();
        bound
    }

    /// Notes in the read set that the transaction knows all keys of the range.
    pub(super) fn note_listed(txns: &mut Transactions, get: &Get) {
        if let (Some(scan), Some(txn)) = (&get.scan, &get.txn)
            && let Some(attempt) = txns.attempts.get_mut(txn)
        {
            attempt.reads.note_listed(scan.range.clone());
        }
    }
}
