//! Shows sets to a get. The head of a set joins the read set, and its version decides which members the get shows.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;

use super::plain::{self, Surplus};
use super::segments::{Head, Segments};
use super::{Merge, adders, conflict, has_guards, has_sets};
use crate::steps::Work;
use crate::task::Task;
use aft_api::ErrorCode;
use aft_api::v1::Failure;
use aft_core::{AttemptId, Key};
use aft_node::{ReadValue, SeenValue, ValueSource};
use aft_storage::{LatticeType, sets};

/// The reason for which the node refuses a transaction's read of a plain set.
const OTHER_LATTICE: &str = "other_lattice";

/// A key of a get that may have a stored set.
#[derive(Clone)]
struct Candidate {
    /// The position among the keys of the get.
    place: usize,
    head: Key,
}

/// Reads keys, of which any may have a set.
pub(crate) async fn read(work: &mut Work<'_>, keys: Vec<Key>) -> Result<Vec<ReadValue>, Failure> {
    // The attempt may end while the store answers, and the door then forgets its merges.
    let own: Vec<_> = match work.txn {
        Some(txn) => keys.iter().map(|key| work.merges.merges_into(work.task, txn, key)).collect(),
        None => Vec::new(),
    };
    loop {
        match read_stored(work, &keys).await {
            // A get without an attempt is bound to no head, so it can take the newer one.
            Err(failure)
                if failure.error_code() == ErrorCode::Conflict
                    && work.txn.is_none()
                    && work.task.has_time() => {}
            reads => return with_own_members(&own, reads?),
        }
    }
}

async fn read_stored(work: &mut Work<'_>, keys: &[Key]) -> Result<Vec<ReadValue>, Failure> {
    let task = work.task;
    let mut reads = read_with_lattices(work, keys).await?;
    let mut candidates = candidates_in(keys, &reads);
    if candidates.is_empty() || !has_sets(&task.shared.node) {
        return Ok(reads);
    }
    // Without isolation levels, a head has only the members of one commit, which are about to reach Anna's set.
    let txn = work.txn.filter(|_| has_guards(&task.shared.node));
    if let Some(txn) = txn {
        repeat_without_heads(task, txn, keys, &mut reads, &mut candidates).await?;
    }
    let head_keys: Vec<_> = candidates.iter().map(|candidate| candidate.head.clone()).collect();
    let mut heads = match txn {
        Some(_) => heads_in(&candidates, &work.read(head_keys).await?)?,
        None => Head::newest(task, head_keys).await?,
    };
    // Without an attempt, only the keys of one get of the node fit together.
    if work.txn.is_none() && keys.len() > 1 && heads.iter().any(|head| head.record.is_some()) {
        (reads, heads) = read_together(task, keys).await?;
        candidates = candidates_in(keys, &reads);
    }
    let segments = Segments::of(task, txn, &heads).await?;
    look_up_missing(task, keys, &mut reads, &candidates, &heads).await?;
    show(task, keys, &mut reads, &candidates, &heads, &segments).await?;
    Ok(reads)
}

/// Shows Anna's sets whose heads the attempt has found missing, and removes them from the candidates. Another get of such a head
/// would let it appear, which is right only while the set has no members.
async fn repeat_without_heads(
    task: &Task,
    txn: &AttemptId,
    keys: &[Key],
    reads: &mut [ReadValue],
    candidates: &mut Vec<Candidate>,
) -> Result<(), Failure> {
    let mut repeated = candidates.clone();
    repeated.retain(|set| lattice_in(&reads[set.place]).is_some());
    if repeated.is_empty() {
        return Ok(());
    }
    let txn = txn.clone();
    let asked = task.consult(move |_, node| {
        repeated.retain(|set| node.has_touched(&txn, &set.head));
        if !repeated.is_empty() {
            let seen = node.reads_to_check(&txn).unwrap_or_default().keys;
            repeated.retain(|set| seen.contains(&(set.head.clone(), SeenValue::Missing)));
        }
        repeated
    });
    let repeated = asked.await;
    let heads: Vec<_> = repeated.iter().map(|set| Head::missing(set.head.clone())).collect();
    let mut shown = reads.to_vec();
    show(task, keys, &mut shown, &repeated, &heads, &Segments::default()).await?;
    for Candidate { place, .. } in repeated {
        if shown[place].value.is_some() {
            reads[place] = shown[place].clone();
            candidates.retain(|set| set.place != place);
        }
    }
    Ok(())
}

fn candidates_in(keys: &[Key], reads: &[ReadValue]) -> Vec<Candidate> {
    let is_stored = |read: &ReadValue| may_be_set(read) && read.source != ValueSource::OwnWrite;
    let places = (0..keys.len()).filter(|place| is_stored(&reads[*place]));
    places
        .filter_map(|place| Some(Candidate { place, head: sets::head_of(&keys[place])? }))
        .collect()
}

fn may_be_set(read: &ReadValue) -> bool {
    read.value.is_none() || lattice_in(read).is_some()
}

fn lattice_in(read: &ReadValue) -> Option<LatticeType> {
    match read.source {
        ValueSource::Lattice(kind @ (LatticeType::Set | LatticeType::OrderedSet)) => Some(kind),
        _ => None,
    }
}

fn heads_in(candidates: &[Candidate], reads: &[ReadValue]) -> Result<Vec<Head>, Failure> {
    candidates.iter().zip(reads).map(|(set, read)| Head::of(set.head.clone(), read)).collect()
}

/// Reads keys and all their heads in one get. Returns only the heads of the candidates.
async fn read_together(task: &Task, keys: &[Key]) -> Result<(Vec<ReadValue>, Vec<Head>), Failure> {
    let with_heads: Vec<_> = keys.iter().map(sets::head_of).collect();
    let wanted: Vec<_> = keys.iter().chain(with_heads.iter().flatten()).cloned().collect();
    let mut reads = task.get(None, wanted.clone()).await?;
    adders::confirm_get(task, &wanted, &reads).await?;
    let mut found = reads.split_off(keys.len()).into_iter();
    let by_place: Vec<_> =
        with_heads.iter().map(|head| head.as_ref().and_then(|_| found.next())).collect();
    let candidates = candidates_in(keys, &reads);
    let found: Vec<_> = candidates.iter().filter_map(|set| by_place[set.place].clone()).collect();
    Ok((reads, heads_in(&candidates, &found)?))
}

/// A head proves that Anna has a set, or is about to. But the node may remember that the key was missing a moment ago.
async fn look_up_missing(
    task: &Task,
    keys: &[Key],
    reads: &mut [ReadValue],
    candidates: &[Candidate],
    heads: &[Head],
) -> Result<(), Failure> {
    let mut places = Vec::new();
    for (Candidate { place, .. }, head) in candidates.iter().zip(heads) {
        let is_missing = reads[*place].source == ValueSource::Nothing;
        if task.shared.node.plain_keys && is_missing && head.record.is_some() {
            places.push(*place);
        }
    }
    let wanted = places.iter().map(|place| keys[*place].clone()).collect();
    for (place, found) in places.into_iter().zip(plain::look_up(task, wanted).await?) {
        if let Some(read) = found {
            reads[place] = read;
        }
    }
    Ok(())
}

/// The members of a set while a get collects them.
struct Shown {
    place: usize,
    head: Key,
    has_head: bool,
    lattice: LatticeType,
    committed: BTreeSet<Bytes>,
    /// The other members of Anna's set.
    surplus: BTreeSet<Bytes>,
}

/// Replaces the reads of the candidates by their sets.
async fn show(
    task: &Task,
    keys: &[Key],
    reads: &mut [ReadValue],
    candidates: &[Candidate],
    heads: &[Head],
    segments: &Segments,
) -> Result<(), Failure> {
    let mut shown = Vec::new();
    for (&Candidate { place, .. }, head) in candidates.iter().zip(heads) {
        let read = &reads[place];
        // Without isolation levels, a deleted set stays so, even if its deleter had not heard of the head.
        if !has_guards(&task.shared.node) && !plain::counts(read) {
            continue;
        }
        let of_head = head.record.as_ref().map(|record| record.lattice());
        let Some(lattice) = of_head.or_else(|| lattice_in(read)) else { continue };
        let committed: BTreeSet<_> =
            segments.members_of(head, plain::counts(read)).cloned().collect();
        let surplus = &plain::members_in(read, lattice)? - &committed;
        shown.push(Shown {
            place,
            head: head.key.clone(),
            has_head: of_head.is_some(),
            lattice,
            committed,
            surplus,
        });
    }
    let mut doubtful = Vec::new();
    for set in shown.iter_mut().filter(|set| !set.surplus.is_empty()) {
        let key = keys[set.place].clone();
        doubtful.push(Surplus { key, head: set.head.clone(), members: &mut set.surplus });
    }
    plain::keep_foreign(task, doubtful).await?;
    for Shown { place, has_head, lattice, mut committed, mut surplus, .. } in shown {
        committed.append(&mut surplus);
        // All members of Anna's set may come from commits that the reader does not see.
        reads[place] = match has_head || !committed.is_empty() {
            true => read_of(committed, lattice),
            false => ReadValue::new(None, ValueSource::Nothing),
        };
    }
    Ok(())
}

/// Anna shows an empty set as missing, and so do all stores. The source still tells that the key takes members.
fn read_of(members: BTreeSet<Bytes>, lattice: LatticeType) -> ReadValue {
    let payload = (!members.is_empty()).then(|| sets::payload_of(members));
    ReadValue::new(payload, ValueSource::Lattice(lattice))
}

fn with_own_members(
    own: &[Vec<Arc<Merge>>],
    mut reads: Vec<ReadValue>,
) -> Result<Vec<ReadValue>, Failure> {
    for (merges, read) in own.iter().zip(&mut reads).filter(|(_, read)| may_be_set(read)) {
        let Some(first) = merges.first() else { continue };
        let lattice = lattice_in(read).unwrap_or(sets::lattice_of(first.is_ordered));
        let mut members = plain::members_in(read, lattice)?;
        members.extend(merges.iter().flat_map(|merge| merge.added()).cloned());
        *read = read_of(members, lattice);
    }
    Ok(reads)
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
                    .filter_map(|lattice| lattice.or_else(|| reads.next()))
                    .collect());
            }
            Err(failure) if failure.reason == OTHER_LATTICE => failure,
            Err(failure) => return Err(failure),
        };
        let outside = work.task.get(None, others.clone()).await?;
        let is_written = written_among(work, others.clone()).await;
        lattices.resize(keys.len(), None);
        let open = lattices.iter_mut().filter(|place| place.is_none());
        for ((place, read), is_written) in open.zip(outside).zip(is_written) {
            *place =
                (matches!(read.source, ValueSource::Lattice(_)) && !is_written).then_some(read);
        }
        let before = others.len();
        let left = keys.iter().zip(&lattices).filter(|(_, lattice)| lattice.is_none());
        others = left.map(|(key, _)| key.clone()).collect();
        // A commit that the transaction must not see has replaced the set.
        if others.len() == before {
            return Err(Key::parse(&refusal.key).map_or(refusal, |key| conflict(&key)));
        }
    }
}

/// The transaction's own write of a key hides Anna's set.
async fn written_among(work: &Work<'_>, keys: Vec<Key>) -> Vec<bool> {
    let txn = work.txn.cloned();
    let asked = work.task.consult(move |_, node| {
        keys.iter().map(|key| txn.as_ref().is_some_and(|txn| node.has_written(txn, key))).collect()
    });
    asked.await
}
