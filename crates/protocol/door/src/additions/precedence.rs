//! Lets a commit that keeps losing its rounds go first. A large or distant commit could otherwise never pass a quick sidecar.
//!
//! The loser writes a *request for precedence* into the store. Each round reads these requests together with its keys, and waits
//! while it finds one. Only progress rests on that: the guards alone keep the sums right.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use crate::task::Task;
use aft_api::reserved::TOKENS;
use aft_api::v1::Failure;
use aft_core::Key;
use aft_node::{Lifetime, NewValue, ReadValue, ValueSource};

/// Keys share this number of slots for requests, so that the store gets no further name for each key.
const SLOTS: u64 = 1_024;
/// A request outlasts a few rounds of its commit by this time, in which the other sidecars hear of it.
const SPREAD_TIME: Duration = Duration::from_secs(1);
const ROUNDS_OF_REQUEST: u32 = 3;
const POLL_EACH: Duration = Duration::from_millis(10);

/// The precedence of one commit.
#[derive(Default)]
pub(super) struct Precedence {
    /// The request of a dead sidecar must leave this commit time for its rounds.
    yields_until: Duration,
    /// When the last read began, and the version that it has found of each key.
    pub(super) read_at: Duration,
    last_sources: Vec<ValueSource>,
    /// The slots for this commit's request. Those of quiet keys stay free for the other keys that share them.
    wanted_slots: BTreeSet<Key>,
    /// The value of this commit's request. Older requests have smaller values.
    own_request: Option<Bytes>,
    /// Whether the last read has found that request in all wanted slots.
    holds_slots: bool,
}

fn slot_of(key: &Key) -> Option<Key> {
    Key::parse(&format!("{TOKENS}precedence/{}", xxh3_64(key.as_str().as_bytes()) % SLOTS)).ok()
}

impl Precedence {
    pub(super) fn new(yields_until: Duration) -> Self {
        Self { yields_until, ..Self::default() }
    }

    /// Reads the newest values of the commit's keys, when no other commit has precedence.
    pub(super) async fn read(
        &mut self,
        task: &Task,
        keys: Vec<Key>,
    ) -> Result<Vec<ReadValue>, Failure> {
        let slots: BTreeSet<_> = keys.iter().filter_map(slot_of).collect();
        loop {
            let reader = task.with_new_deadline();
            self.read_at = reader.asked_at;
            let mut reads =
                match reader.get(None, keys.iter().chain(&slots).cloned().collect()).await {
                    // The store has lost a request.
                    Err(failure) if failure.key.starts_with(TOKENS) => {
                        return reader.get(None, keys).await;
                    }
                    reads => reads?,
                };
            let requests: Vec<_> = reads.drain(keys.len()..).map(|read| read.value).collect();
            let now = task.now().elapsed;
            if now < self.yields_until
                && requests.iter().flatten().any(|request| self.yields_to(request))
            {
                task.wait(now + POLL_EACH, |_| false).await;
                continue;
            }
            self.want_slots_of_busy_keys(&keys, &reads);
            let mut wanted =
                slots.iter().zip(&requests).filter(|(slot, _)| self.wanted_slots.contains(*slot));
            self.holds_slots =
                wanted.all(|(_, request)| request.is_some() && *request == self.own_request);
            return Ok(reads);
        }
    }

    fn want_slots_of_busy_keys(&mut self, keys: &[Key], reads: &[ReadValue]) {
        let before = self.wanted_slots.len();
        let compared = keys.iter().zip(reads).zip(&self.last_sources);
        let changed = compared.filter(|((_, read), last)| read.source != **last);
        self.wanted_slots.extend(changed.filter_map(|((key, _), _)| slot_of(key)));
        // Rivals that change other keys in each round would always be one step ahead.
        if self.own_request.is_some() && self.wanted_slots.len() > before {
            self.wanted_slots.extend(keys.iter().filter_map(slot_of));
        }
        self.last_sources = reads.iter().map(|read| read.source.clone()).collect();
    }

    /// Of two losers, the older one goes first. So no two wait for each other.
    fn yields_to(&self, request: &Bytes) -> bool {
        self.own_request.as_ref().is_none_or(|own| request < own)
    }

    /// Asks the other sidecars to wait, unless this commit's request still stands.
    pub(super) async fn request(&mut self, task: &Task, round_time: Duration) {
        if self.holds_slots {
            return;
        }
        let value = self.own_request.get_or_insert_with(|| {
            let wall_ns = task.now().wall_ns;
            [wall_ns, task.state().random.u64(..)].map(u64::to_be_bytes).concat().into()
        });
        let lifetime = Lifetime::For(SPREAD_TIME + round_time * ROUNDS_OF_REQUEST);
        let request = NewValue { value: value.clone(), lifetime };
        self.write(task, request).await;
    }

    /// Lets the other sidecars go on.
    pub(super) async fn release(self, task: &Task) {
        if self.own_request.is_some() {
            self.write(task, NewValue::DELETION).await;
        }
    }

    async fn write(&self, task: &Task, value: NewValue) {
        let writes = self.wanted_slots.iter().map(|slot| (slot.clone(), value.clone())).collect();
        if let Err(failure) = task.with_new_deadline().put(None, writes).await {
            let why = failure.detail;
            tracing::warn!(
                event = "addition.precedence_not_stored",
                "additions to a busy key may take longer: {why}"
            );
        }
    }
}
