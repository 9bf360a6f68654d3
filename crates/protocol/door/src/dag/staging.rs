//! Keeps in the store what does not fit into a token.
//!
//! A *stage* is one ordinary commit of keys that expire with the lifetime of the transaction. So it works on each store, and leaves
//! no new kind of garbage. Later tokens name a staged value, and no function copies it again.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use xxhash_rust::xxh3::Xxh3;

use super::secrets::random;
use crate::failure::mismatch;
use crate::records::Staged;
use crate::task::Task;
use aft_api::reserved::TOKENS;
use aft_api::v1::Failure;
use aft_api::{ErrorCode, Owner};
use aft_core::Key;
use aft_node::{Lifetime, NewValue, Refusal};

/// Smaller values share a part of at most this size. A function that reads one of them downloads the whole part.
const PART_BYTES_MAX: usize = 256 << 10;
/// The most memory of the cached parts.
const CACHED_BYTES_MAX: usize = 16 << 20;
/// About what a part takes beside its bytes, in memory or in the store.
const PART_OVERHEAD_BYTES: usize = 512;
/// What the read-only callers of one owner may stage through one sidecar, within the lifetime of a transaction.
const READER_BYTES_MAX: usize = 1 << 20;

/// The name of a stage, and the number of one of its parts.
type PartName = (Bytes, u32);
type Parts = BTreeMap<PartName, Bytes>;

/// What the door remembers of stages.
#[derive(Default)]
pub(super) struct Stages {
    /// Parts with records. Each function needs all earlier ones, and they never change.
    cached: Parts,
    /// Their names, oldest first.
    order: VecDeque<PartName>,
    cached_bytes: usize,
    quotas: Vec<Quota>,
}

struct Quota {
    owner: Option<Owner>,
    ends: Duration,
    used_bytes: usize,
}

impl Stages {
    pub(super) fn forget_parts(&mut self) {
        *self = Self { quotas: std::mem::take(&mut self.quotas), ..Self::default() };
    }

    fn cache(&mut self, (stage, number): &PartName, part: &Bytes) {
        // A slice would keep its whole token or reply in memory.
        let name = (Bytes::copy_from_slice(stage), *number);
        if part.len() > CACHED_BYTES_MAX / 2 || self.cached.contains_key(&name) {
            return;
        }
        self.cached.insert(name.clone(), Bytes::copy_from_slice(part));
        self.order.push_back(name);
        self.cached_bytes += part.len() + PART_OVERHEAD_BYTES;
        while self.cached_bytes > CACHED_BYTES_MAX
            && let Some(oldest) = self.order.pop_front().and_then(|name| self.cached.remove(&name))
        {
            self.cached_bytes -= oldest.len() + PART_OVERHEAD_BYTES;
        }
    }
}

/// A caller that may only read needs stages for its reads, and must not fill the store with them.
fn charge_reader(task: &Task, bytes: usize) -> Result<(), Failure> {
    let lifetime = task.shared.node.lifetime_max;
    let owner = task.caller.owner();
    let mut state = task.state();
    let now = state.now.elapsed;
    let quotas = &mut state.chains.stages.quotas;
    quotas.retain(|quota| now < quota.ends);
    let place =
        quotas.iter().position(|quota| quota.owner.as_ref() == owner).unwrap_or_else(|| {
            quotas.push(Quota { owner: owner.cloned(), ends: now + lifetime, used_bytes: 0 });
            quotas.len() - 1
        });
    if quotas[place].used_bytes + bytes > READER_BYTES_MAX {
        let why = format!(
            "the reads do not fit into the next function's token, and an access token that may only read stores at most \
             {READER_BYTES_MAX} bytes of them in {lifetime:?}; allow a longer token (token_chars_max)"
        );
        return Err(Failure::new(ErrorCode::Forbidden, "read_only", why));
    }
    quotas[place].used_bytes += bytes;
    Ok(())
}

#[derive(Default)]
struct Part {
    bytes: usize,
    pieces: Vec<Bytes>,
    /// Each later function reads the records, and few read a value. So the two share no part.
    has_records: bool,
}

/// The bytes that one function stages.
pub(super) struct Stage {
    name: Bytes,
    /// Whether other functions may stage the same bytes under this name.
    is_shared: bool,
    value_bytes_max: usize,
    parts: Vec<Part>,
}

impl Stage {
    pub(super) fn new(task: &Task) -> Result<Self, Failure> {
        let name = Bytes::copy_from_slice(&random::<16>(task)?);
        Ok(Self {
            name,
            is_shared: false,
            value_bytes_max: task.shared.node.value_bytes_max,
            parts: Vec::new(),
        })
    }

    /// A stage whose parts follow from these records alone. They contain the random numbers of runs, so no client can guess the name.
    pub(super) fn shared(task: &Task, records: &[u8]) -> Self {
        // Another limit or release may cut other parts.
        let value_bytes_max = task.shared.node.value_bytes_max;
        let mut hash = Xxh3::with_seed(value_bytes_max as u64);
        hash.update(env!("CARGO_PKG_VERSION").as_bytes());
        hash.update(records);
        let name = Bytes::copy_from_slice(&hash.digest128().to_be_bytes());
        Self { name, is_shared: true, value_bytes_max, parts: Vec::new() }
    }

    /// All parts are of one commit, so the last one stands for them.
    async fn is_stored(&self, task: &Task) -> Result<bool, Failure> {
        let last = key_of(&self.name, self.parts.len().saturating_sub(1) as u32)?;
        Ok(task.get_one(None, last).await.is_ok_and(|read| read.value.is_some()))
    }

    pub(super) fn add_value(&mut self, value: Bytes) -> Staged {
        self.add(value, false)
    }

    /// Adds an encoded bundle of any size.
    pub(super) fn add_record(&mut self, record: Vec<u8>, memory_bytes: usize) -> Vec<Staged> {
        let record = Bytes::from(record);
        let pieces = record.chunks(self.value_bytes_max.max(1));
        let mut pieces: Vec<_> =
            pieces.map(|piece| self.add(record.slice_ref(piece), true)).collect();
        if let Some(first) = pieces.first_mut() {
            first.memory_bytes = memory_bytes as u64;
        }
        pieces
    }

    /// Adds bytes that fit into one value of the store.
    fn add(&mut self, piece: Bytes, is_record: bool) -> Staged {
        let room = PART_BYTES_MAX.min(self.value_bytes_max);
        let takes_piece =
            |part: &Part| part.has_records == is_record && part.bytes + piece.len() <= room;
        if !self.parts.last().is_some_and(takes_piece) {
            self.parts.push(Part { has_records: is_record, ..Part::default() });
        }
        let number = self.parts.len() - 1;
        let last = &mut self.parts[number];
        // No store takes a value of more than 1 GiB.
        let [part, offset, length] = [number, last.bytes, piece.len()].map(|number| number as u32);
        last.bytes += piece.len();
        last.pieces.push(piece);
        Staged { stage: self.name.clone(), part, offset, length, ..Staged::default() }
    }

    /// Commits the parts. They outlast each token that can name them, by any clock that may commit.
    pub(super) async fn store(self, task: &Task) -> Result<(), Failure> {
        if self.is_shared && self.is_stored(task).await? {
            return Ok(());
        }
        if task.caller.is_read_only() {
            charge_reader(
                task,
                self.parts.iter().map(|part| part.bytes + PART_OVERHEAD_BYTES).sum(),
            )?;
        }
        let node = &task.shared.node;
        let lifetime = Lifetime::For(node.lifetime_max + node.clock_bound * 2);
        let mut writes = Vec::new();
        for (number, part) in (0..).zip(self.parts) {
            let value = joined(part.pieces);
            if part.has_records {
                task.state().chains.stages.cache(&(self.name.clone(), number), &value);
            }
            writes.push((key_of(&self.name, number)?, NewValue { value, lifetime }));
        }
        if !self.is_shared {
            let keys: Vec<_> = writes.iter().map(|(key, _)| key.clone()).collect();
            task.consult(move |_, node| keys.into_iter().for_each(|key| node.note_new_key(key)))
                .await;
        }
        task.put(None, writes).await.map(drop).map_err(without_outcome)
    }
}

pub(super) fn joined(pieces: Vec<Bytes>) -> Bytes {
    match &pieces[..] {
        [only] => only.clone(),
        several => several.concat().into(),
    }
}

fn key_of(stage: &[u8], part: u32) -> Result<Key, Failure> {
    let stage: String = stage.iter().map(|byte| format!("{byte:02x}")).collect();
    Key::parse(&format!("{TOKENS}staged/{stage}/{part}")).map_err(|_| mismatch())
}

impl Staged {
    fn part_name(&self) -> PartName {
        (self.stage.clone(), self.part)
    }
}

/// For each part with some of these pieces, where the last of them ends.
fn ends_of(pieces: &[Staged]) -> BTreeMap<PartName, usize> {
    let mut ends = BTreeMap::new();
    for piece in pieces {
        let end = ends.entry(piece.part_name()).or_default();
        *end = (piece.offset as usize + piece.length as usize).max(*end);
    }
    ends
}

/// About the bytes that a fetch of these pieces brings.
pub(super) fn bytes_of_parts(pieces: &[Staged]) -> usize {
    ends_of(pieces).into_values().sum()
}

/// The staged values, in the order of `wanted`. If the store lacks some, the transaction cannot go on.
pub(super) async fn fetch_values(task: &Task, wanted: &[Staged]) -> Result<Vec<Bytes>, Failure> {
    cut_out(&fetch_parts(task, ends_of(wanted).into_keys().collect()).await?, wanted)
}

/// The same for the pieces of records.
pub(super) async fn fetch_records(task: &Task, wanted: &[Staged]) -> Result<Vec<Bytes>, Failure> {
    let mut parts = Parts::new();
    let mut uncached = Vec::new();
    for name in ends_of(wanted).into_keys() {
        match task.state().chains.stages.cached.get(&name) {
            Some(part) => drop(parts.insert(name, part.clone())),
            None => uncached.push(name),
        }
    }
    for (name, part) in fetch_parts(task, uncached).await? {
        task.state().chains.stages.cache(&name, &part);
        parts.insert(name, part);
    }
    cut_out(&parts, wanted)
}

async fn fetch_parts(task: &Task, names: Vec<PartName>) -> Result<Parts, Failure> {
    let keys: Result<_, _> = names.iter().map(|(stage, part)| key_of(stage, *part)).collect();
    match read_own_keys(task, keys?).await {
        Err(failure) if is_lost(&failure) => Err(lost()),
        values => Ok(names.into_iter().zip(values?.ok_or_else(lost)?).collect()),
    }
}

fn cut_out(parts: &Parts, wanted: &[Staged]) -> Result<Vec<Bytes>, Failure> {
    let piece_of = |staged: &Staged| {
        let part = parts.get(&staged.part_name())?;
        let piece = part.get(staged.offset as usize..)?.get(..staged.length as usize)?;
        Some(part.slice_ref(piece))
    };
    wanted.iter().map(|staged| piece_of(staged).ok_or_else(lost)).collect()
}

/// Whether the read of one of the door's keys has failed because the store has lost its value. No user can write it again.
pub(super) fn is_lost(failure: &Failure) -> bool {
    [Refusal::ValueLost, Refusal::Collected]
        .iter()
        .any(|why| failure.reason == why(Key::unknown()).label())
}

fn lost() -> Failure {
    let why = "the store no longer has what an earlier function has written, as after a failover; the transaction was aborted, start it again";
    Failure::new(ErrorCode::Aborted, "lost_write", why)
}

/// Reads keys that another node may just have committed. `None` if the store lacks one of them.
pub(super) async fn read_own_keys(
    task: &Task,
    keys: Vec<Key>,
) -> Result<Option<Vec<Bytes>>, Failure> {
    let read = async |keys| -> Result<Option<Vec<Bytes>>, Failure> {
        Ok(task.get(None, keys).await?.into_iter().map(|read| read.value).collect())
    };
    if let Some(values) = read(keys.clone()).await? {
        return Ok(Some(values));
    }
    task.refresh().await?;
    read(keys).await
}

/// The outcome of a commit of the door would tell the client that its own transaction may have committed, or is aborted.
pub(super) fn without_outcome(mut failure: Failure) -> Failure {
    let lasting = aft_storage::StorageError::Unsuitable(String::new()).to_string();
    let is_refused = failure.reason == "not_stored" && !failure.detail.contains(&lasting);
    if is_refused && let Some((_, cause)) = failure.detail.split_once(": ") {
        failure.detail = format!("what the token needs could not be stored: {cause}");
    }
    let is_unknown = failure.error_code() == ErrorCode::OutcomeUnknown;
    if is_unknown {
        "the store has not confirmed what the token needs".clone_into(&mut failure.detail);
    }
    if is_refused || is_unknown {
        failure.code = ErrorCode::StoreUnavailable.name().to_owned();
    }
    failure.key.clear();
    failure
}
