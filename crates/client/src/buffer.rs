//! The writes of a transaction that wait for its next request.

use aft_api::v1::{self, step::Step};
use tokio::time::Instant;

/// The most keys in a buffer.
const KEYS_MAX: u64 = 256;
/// The most bytes in a buffer.
const BYTES_MAX: u64 = 256 << 10;

#[derive(Default)]
pub(crate) struct Buffer {
    /// Each write with the time of its call.
    steps: Vec<(Step, Instant)>,
    keys: u64,
    bytes: u64,
}

impl Buffer {
    /// Whether one request can take the buffer and this step. A value above the sidecar's limit never fits, so its put fails.
    pub(crate) fn fits(&self, step: &Step, limits: Option<&v1::LimitsResponse>) -> bool {
        let (keys_max, bytes_max) = limits.map_or((u64::MAX, u64::MAX), |limits| {
            (limits.keys_max, limits.value_bytes_max.min(limits.message_bytes_max / 2))
        });
        self.keys + keys_in(step) <= keys_max.min(KEYS_MAX)
            && self.bytes + step.encoded_len() as u64 <= bytes_max.min(BYTES_MAX)
    }

    pub(crate) fn push(&mut self, step: Step) {
        self.keys += keys_in(&step);
        self.bytes += step.encoded_len() as u64;
        self.steps.push((step, Instant::now()));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.steps.is_empty()
    }

    /// The writes as a request names them now.
    pub(crate) fn steps(&self) -> impl Iterator<Item = Step> {
        self.steps.iter().cloned().map(|(mut step, at)| {
            if let Step::Put(put) = &mut step {
                let waited_ms = u64::try_from(at.elapsed().as_millis()).unwrap_or(u64::MAX);
                put.changes.iter_mut().for_each(|change| age(change, waited_ms));
            }
            step
        })
    }
}

/// A lifetime counts from the call, and not from the request.
fn age(change: &mut v1::Change, waited_ms: u64) {
    match change.ttl_ms {
        0 => {}
        ttl_ms if ttl_ms <= waited_ms && !change.keep_ttl => {
            let key = std::mem::take(&mut change.key);
            *change = v1::Change { key, deletes: true, ..v1::Change::default() };
        }
        ttl_ms => change.ttl_ms = ttl_ms.saturating_sub(waited_ms).max(1),
    }
}

fn keys_in(step: &Step) -> u64 {
    match step {
        Step::Get(get) => get.keys.len() as u64,
        Step::Put(put) => put.changes.len().max(1) as u64,
        _ => 1,
    }
}
