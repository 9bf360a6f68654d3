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
use aft_node::{Lifetime, NewValue, ReadValue};

/// Keys share this number of slots for requests, so that the store gets no further name for each key.
const SLOTS: u64 = 1_024;
/// A request outlasts a few rounds of its commit by this time, in which the other sidecars hear of it.
const SPREAD_TIME: Duration = Duration::from_secs(1);
const ROUNDS_OF_REQUEST: u32 = 3;
const POLL_EACH: Duration = Duration::from_millis(10);

/// The precedence of one commit.
pub(super) struct Precedence {
    slots: Vec<Key>,
    /// The request of a dead sidecar must leave this commit time for its rounds.
    yields_until: Duration,
    /// The value of this commit's request. Older requests have smaller values.
    own_request: Option<Bytes>,
    /// Whether the last read has found that request in all slots.
    holds_slots: bool,
    /// When the last read began.
    pub(super) read_at: Duration,
}

impl Precedence {
    pub(super) fn new(keys: &[Key], yields_until: Duration) -> Self {
        let numbers: BTreeSet<_> =
            keys.iter().map(|key| xxh3_64(key.as_str().as_bytes()) % SLOTS).collect();
        let slots = numbers
            .iter()
            .filter_map(|number| Key::parse(&format!("{TOKENS}precedence/{number}")).ok())
            .collect();
        Self { slots, yields_until, own_request: None, holds_slots: false, read_at: Duration::ZERO }
    }

    /// Reads the newest values of the keys, when no other commit has precedence.
    pub(super) async fn read(
        &mut self,
        task: &Task,
        keys: Vec<Key>,
    ) -> Result<Vec<ReadValue>, Failure> {
        loop {
            let reader = task.with_new_deadline();
            self.read_at = reader.asked_at;
            let mut reads = match reader.get(None, [&keys[..], &self.slots].concat()).await {
                // The store has lost a request.
                Err(failure) if failure.key.starts_with(TOKENS) => {
                    return reader.get(None, keys).await;
                }
                reads => reads?,
            };
            let slots = reads.split_off(keys.len());
            self.holds_slots = self.own_request.is_some()
                && slots.iter().all(|slot| slot.value == self.own_request);
            let must_yield = slots
                .iter()
                .filter_map(|slot| slot.value.as_ref())
                .any(|request| self.yields_to(request));
            let now = task.now().elapsed;
            if !must_yield || now >= self.yields_until {
                return Ok(reads);
            }
            task.wait(now + POLL_EACH, |_| false).await;
        }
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
        let writes = self.slots.iter().map(|slot| (slot.clone(), value.clone())).collect();
        if let Err(failure) = task.with_new_deadline().put(None, writes).await {
            let why = failure.detail;
            tracing::warn!(
                event = "addition.precedence_not_stored",
                "additions to a busy key may take longer: {why}"
            );
        }
    }
}
