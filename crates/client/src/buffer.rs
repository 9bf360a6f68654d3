//! The writes of a transaction that wait for its next request.

use aft_api::v1::{self, step::Step};

/// The most keys in a buffer.
const KEYS_MAX: u64 = 256;
/// The most bytes in a buffer.
const BYTES_MAX: u64 = 256 << 10;

#[derive(Default)]
pub(crate) struct Buffer {
    pub(crate) steps: Vec<Step>,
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
        self.steps.push(step);
    }
}

fn keys_in(step: &Step) -> u64 {
    match step {
        Step::Get(get) => get.keys.len() as u64,
        Step::Put(put) => put.changes.len().max(1) as u64,
        _ => 1,
    }
}
