//! Shows sets to a get. Only the guard of a set joins the read set, so each get has the newest members.

use super::{Home, PlainSets, has_records, record_in};
use crate::steps::Work;
use aft_api::v1::Failure;
use aft_core::{Key, Version};
use aft_node::{ReadValue, ValueSource};
use aft_storage::LatticeType;
use aft_storage::sets::{self, SetKeys};

/// The reason for which the node refuses a transaction's read of a plain set.
const OTHER_LATTICE: &str = "other_lattice";

/// Reads keys, of which any may have a set.
pub(crate) async fn read(work: &mut Work<'_>, keys: Vec<Key>) -> Result<Vec<ReadValue>, Failure> {
    let mut reads = read_with_lattices(work, &keys).await?;
    let task = work.task;
    if !has_records(task) {
        return Ok(reads);
    }
    let candidates = keys.iter().zip(&mut reads).filter(|(_, read)| may_be_set(read));
    let (found, names): (Vec<_>, Vec<_>) =
        candidates.filter_map(|(key, read)| Some(((key, read), SetKeys::of(key)?))).unzip();
    if found.is_empty() {
        return Ok(reads);
    }
    let mut recorded = Vec::new();
    for ((key, read), record) in found.into_iter().zip(read_records(work, &names).await?) {
        let Some(record) = record_in(&record)? else { continue };
        recorded.push((key, Home::of(task, read), read, record));
    }
    // The plain key comes after the record, because a member leaves the record only when the plain key has it.
    let in_plain_keys = recorded.iter().filter(|(_, home, ..)| *home == Home::PlainKey);
    let plain =
        PlainSets::read(task, in_plain_keys.map(|&(key, ..)| key.clone()).collect()).await?;
    for (key, home, read, record) in recorded {
        let lattice = record.lattice();
        let mut members = match home {
            Home::PlainKey => plain.members(key, lattice)?,
            Home::Record => Default::default(),
        };
        members.extend(record.members);
        // Anna shows an empty set as missing, and so do all stores.
        if !members.is_empty() {
            *read = ReadValue::new(Some(sets::payload_of(members)), ValueSource::Lattice(lattice));
        }
    }
    Ok(reads)
}

fn may_be_set(read: &ReadValue) -> bool {
    match read.source {
        ValueSource::Lattice(lattice) => {
            matches!(lattice, LatticeType::Set | LatticeType::OrderedSet)
        }
        ValueSource::OwnWrite => false,
        _ => read.value.is_none(),
    }
}

/// Reads the lattices that the store merges outside of the transaction, and all other keys inside of it.
async fn read_with_lattices(work: &mut Work<'_>, keys: &[Key]) -> Result<Vec<ReadValue>, Failure> {
    let mut lattices: Vec<Option<ReadValue>> = Vec::new();
    let mut others = keys.to_vec();
    // Each further round follows a key that has become a set meanwhile.
    loop {
        let refusal = match work.read(others.clone()).await {
            Ok(reads) if lattices.is_empty() => return Ok(reads),
            Ok(reads) => {
                let mut reads = reads.into_iter();
                return Ok(lattices
                    .into_iter()
                    .filter_map(|one| one.or_else(|| reads.next()))
                    .collect());
            }
            Err(failure) if failure.reason == OTHER_LATTICE => failure,
            Err(failure) => return Err(failure),
        };
        let outside = work.task.get(None, others.clone()).await?;
        lattices.resize(keys.len(), None);
        for (place, read) in lattices.iter_mut().filter(|place| place.is_none()).zip(outside) {
            *place = matches!(read.source, ValueSource::Lattice(_)).then_some(read);
        }
        let before = others.len();
        let left = keys.iter().zip(&lattices).filter(|(_, lattice)| lattice.is_none());
        others = left.map(|(key, _)| key.clone()).collect();
        if others.len() == before {
            return Err(refusal);
        }
    }
}

/// Reads the guards in the transaction, and then records that have at least the members of the updates behind these guards.
async fn read_records(work: &mut Work<'_>, sets: &[SetKeys]) -> Result<Vec<ReadValue>, Failure> {
    let task = work.task;
    let guards = match work.txn {
        Some(_) => work.read(sets.iter().map(|set| set.guard.clone()).collect()).await?,
        None => Vec::new(),
    };
    let keys: Vec<_> = sets.iter().map(|set| set.record.clone()).collect();
    let records = task.get(None, keys.clone()).await?;
    // An earlier function may have read a guard on a node that knew more commits than this one does.
    let lags = |(guard, record): (&ReadValue, &ReadValue)| {
        guard.value.is_some() && version_of(guard) > version_of(record)
    };
    if !guards.iter().zip(&records).any(lags) {
        return Ok(records);
    }
    task.refresh().await?;
    task.get(None, keys).await
}

fn version_of(read: &ReadValue) -> Option<&Version> {
    if let ValueSource::Committed(version) = &read.source { Some(version) } else { None }
}
