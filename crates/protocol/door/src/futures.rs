//! The future of a call without writes. Nothing must be atomic with it, so on Anna it is one plain write.

use bytes::Bytes;

use crate::failure::{invalid, refused};
use crate::plan::Target;
use crate::steps::Step;
use crate::task::{Shared, Task, failure_in};
use aft_api::v1::Failure;
use aft_core::Key;
use aft_node::{ClientReply, Event};
use aft_wire::lattice::Lattice;

/// All copies of a future have the same value. Any other write of its key is later.
const TIMESTAMP: u64 = 1;

/// The target of a request that says `is_future`. It stays an ordinary put if a plain value cannot serve.
pub(crate) fn target(target: &Target, steps: &[Step], shared: &Shared) -> Result<Target, Failure> {
    let write = match (target, steps) {
        (Target::Lone, [step]) => step.only_value().filter(|(key, _)| key.is_future()),
        _ => None,
    };
    let Some((key, value)) = write else {
        let why = "is_future needs a request with only one put of a value without a lifetime, under a UUID whose third group is 8af7";
        return Err(invalid("future", why));
    };
    // Anna reads an empty value as missing.
    let fits = (1..=shared.node.value_bytes_max).contains(&value.len());
    Ok(match shared.node.plain_keys && fits {
        true => Target::Future(key.clone(), value.clone()),
        false => Target::Lone,
    })
}

pub(crate) async fn write(task: &Task, key: &Key, value: &Bytes) -> Result<(), Failure> {
    let lattice = Lattice::Lww { timestamp: TIMESTAMP, value: value.clone() };
    let values = vec![(key.clone(), lattice.kind(), lattice.to_payload())];
    match task.ask(|request_id| Event::Merge { request_id, values }).await? {
        ClientReply::Written(results) => {
            results.iter().try_for_each(|result| result.as_ref().copied().map_err(refused))
        }
        other => Err(failure_in(other)),
    }
}
