//! Looks at stored objects directly, without requests. For the simulator, whose judge notes each commit at the moment when
//! it takes effect.

use aft_core::{Commit, Outcome, TransactionId};
use aft_storage::codec;
use aft_wire::LogSegment;
use bytes::Bytes;
use prost::Message;

use crate::memory::MemoryService;
use crate::names;
use crate::outcome_record::{OutcomeRecord, ValueLocation};
use crate::service::Request;

/// The transaction id whose outcome this request writes.
pub fn decided_id(request: &Request) -> Option<TransactionId> {
    let (Request::Create { name, .. } | Request::Replace { name, .. }) = request else {
        return None;
    };
    name.starts_with(names::OUTCOMES).then(|| names::outcome_id(name)).flatten()
}

/// The stored outcome of a transaction id.
pub fn outcome(service: &MemoryService, id: &TransactionId) -> Option<Outcome> {
    find(service, id).map(|found| found.outcome)
}

/// The stored values of a commit, in the order of its write set.
pub fn values(service: &MemoryService, commit: &Commit) -> Vec<Option<Bytes>> {
    let found = find(service, &commit.version.writer.transaction_id());
    let value = |key| match found.as_ref()?.value(key) {
        ValueLocation::Inline(value) => Some(value),
        ValueLocation::Missing => None,
        ValueLocation::OutOfLine(names) => {
            let parts: Option<Vec<_>> = names.iter().map(|name| service.get(name)).collect();
            codec::decode_version(key, &commit.version, parts?.concat().into()).ok()
        }
    };
    commit.keys.iter().map(|written| value(&written.key)).collect()
}

/// The names of all segments of the logs. The segment that was written last is the last one.
pub fn segments(service: &MemoryService) -> Vec<String> {
    service.names(names::LOGS)
}

/// Makes a segment of a log unreadable. `entry` selects one of its entries; `None` stands for the whole segment.
pub fn damage_segment(service: &MemoryService, name: &str, entry: Option<usize>) {
    let Some(stored) = service.get(name) else { return };
    let unreadable = vec![0xff; stored.len()];
    let damaged = entry.and_then(|entry| {
        let mut segment = LogSegment::decode(stored).ok()?;
        let entry = entry.checked_rem(segment.records.len())?;
        segment.records.get_mut(entry)?.record = None;
        Some(segment.encode_to_vec())
    });
    service.damage(name, damaged.unwrap_or(unreadable).into());
}

/// The names of the objects that hold the latest versions of keys.
pub fn latest_versions(service: &MemoryService) -> Vec<String> {
    service.names(names::LATEST_VERSIONS)
}

/// Makes the latest version of a key unreadable.
pub fn damage_latest_version(service: &MemoryService, name: &str) {
    service.damage(name, Bytes::from_static(&[0xff; 8]));
}

fn find(service: &MemoryService, id: &TransactionId) -> Option<OutcomeRecord> {
    let head = OutcomeRecord::decode(id, service.get(&names::outcome(id))?).ok()?;
    let parts = head.record_parts();
    if parts.is_empty() {
        return Some(head);
    }
    let parts: Option<Vec<_>> = parts.iter().map(|name| service.get(name)).collect();
    head.complete(id, parts?.into_iter()).ok()
}
