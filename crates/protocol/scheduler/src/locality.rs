//! The policy `locality`: a function prefers the executor that last had the same reference, and so may still have its value.

use aft_calls::{Value, key_digest};
use aft_core::Map;

use crate::cluster::ExecutorId;

/// The scheduler cannot read pickles, but that of a reference has this name, and equal references have equal bytes.
const REFERENCE: &[u8] = b"cloudburst.shared.reference";
/// A larger argument is mostly data.
const ARGUMENT_BYTES_MAX: usize = 1_024;
const REFERENCES_MAX: usize = 100_000;

#[derive(Default)]
pub(crate) struct Locality(Map<u64, ExecutorId>);

impl Locality {
    pub(crate) fn executor_for(&self, arguments: &[Value]) -> Option<ExecutorId> {
        references_in(arguments).find_map(|digest| self.0.get(&digest).copied())
    }

    pub(crate) fn note(&mut self, arguments: &[Value], executor: ExecutorId) {
        if self.0.len() >= REFERENCES_MAX {
            self.0.clear();
        }
        self.0.extend(references_in(arguments).map(|digest| (digest, executor)));
    }
}

pub(crate) fn has_references(arguments: &[Value]) -> bool {
    references_in(arguments).next().is_some()
}

fn references_in(arguments: &[Value]) -> impl Iterator<Item = u64> {
    let bodies = arguments.iter().map(|value| &value.body);
    bodies
        .filter(|body| body.len() <= ARGUMENT_BYTES_MAX)
        .filter(|body| body.windows(REFERENCE.len()).any(|part| part == REFERENCE))
        .map(|body| key_digest(&String::from_utf8_lossy(body)))
}
