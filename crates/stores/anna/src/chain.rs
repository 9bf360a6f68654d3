//! A chain of numbered buckets whose names are used again: the log of an incarnation, or its tombstones.
//!
//! Anna keeps each name for ever. So the buckets go round a *ring* of names. When half of the ring is in use, the owner
//! begins a ring of twice the size. An object of its own lists the rings. A chain without rings, as in the format 1, uses
//! each name once.
//!
//! The high bits of an object's timestamp tell which bucket it is, and the low bits count the writes of this bucket. So
//! no late write or deletion harms a later bucket, and a reader with an old list of rings takes no bucket for another one.

use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message;

use super::kv::KeyValue;
use super::names::ChainName;
use super::objects::{DELETED_AT_ONCE, lww, read_message};
use aft_storage::StorageError;
use aft_wire::lattice::Lattice;
use aft_wire::{Ring, Rings};

/// Number of low bits of a timestamp that count the writes of one bucket.
const GENERATION_BITS: u32 = 26;
/// The generation of a deleted bucket. No write has a greater one.
const DELETED: u64 = (1 << GENERATION_BITS) - 1;

/// Where the buckets of a chain are.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Chain {
    pub(super) name: ChainName,
    rings: Vec<Ring>,
}

/// A bucket that was read.
pub(super) struct Stored<M> {
    pub(super) bucket: M,
    pub(super) generation: u64,
    /// The object as it is in the store.
    pub(super) object: Lattice,
}

impl Chain {
    pub(super) fn new(name: ChainName, rings: Rings) -> Self {
        Self { name, rings: rings.rings }
    }

    pub(super) async fn load(kv: &impl KeyValue, name: ChainName) -> Result<Self, StorageError> {
        let found = read_message::<Rings>(kv, &name.rings()).await?;
        Ok(Self::new(name, found.unwrap_or_default().1))
    }

    /// Number of rings. It only grows, and is 0 for a log of the format 1.
    pub(super) fn rings(&self) -> usize {
        self.rings.len()
    }

    /// The name of a bucket's object.
    pub(super) fn object_name(&self, number: u64) -> String {
        self.name.bucket(self.index(number))
    }

    fn index(&self, number: u64) -> u64 {
        match self.rings.iter().rfind(|ring| ring.start <= number) {
            Some(Ring { start, size }) if *size > 0 => start + (number - start) % size,
            _ => number,
        }
    }

    fn timestamp(&self, number: u64, generation: u64) -> u64 {
        ((number - self.index(number)) << GENERATION_BITS) | generation
    }

    /// Reads a bucket. Returns `None` if the bucket is missing.
    pub(super) async fn read<M: Message + Default>(
        &self,
        kv: &impl KeyValue,
        number: u64,
    ) -> Result<Option<Stored<M>>, StorageError> {
        self.decode(number, kv.get_newest(&self.object_name(number)).await?)
    }

    /// Decodes the object under the name of a bucket. Returns `None` if it is another bucket.
    pub(super) fn decode<M: Message + Default>(
        &self,
        number: u64,
        found: Option<Lattice>,
    ) -> Result<Option<Stored<M>>, StorageError> {
        let Some((timestamp, value)) = lww(found)? else { return Ok(None) };
        let bucket = M::decode(value.clone()).map_err(|error| {
            StorageError::Damaged(format!("the object {:?}: {error}", self.object_name(number)))
        })?;
        let generation = timestamp & DELETED;
        let object = Lattice::Lww { timestamp, value };
        let is_this_bucket = timestamp == self.timestamp(number, generation);
        Ok(is_this_bucket.then_some(Stored { bucket, generation, object }))
    }

    /// Deletes buckets. A write of these buckets that arrives later changes nothing.
    pub(super) async fn delete(
        &self,
        kv: &impl KeyValue,
        numbers: impl IntoIterator<Item = u64>,
    ) -> Result<(), StorageError> {
        let deletions = numbers.into_iter().map(async |number| {
            let timestamp = self.timestamp(number, DELETED);
            kv.put(&self.object_name(number), Lattice::Lww { timestamp, value: Bytes::new() }).await
        });
        aft_storage::together(DELETED_AT_ONCE, deletions).await.map(drop)
    }
}

/// A chain that this incarnation writes.
pub(super) struct OwnChain {
    /// Number of names in the first ring.
    first_size: u64,
    state: Mutex<Placement>,
}

struct Placement {
    chain: Chain,
    /// Number of rings that the store has confirmed.
    stored: usize,
    /// Whether all readers know rings.
    may_reuse: bool,
    /// Number of the first bucket that is not deleted.
    first: u64,
    /// Number of the first bucket that has no name yet.
    unplaced: u64,
}

impl OwnChain {
    pub(super) fn new(name: ChainName, first_size: u64) -> Self {
        let chain = Chain { name, rings: vec![Ring::default()] };
        let state = Placement { chain, stored: 0, may_reuse: false, first: 0, unplaced: 0 };
        Self { first_size, state: Mutex::new(state) }
    }

    /// Where the buckets are that were written so far.
    pub(super) fn view(&self) -> Chain {
        self.state.lock().chain.clone()
    }

    /// Lets the next buckets use names again.
    pub(super) fn reuse_names(&self) {
        self.state.lock().may_reuse = true;
    }

    /// Frees the names of the buckets before `first`. The store must have confirmed that the chain begins there.
    pub(super) fn free_before(&self, first: u64) {
        let state = &mut *self.state.lock();
        state.first = state.first.max(first);
    }

    /// Returns the name and the object for a write of a bucket, when readers can find that name.
    pub(super) async fn object(
        &self,
        kv: &impl KeyValue,
        number: u64,
        generation: u64,
        value: Bytes,
    ) -> Result<(String, Lattice), StorageError> {
        let (name, timestamp, is_listed) = {
            let state = &mut *self.state.lock();
            state.place_up_to(number, self.first_size);
            let chain = &state.chain;
            let is_listed = state.stored == chain.rings();
            (chain.object_name(number), chain.timestamp(number, generation), is_listed)
        };
        if !is_listed {
            self.store_rings(kv).await?;
        }
        Ok((name, Lattice::Lww { timestamp, value }))
    }

    /// Writes the list of rings. Every live replica must have it, because it leads to the buckets.
    pub(super) async fn store_rings(&self, kv: &impl KeyValue) -> Result<(), StorageError> {
        let Chain { name, rings } = self.view();
        let count = rings.len();
        let value = Rings { rings }.encode_to_vec().into();
        kv.put_everywhere(&name.rings(), Lattice::Lww { timestamp: count as u64, value }).await?;
        let state = &mut *self.state.lock();
        state.stored = state.stored.max(count);
        Ok(())
    }
}

impl Placement {
    fn place_up_to(&mut self, last: u64, first_size: u64) {
        for number in self.unplaced..=last {
            let Ring { start, size } = self.chain.rings.last().copied().unwrap_or_default();
            // Readers look ahead of the last bucket, and should find empty objects there.
            let is_half_full = number.saturating_sub(self.first.max(start)) >= size / 2;
            if self.may_reuse && is_half_full {
                self.chain.rings.push(Ring { start: number, size: first_size.max(2 * size) });
            }
            self.unplaced = number + 1;
        }
    }
}
