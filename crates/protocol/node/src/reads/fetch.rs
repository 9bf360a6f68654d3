//! Fetches values from the store within the [budget](super::budget).
//!
//! The node does not know the sizes of values. So each request has an *allowance* in bytes, and the store returns the first values
//! that fit. The node asks for the rest with a larger allowance, until the fetch has reached its limit. At the limit, the page of a
//! scan ends early, and a get is refused.

use std::time::Duration;

use bytes::Bytes;

use super::Reads;
use super::budget::FetchId;
use super::store_results::ReadContinuation;
use crate::transactions::Transactions;
use crate::{ClientReply, Refusal, StoreRequest, Turn};
use aft_core::{Key, Version};
use aft_storage::sizes;

/// Each further request of a fetch has this many times the allowance of the last one.
const GROWTH: usize = 8;

/// A fetch that is under way.
#[derive(Debug)]
pub(crate) struct Fetch {
    pub(super) id: FetchId,
    /// When the client's request arrived.
    asked_at: Duration,
    /// The values of the first versions.
    found: Vec<Option<Bytes>>,
    /// Size of `found` in bytes.
    held: usize,
    /// The allowance of the open request, in bytes.
    allowance: usize,
    /// Whether the limit of a page applies. It does not if the first value alone exceeds it.
    is_page: bool,
    /// Whether the open request is unsent, and waits for an [abandoned](super::abandoned) fetch.
    pub(super) is_follower: bool,
    /// What happens with the values.
    pub(super) then: ReadContinuation,
}

impl Fetch {
    /// Takes the values of the first of the `asked` versions, and leaves the other versions.
    pub(super) fn add(&mut self, asked: &mut Vec<(Key, Version)>, values: Vec<Option<Bytes>>) {
        asked.drain(..values.len().min(asked.len()));
        self.held += sizes::total(&values);
        self.found.extend(values);
    }
}

impl Reads {
    /// Fetches the values of versions, and goes on with `then`. The versions of a scan must be in the order of the scan.
    pub(super) fn fetch_values(
        &mut self,
        turn: &mut Turn<'_>,
        wanted: Vec<(Key, Version)>,
        asked_at: Duration,
        then: ReadContinuation,
    ) {
        let (id, allowance) = (self.budget.open(), self.budget.first_allowance());
        let is_page = then.is_for_scan();
        let found = Vec::new();
        let fetch =
            Fetch { id, asked_at, found, held: 0, allowance, is_page, is_follower: false, then };
        self.ask_for_values(turn, Box::new(fetch), wanted);
    }

    pub(super) fn ask_for_values(
        &mut self,
        turn: &mut Turn<'_>,
        mut fetch: Box<Fetch>,
        wanted: Vec<(Key, Version)>,
    ) {
        fetch.allowance = fetch.allowance.min(self.room_of(&fetch));
        let (id, held, needed) = (fetch.id, fetch.held, fetch.held + fetch.allowance);
        let within = Some(self.config.time_left(turn.now, fetch.asked_at));
        let abandoned = self.abandoned_for(&wanted).filter(|_| fetch.then.takes_cached_values());
        fetch.is_follower = abandoned.is_some();
        let request = StoreRequest::Versions(wanted, fetch.allowance);
        let continuation = ReadContinuation::Fetch(fetch);
        if let Some(abandoned) = abandoned {
            let op = self.store_ops.open_unsent(turn, request, continuation, within);
            self.follow(abandoned, op);
        } else if self.budget.reserve(id, needed) {
            self.store_ops.send(turn, request, continuation, within);
        } else {
            let op = self.store_ops.open_unsent(turn, request, continuation, within);
            self.budget.wait(id, op, held, needed);
        }
    }

    /// The bytes that a fetch may still read.
    fn room_of(&self, fetch: &Fetch) -> usize {
        let limit = if fetch.is_page { self.config.page_bytes_max } else { self.get_bytes_max() };
        limit.saturating_sub(fetch.held)
    }

    /// Most bytes that a get fetches. The largest value fits, with what a store keeps beside it.
    fn get_bytes_max(&self) -> usize {
        self.config.get_bytes_max.max(self.config.value_bytes_max.saturating_mul(2))
    }

    /// Handles the values of the first of the `asked` versions.
    pub(super) fn part_fetched(
        &mut self,
        turn: &mut Turn<'_>,
        txns: &mut Transactions,
        mut fetch: Box<Fetch>,
        mut asked: Vec<(Key, Version)>,
        values: Vec<Option<Bytes>>,
    ) {
        let mut had_all_room = fetch.allowance >= self.room_of(&fetch);
        let has_progress = !values.is_empty();
        if values.len() < asked.len() && fetch.then.takes_cached_values() {
            // The get may reach its deadline before the last part. The next get then needs only the rest.
            txns.replication.cache_fetched(&asked, &values);
        }
        fetch.add(&mut asked, values);
        if fetch.is_page && had_all_room && fetch.held == 0 {
            // A page has at least one value, however large that is.
            (fetch.is_page, had_all_room) = (false, false);
            asked.truncate(1);
        }
        if !asked.is_empty() && !had_all_room && self.room_of(&fetch) > 0 {
            fetch.allowance = fetch.allowance.saturating_mul(GROWTH);
            if has_progress {
                fetch.allowance = fetch.allowance.min(self.budget.usual_allowance_max());
            }
            self.ask_for_values(turn, fetch, asked);
            return self.admit_fetches(turn);
        }
        self.end_fetch(turn, &fetch);
        if asked.is_empty() || (fetch.held > 0 && fetch.then.is_for_scan()) {
            self.fetched(turn, txns, fetch.then, fetch.found);
        } else if let Some(request_id) = fetch.then.request_id() {
            let why = Refusal::ReplyTooLarge { max: self.get_bytes_max() };
            turn.reply(request_id, ClientReply::Refused(why));
        }
    }

    /// Frees the memory of a fetch for those that wait.
    pub(super) fn end_fetch(&mut self, turn: &mut Turn<'_>, fetch: &Fetch) {
        self.free_budget(turn, fetch.id, fetch.held);
    }

    /// The same for a fetch that has ended with `bytes` of values.
    pub(super) fn free_budget(&mut self, turn: &mut Turn<'_>, id: FetchId, bytes: usize) {
        self.budget.close(id, bytes);
        self.admit_fetches(turn);
    }

    fn admit_fetches(&mut self, turn: &mut Turn<'_>) {
        while let Some(op) = self.budget.admit_next() {
            self.store_ops.send_again(turn, op);
        }
    }
}
