//! Scan: lists the keys of a range that have a value. The listing is a part of the read set: if it shows one write of a
//! transaction, it shows all writes of that transaction in the range.
//!
//! 1. The store lists the first keys of the range. If the store cannot list keys, the version index does it, as long as it holds
//!    all of them. The list has deleted keys, too. As long as it has no other keys, the node asks for more.
//! 2. The node reads these keys like those of one get, together with the transaction's own writes in the range.
//! 3. A chosen commit may have written further keys in the range, which the store's list did not have yet. Then the node reads
//!    these keys, too.
//!
//! All lists of keys here are in the order of the scan. In reverse, the first key is the greatest one.

use std::sync::Arc;

use bytes::Bytes;

use super::Reads;
use super::choice::Chosen;
use super::get::{Get, Reading};
use super::scan_range::ScanRange;
use super::store_results::ReadContinuation;
use crate::effect::{ClientReply, ReadValue};
use crate::event::RequestId;
use crate::replication::Replication;
use crate::transactions::Transactions;
use crate::{Now, Refusal, Turn};
use aft_core::{AttemptId, Commit, Key, ReadSet};
use aft_storage::{KeyPage, LatestPage};

/// A page ends after this number of keys without a value. The node reads a page in one step, and other requests wait.
const DELETED_MAX: usize = 16_384;
/// Most keys that one further request to the store lists.
const LISTED_AT_ONCE: usize = 4_096;
/// Each further request makes the list this many times as long.
const GROWTH: usize = 8;

/// One page of a listing.
#[derive(Debug, Clone)]
pub(crate) struct Scan {
    /// The keys of interest. When the store has listed the first ones, the range ends with the last of them.
    range: ScanRange,
    /// Most keys with a value in the page.
    keys_max: usize,
    with_values: bool,
    /// The state of step 1. `None` when the keys of the page are fixed.
    listing: Option<Listing>,
    /// The keys that the store itself has listed, in order. Only kept in a scan without values.
    stored: Vec<Key>,
    /// The key behind which the next page continues. `None`: this is the last page.
    next: Option<Key>,
}

/// How far the store has listed the range of a scan.
#[derive(Debug, Clone, Copy, Default)]
struct Listing {
    /// Number of keys at the head of the list whose latest versions are known.
    looked_up: usize,
    /// Whether the range has no further keys.
    is_at_end: bool,
}

impl Scan {
    pub(crate) fn new(range: ScanRange, keys_max: usize, with_values: bool) -> Self {
        let (keys_max, listing) = (keys_max.max(1), Some(Listing::default()));
        Self { range, keys_max, with_values, listing, stored: Vec::new(), next: None }
    }

    pub(super) fn range(&self) -> &ScanRange {
        &self.range
    }

    /// Whether a later page of the same listing may have this key.
    pub(super) fn may_reach_later(&self, key: &Key) -> bool {
        let is_ahead = self.next.as_ref().is_some_and(|last| self.range.order(key, last).is_gt());
        is_ahead && key.as_str().starts_with(self.range.prefix())
    }

    /// Whether the keys of the page are not fixed yet.
    pub(super) fn is_listing(&self) -> bool {
        self.listing.is_some()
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
                && !self.range.is_among(&self.stored, key))
    }

    /// Lets the page end with `last`.
    fn end_at(&mut self, last: &Key) {
        self.next = Some(last.clone());
        self.range.end_at(last.clone());
    }

    /// The answer to the client.
    pub(super) fn reply(self, keys: Vec<Key>, mut values: Vec<ReadValue>) -> ClientReply {
        if !self.with_values {
            values.iter_mut().flat_map(|read| &mut read.value).for_each(Bytes::clear);
        }
        let (mut keys, mut next): (Vec<_>, _) = (keys.into_iter().zip(values).collect(), self.next);
        // The transaction's own writes and earlier reads can add keys to those that the store has listed.
        let living = keys.iter().enumerate().filter(|(_, (_, read))| read.value.is_some());
        if let Some(surplus) = living.map(|(place, _)| place).nth(self.keys_max) {
            keys.truncate(surplus);
            next = keys.last().map(|(key, _)| key.clone());
        }
        ClientReply::Listed { keys, next }
    }
}

impl Get {
    fn add_listed(&mut self, mut page: KeyPage) {
        if let Some(Scan { range, listing: Some(listing), .. }) = self.scan.as_deref_mut() {
            range.trim(&mut page);
            listing.is_at_end = page.end;
        }
        self.keys.extend(page.keys);
        self.evidence.of_page = None;
    }

    /// Shortens the page of a scan that has room only for the first `fetched` of the `wanted` values.
    pub(super) fn end_page_early(&mut self, wanted: &[(Key, Arc<Commit>)], fetched: usize) {
        let Some(scan) = self.scan.as_mut().filter(|_| fetched < wanted.len()) else { return };
        let mut keys = wanted.iter().take(fetched).map(|(key, _)| key);
        if let Some(last) = keys.rfind(|key| scan.range.contains(key)) {
            scan.end_at(last);
            self.keys.retain(|key| scan.range.order(key, last).is_le());
        }
    }

    /// Puts the keys of a scan into its order, each key once.
    pub(super) fn sort_page(&mut self) {
        let Some(scan) = &self.scan else { return };
        self.keys.sort_by(|one, other| scan.range.order(one, other));
        self.keys.dedup();
    }
}

impl Reading {
    /// Shortens a page whose versions are chosen, so that it ends before the key at `place`. Fails if that hides
    /// [news](Reads::hidden_news).
    pub(super) fn end_page_before(
        &mut self,
        txns: &Transactions,
        place: usize,
    ) -> Result<(), Refusal> {
        let mut hidden = self.keys.split_off(place.min(self.keys.len()));
        hidden.sort_unstable();
        if let (Some(scan), Some(last)) = (&mut self.scan, self.keys.last()) {
            scan.end_at(last);
        }
        let attempt = self.txn.as_ref().and_then(|txn| txns.attempts.get(txn));
        let mut appeared = attempt.into_iter().flat_map(|attempt| attempt.reads.appeared());
        match appeared.find(|key| hidden.binary_search(*key).is_ok()) {
            Some(key) => Err(Refusal::NoConsistentVersion(key.clone())),
            None => Ok(()),
        }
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
        match self.admit(turn, txns, request_id, txn, Vec::new()) {
            Ok(mut get) => {
                let wanted = scan.keys_max;
                get.scan = Some(Box::new(scan));
                self.list(turn, txns, get, wanted);
            }
            Err(why) => turn.reply(request_id, ClientReply::Refused(why)),
        }
    }

    /// Lists further keys of a scan, at most `wanted`.
    fn list(&mut self, turn: &mut Turn<'_>, txns: &mut Transactions, get: Get, wanted: usize) {
        let Some(Scan { range, .. }) = get.scan.as_deref() else { return };
        let mut rest = range.clone();
        if let Some(last) = get.keys.last() {
            rest.continue_behind(last.clone());
        }
        match rest.page_of(txns.replication.index(), wanted) {
            Some(page) => self.keys_listed(turn, txns, get, page),
            None if self.config.lists_keys => {
                let within = Some(self.config.time_left(turn.now, get.asked_at));
                let request = match self.config.mode().looks_up_each_read() {
                    true => rest.request_with_versions(wanted, self.config.room_for_values()),
                    false => rest.request(wanted),
                };
                self.store_ops.send(turn, request, ReadContinuation::Keys { get }, within);
            }
            None => turn.reply(get.request_id, ClientReply::Refused(Refusal::NotListed)),
        }
    }

    /// Continues a scan with the keys that the store has listed.
    pub(super) fn keys_listed(
        &mut self,
        turn: &mut Turn<'_>,
        txns: &mut Transactions,
        mut get: Get,
        page: KeyPage,
    ) {
        get.add_listed(page);
        self.choose(turn, txns, get);
    }

    /// The same for a page that brings latest versions.
    pub(super) fn page_read(
        &mut self,
        turn: &mut Turn<'_>,
        txns: &mut Transactions,
        mut get: Get,
        LatestPage { page, latest }: LatestPage,
    ) {
        let listed_before = get.keys.len();
        get.add_listed(page);
        if listed_before == 0 {
            let mut surveys = latest.iter().flatten().filter_map(|one| one.commit.survey());
            get.evidence.of_page = surveys.next().cloned();
        }
        let asked: Vec<_> =
            get.keys.iter().skip(listed_before).take(latest.len()).cloned().collect();
        self.latest_versions_brought(turn, txns, get, asked, latest);
    }

    /// Decides where the page of a scan ends, or asks the store for what the decision needs.
    pub(super) fn fill_page(&mut self, turn: &mut Turn<'_>, txns: &mut Transactions, mut get: Get) {
        let Some(&Scan { listing: Some(listing), keys_max, .. }) = get.scan.as_deref() else {
            return;
        };
        let new = get.keys.get(listing.looked_up..).unwrap_or_default();
        let is_unknown = |key: &&Key| {
            txns.replication.lacks_latest_version(turn.now.elapsed, key)
                && !get.latest_versions.contains_key(*key)
        };
        let unknown: Vec<_> = new.iter().filter(is_unknown).cloned().collect();
        if !unknown.is_empty() {
            return self.look_up_latest_versions(turn, txns, get, unknown);
        }
        // A key that had no value a moment ago may have one by now.
        let places = get.keys.iter().enumerate();
        let living = places.filter(|(_, key)| is_living(txns, &get, key)).map(|(place, _)| place);
        let living: Vec<_> = living.take(keys_max).collect();
        let listed = get.keys.len();
        // The other steps of the scan need time, too.
        let has_time = turn.now.elapsed < get.asked_at + self.config.request_timeout / 4;
        if living.is_empty() && !listing.is_at_end && listed < DELETED_MAX && has_time {
            if let Some(scan) = &mut get.scan {
                scan.listing = Some(Listing { looked_up: listed, ..listing });
            }
            return self.list(turn, txns, get, (listed * (GROWTH - 1)).clamp(1, LISTED_AT_ONCE));
        }
        get.keys.truncate(living.get(keys_max - 1).map_or(listed, |last| last + 1));
        let is_last = listing.is_at_end && get.keys.len() == listed;
        self.read_page(turn, txns, get, is_last);
    }

    /// Reads the listed keys of a page.
    fn read_page(
        &mut self,
        turn: &mut Turn<'_>,
        txns: &mut Transactions,
        mut get: Get,
        is_last: bool,
    ) {
        let Some(scan) = &mut get.scan else { return };
        scan.listing = None;
        if let Some(last) = get.keys.last().filter(|_| !is_last) {
            scan.end_at(last);
        }
        if self.config.lists_keys && !scan.with_values {
            scan.stored.clone_from(&get.keys);
        }
        if let Some(attempt) = get.txn.as_ref().and_then(|txn| txns.attempts.get(txn)) {
            let range = &scan.range;
            let written = attempt.writes.keys().chain(attempt.branch_clock.held.keys());
            get.keys.extend(written.filter(|key| range.contains(key)).cloned());
            get.keys.extend(bound_in(&attempt.reads, range));
        }
        get.sort_page();
        self.choose(turn, txns, get);
    }

    /// A key that the client knows as missing, that the scan has read with a value, and that the page has no room for. The client
    /// would see the other writes of that commit, and not this one.
    pub(super) fn hidden_news(txns: &Transactions, get: &Get, chosen: &[Chosen]) -> Option<Key> {
        let (scan, attempt) = (get.scan.as_ref()?, txns.attempts.get(get.txn.as_ref()?)?);
        let mut living = get.keys.iter().zip(chosen).filter(|(_, chosen)| chosen.has_value());
        let (first_hidden, _) = living.nth(scan.keys_max)?;
        let is_hidden =
            |key: &&Key| scan.range.order(key, first_hidden).is_ge() && scan.range.contains(key);
        attempt.reads.appeared().find(is_hidden).cloned()
    }

    /// Keys of the listed range that the transaction must be able to read, because of commits that the scan has chosen. The
    /// store's list did not have them yet.
    pub(super) fn unlisted(get: &Get, reads: &ReadSet) -> Vec<Key> {
        let Some(scan) = &get.scan else { return Vec::new() };
        let mut bound = bound_in(reads, &scan.range);
        bound.retain(|key| !scan.range.is_among(&get.keys, key));
        bound.sort_unstable();
        bound.dedup();
        bound
    }
}

/// The keys of a range that must have a value for a transaction, because of its earlier reads.
fn bound_in(reads: &ReadSet, range: &ScanRange) -> Vec<Key> {
    range.parts().iter().flat_map(|part| reads.bound_in(part)).collect()
}

/// Whether a scan will probably find a value for `key`. Only the choice of a version tells for sure.
fn is_living(txns: &Transactions, get: &Get, key: &Key) -> bool {
    if let Some(attempt) = get.txn.as_ref().and_then(|txn| txns.attempts.get(txn)) {
        if attempt.branch_clock.holder(key).is_some() {
            return true;
        }
        if let Some(write) = attempt.writes.get(key) {
            return get.as_of < write.expires;
        }
        if attempt.reads.pinned(key).is_some() {
            return attempt.reads.has_value(key);
        }
    }
    let newest = txns.replication.index().known(key).versions.last();
    newest.is_some_and(|commit| commit.has_value(key, get.as_of))
}
