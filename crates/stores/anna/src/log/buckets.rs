//! A chain of numbered buckets whose names are used again: the log of an incarnation, or its tombstones.
//!
//! Anna keeps each name for ever. So the buckets go round a *ring* of names. When half of the ring is in use, the owner
//! looks up the names of a ring of twice the size, and then begins that ring. An object of its own lists the rings. A chain
//! without rings, as in the format 1, uses each name once.
//!
//! While a storage node is dead, Anna serves no new ring. The owner then stays in its ring, and lets the buckets grow as the
//! free names run out.
//!
//! The high bits of an object's timestamp tell which bucket it is, and the low bits count the writes of this bucket. So
//! no late write or deletion harms a later bucket, and a reader with an old list of rings takes no bucket for another one.

use std::ops::Range;

use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message;

use crate::kv::KeyValue;
use crate::names::ChainName;
use crate::objects::{DELETED_AT_ONCE, lww, read_message};
use aft_storage::StorageError;
use aft_wire::lattice::Lattice;
use aft_wire::{Ring, Rings};

/// Number of low bits of a timestamp that count the writes of one bucket.
const GENERATION_BITS: u32 = 26;
/// The generation of a deleted bucket. No write has a greater one.
const DELETED: u64 = (1 << GENERATION_BITS) - 1;
/// Most new names that are looked up at once. Each one that gets no answer leaves questions in Anna.
const LOOKED_UP_AT_ONCE: u64 = 8;
/// A ring begins this many buckets after it is planned, so that no commit waits for the list of rings.
const RING_LEAD: u64 = 2;
/// How often the size of a bucket doubles while the second half of a ring fills.
const DOUBLINGS_MAX: u64 = 8;

/// Where the buckets of a chain are.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Chain {
    pub(crate) name: ChainName,
    rings: Vec<Ring>,
}

/// A bucket that was read.
pub(crate) struct Stored<M> {
    pub(crate) bucket: M,
    pub(crate) generation: u64,
    /// The object as it is in the store.
    pub(crate) object: Lattice,
}

impl Chain {
    pub(crate) fn new(name: ChainName, rings: Rings) -> Self {
        Self { name, rings: rings.rings }
    }

    pub(crate) async fn load(kv: &dyn KeyValue, name: ChainName) -> Result<Self, StorageError> {
        let found = read_message::<Rings>(kv, &name.rings()).await?;
        Ok(Self::new(name, found.unwrap_or_default().1))
    }

    /// Number of rings. It only grows, and is 0 for a log of the format 1.
    pub(crate) fn rings(&self) -> usize {
        self.rings.len()
    }

    /// The name of a bucket's object.
    pub(crate) fn object_name(&self, number: u64) -> String {
        self.name.bucket(self.index(number))
    }

    /// The names that the next buckets take in turn.
    pub(crate) fn names_of_last_ring(&self) -> impl Iterator<Item = String> {
        self.indexes_of_last_ring().map(|index| self.name.bucket(index))
    }

    pub(crate) fn indexes_of_last_ring(&self) -> Range<u64> {
        let Ring { start, size } = self.last_ring();
        start..start.saturating_add(size)
    }

    fn last_ring(&self) -> Ring {
        self.rings.last().copied().unwrap_or_default()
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
    pub(crate) async fn read<M: Message + Default>(
        &self,
        kv: &dyn KeyValue,
        number: u64,
    ) -> Result<Option<Stored<M>>, StorageError> {
        self.decode(number, kv.get_newest(&self.object_name(number)).await?)
    }

    /// Decodes the object under the name of a bucket. Returns `None` if it is another bucket.
    pub(crate) fn decode<M: Message + Default>(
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
    pub(crate) async fn delete(
        &self,
        kv: &dyn KeyValue,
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
pub(crate) struct OwnChain {
    /// Number of names in the first ring.
    first_size: u64,
    state: Mutex<Placement>,
}

struct Placement {
    chain: Chain,
    /// Number of rings that the store has confirmed.
    stored: usize,
    /// Number of the first bucket that is not deleted.
    first: u64,
    /// Number of the first bucket that has no name yet.
    unplaced: u64,
    /// Anna has served the names that buckets will take, up to this index.
    served: u64,
    /// Whether half of the last ring has been in use.
    needs_larger_ring: bool,
    /// Whether a look-ahead has begun and has not succeeded.
    awaits_names: bool,
}

impl OwnChain {
    pub(crate) fn new(name: ChainName, first_size: u64) -> Self {
        let chain = Chain { name, rings: vec![Ring::default()] };
        let state = Placement {
            chain,
            stored: 0,
            first: 0,
            unplaced: 0,
            served: 0,
            needs_larger_ring: false,
            awaits_names: false,
        };
        Self { first_size, state: Mutex::new(state) }
    }

    /// Where the buckets are that were written so far.
    pub(crate) fn view(&self) -> Chain {
        self.state.lock().chain.clone()
    }

    /// Lets the next buckets use names again. All readers must know rings.
    pub(crate) fn reuse_names(&self) {
        let state = &mut *self.state.lock();
        if state.chain.last_ring().size == 0 {
            state.begin_ring(Ring { start: state.unplaced, size: self.first_size });
        }
    }

    /// The factor by which the next bucket may exceed the usual size. It is 1 unless the ring fills while Anna serves no larger one.
    pub(crate) fn stretch(&self) -> usize {
        let state = self.state.lock();
        let half = state.chain.last_ring().size / 2;
        let beyond_half = state.used().saturating_sub(half);
        let doublings = (DOUBLINGS_MAX * beyond_half).checked_div(half).unwrap_or_default();
        if state.awaits_names { 1 << doublings.min(DOUBLINGS_MAX) } else { 1 }
    }

    /// Whether [`Self::look_ahead`] has something to do.
    pub(crate) fn lacks_names(&self) -> bool {
        let state = self.state.lock();
        state.needs_larger_ring || state.awaits_names || !state.unserved().is_empty()
    }

    /// Reads each name that the next buckets will take and that may be new to Anna. Then begins a larger ring, if one is due.
    pub(crate) async fn look_ahead(&self, kv: &dyn KeyValue) -> Result<(), StorageError> {
        self.state.lock().awaits_names = true;
        // After a failure, the first name is the one that has got no answer, or is close to it.
        let mut at_once = 1;
        while let Some((names, end)) = self.next_names_or_ring(at_once) {
            crate::together(names.iter().map(|name| kv.get_newest(name))).await?;
            self.state.lock().served = end;
            at_once = LOOKED_UP_AT_ONCE.min(2 * at_once);
        }
        self.state.lock().awaits_names = false;
        self.store_new_rings(kv).await
    }

    /// Reads the names of the first ring, before any bucket has a name. After a failure, the next call goes on there.
    pub(crate) async fn serve_first_ring(&self, kv: &dyn KeyValue) -> Result<(), StorageError> {
        let name = self.view().name;
        let mut next = self.state.lock().served;
        let mut at_once = 1;
        while next < self.first_size {
            let end = self.first_size.min(next + at_once);
            let names: Vec<_> = (next..end).map(|index| name.bucket(index)).collect();
            crate::together(names.iter().map(|name| kv.get_newest(name))).await?;
            let state = &mut *self.state.lock();
            state.served = state.served.max(end);
            next = state.served;
            at_once = LOOKED_UP_AT_ONCE.min(2 * at_once);
        }
        Ok(())
    }

    /// The next names to look up, and the index behind them. If there are none, begins the larger ring that is due.
    fn next_names_or_ring(&self, count: u64) -> Option<(Vec<String>, u64)> {
        let state = &mut *self.state.lock();
        let unserved = state.unserved();
        if unserved.is_empty() {
            if state.needs_larger_ring {
                state.begin_ring(state.larger_ring());
            }
            return None;
        }
        let end = unserved.end.min(unserved.start + count);
        Some(((unserved.start..end).map(|index| state.chain.name.bucket(index)).collect(), end))
    }

    /// Writes the list of rings, unless the store has confirmed all of them.
    pub(crate) async fn store_new_rings(&self, kv: &dyn KeyValue) -> Result<(), StorageError> {
        let is_stored = {
            let state = self.state.lock();
            state.stored == state.chain.rings()
        };
        if is_stored { Ok(()) } else { self.store_rings(kv).await }
    }

    /// Frees the names of the buckets before `first`. The store must have confirmed that the chain begins there.
    pub(crate) fn free_before(&self, first: u64) {
        let state = &mut *self.state.lock();
        state.first = state.first.max(first);
    }

    /// Returns the name and the object for a write of a bucket, when readers can find that name.
    pub(crate) async fn object(
        &self,
        kv: &dyn KeyValue,
        number: u64,
        generation: u64,
        value: Bytes,
    ) -> Result<(String, Lattice), StorageError> {
        let (name, timestamp, is_listed) = {
            let state = &mut *self.state.lock();
            state.place_up_to(number);
            let chain = &state.chain;
            let ring = chain.rings.iter().rposition(|ring| ring.start <= number);
            let is_listed = ring.is_some_and(|ring| ring < state.stored);
            (chain.object_name(number), chain.timestamp(number, generation), is_listed)
        };
        if !is_listed {
            self.store_rings(kv).await?;
        }
        Ok((name, Lattice::Lww { timestamp, value }))
    }

    /// Writes the list of rings. Every live replica must have it, because it leads to the buckets.
    pub(crate) async fn store_rings(&self, kv: &dyn KeyValue) -> Result<(), StorageError> {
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
    fn place_up_to(&mut self, last: u64) {
        while self.unplaced <= last {
            let size = self.chain.last_ring().size;
            // The bucket's name would be that of a bucket that still exists.
            if size > 0 && self.used() >= size {
                self.begin_ring(self.larger_ring());
            }
            self.unplaced += 1;
            // Readers look ahead of the last bucket, and should find empty objects there.
            self.needs_larger_ring |= size > 0 && self.used() > self.chain.last_ring().size / 2;
        }
    }

    /// Number of names of the last ring that buckets have now.
    fn used(&self) -> u64 {
        self.unplaced.saturating_sub(self.first.max(self.chain.last_ring().start))
    }

    /// The ring that would follow the last one now.
    fn larger_ring(&self) -> Ring {
        let size = self.chain.last_ring().size;
        let lead = RING_LEAD.min(size.saturating_sub(self.used()));
        Ring { start: self.unplaced + lead, size: 2 * size }
    }

    fn begin_ring(&mut self, ring: Ring) {
        self.chain.rings.push(ring);
        self.needs_larger_ring = false;
    }

    /// The indexes that Anna must still serve: those of the last ring, and afterwards those of the larger ring that is due.
    fn unserved(&self) -> Range<u64> {
        let of = |Ring { start, size }| self.served.max(start)..start + size;
        let of_last = of(self.chain.last_ring());
        if of_last.is_empty() && self.needs_larger_ring { of(self.larger_ring()) } else { of_last }
    }
}
