//! Keeps in the store what does not fit into a token.
//!
//! A *stage* is one ordinary commit of keys that expire with the lifetime of the transaction. So it works on each store, and leaves
//! no new kind of garbage. Later tokens name a staged value, and no function copies it again.

use std::collections::BTreeMap;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use super::secrets::random;
use crate::failure::mismatch;
use crate::records::Staged;
use crate::task::Task;
use aft_api::ErrorCode;
use aft_api::reserved::TOKENS;
use aft_api::v1::Failure;
use aft_core::Key;
use aft_node::{Lifetime, NewValue};

/// Smaller values share a part of at most this size. A function that reads one of them downloads the whole part.
const PART_BYTES_MAX: usize = 256 << 10;

/// The bytes that one function stages.
pub(super) struct Stage {
    name: Bytes,
    value_bytes_max: usize,
    /// Each part with its size, and with the values that it is made of.
    parts: Vec<(usize, Vec<Bytes>)>,
}

impl Stage {
    pub(super) fn new(task: &Task) -> Result<Self, Failure> {
        let name = Bytes::copy_from_slice(&random::<16>(task)?);
        Ok(Self { name, value_bytes_max: task.shared.node.value_bytes_max, parts: Vec::new() })
    }

    /// Adds bytes that fit into one value of the store.
    pub(super) fn add(&mut self, value: Bytes) -> Staged {
        let room = PART_BYTES_MAX.min(self.value_bytes_max);
        if self.parts.last().is_none_or(|(bytes, _)| bytes + value.len() > room) {
            self.parts.push(Default::default());
        }
        let part = self.parts.len() - 1;
        let (bytes, values) = &mut self.parts[part];
        let (beginning, hash) = rank_of(&value);
        // No store takes a value of more than 1 GiB.
        let [part, offset, length] = [part, *bytes, value.len()].map(|number| number as u32);
        *bytes += value.len();
        values.push(value);
        Staged { stage: self.name.clone(), part, offset, length, beginning, hash }
    }

    /// Adds bytes of any size.
    pub(super) fn add_in_pieces(&mut self, bytes: Bytes) -> Vec<Staged> {
        let pieces = bytes.chunks(self.value_bytes_max.max(1));
        pieces.map(|piece| self.add(bytes.slice_ref(piece))).collect()
    }

    /// Commits the parts. They outlast each token that can name them, by any clock that may commit.
    pub(super) async fn store(self, task: &Task) -> Result<(), Failure> {
        let node = &task.shared.node;
        let lifetime = Lifetime::For(node.lifetime_max + node.clock_bound * 2);
        let mut writes = Vec::new();
        for (part, (_, values)) in (0..).zip(self.parts) {
            let value = match &values[..] {
                [only] => only.clone(),
                several => several.concat().into(),
            };
            writes.push((key_of(&self.name, part)?, NewValue { value, lifetime }));
        }
        let keys: Vec<_> = writes.iter().map(|(key, _)| key.clone()).collect();
        task.consult(move |_, node| keys.into_iter().for_each(|key| node.note_new_key(key))).await;
        task.put(None, writes).await.map(drop).map_err(without_unknown_outcome)
    }
}

/// Orders values in a way that does not depend on whether they are staged.
pub(super) fn rank_of(value: &[u8]) -> (u64, u64) {
    let beginning = std::array::from_fn(|at| value.get(at).copied().unwrap_or_default());
    (u64::from_be_bytes(beginning), xxh3_64(value))
}

fn key_of(stage: &[u8], part: u32) -> Result<Key, Failure> {
    let stage: String = stage.iter().map(|byte| format!("{byte:02x}")).collect();
    Key::parse(&format!("{TOKENS}staged/{stage}/{part}")).map_err(|_| mismatch())
}

/// The staged bytes, in the order of `wanted`. If the store lacks some, the transaction cannot go on.
pub(super) async fn fetch(task: &Task, wanted: &[Staged]) -> Result<Vec<Bytes>, Failure> {
    let mut keys = BTreeMap::new();
    for staged in wanted {
        keys.insert((staged.stage.clone(), staged.part), key_of(&staged.stage, staged.part)?);
    }
    let values = read_own_keys(task, keys.values().cloned().collect()).await?.ok_or_else(lost)?;
    let parts: BTreeMap<_, _> = keys.into_keys().zip(values).collect();
    let value_of = |staged: &Staged| {
        let part = parts.get(&(staged.stage.clone(), staged.part))?;
        let value = part.get(staged.offset as usize..)?.get(..staged.length as usize)?;
        Some(part.slice_ref(value))
    };
    wanted.iter().map(|staged| value_of(staged).ok_or_else(lost)).collect()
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

/// The unknown outcome of a commit of the door would tell the client that its own transaction may have committed.
pub(super) fn without_unknown_outcome(mut failure: Failure) -> Failure {
    if failure.error_code() == ErrorCode::OutcomeUnknown {
        failure.code = ErrorCode::StoreUnavailable.name().to_owned();
    }
    failure.key.clear();
    failure
}
