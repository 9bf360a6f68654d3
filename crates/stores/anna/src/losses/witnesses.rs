//! Notices a loss of data that has touched nothing that this sidecar knows.
//!
//! A commit can be lost before this sidecar has heard of it, and its writer may be dead. The logs then look whole, while the
//! published values are newer than the cached ones. So all sidecars share some objects that lie on many storage nodes, and
//! are never deleted. Each one has a number, the *epoch*. A sidecar that misses a witness writes all of them with a greater
//! epoch, so the other sidecars learn of the loss, too.

use std::ops::Range;

use crate::kv::KeyValue;
use crate::objects::{read_max, write_max};
use crate::{AnnaStore, names, together};
use aft_storage::StorageError;

/// One of ten storage nodes has a witness with a probability of 99.9 %, and one of twenty with 96 %.
pub(crate) const WITNESSES: u64 = 64;
/// Number of witnesses that are read after one log scan.
pub(crate) const READ_PER_SCAN: u64 = 8;
/// Most scans whose witnesses are still owed. A maintenance run pays for one, but scans for fresh reads are more frequent.
const SCANS_OWED_MAX: u64 = 2;
/// A lower epoch means that the first sidecar has not written all witnesses yet.
const FIRST_EPOCH: u64 = 2;

/// What this incarnation knows of the witnesses.
#[derive(Default)]
pub(crate) struct Witnesses {
    /// The greatest epoch so far. 0 before the first look.
    epoch: u64,
    /// Number of maintenance runs so far. The node serves after the first one.
    runs: u64,
    scans_owed: u64,
    /// The first witness of the next run.
    next: u64,
    /// Whether this node has proven a loss that the other nodes must learn of, and has not raised the epoch yet.
    has_loss_to_report: bool,
}

impl Witnesses {
    /// A scan has claimed to have found all commits. That is true only if Anna has lost none.
    pub(crate) fn note_scan(&mut self) {
        self.scans_owed = SCANS_OWED_MAX.min(self.scans_owed + 1);
    }

    /// Makes the next check raise the epoch, as if a witness were missing.
    pub(crate) fn report_loss(&mut self) {
        self.has_loss_to_report = true;
    }

    /// The witnesses that this run reads.
    fn due(&self) -> Option<Range<u64>> {
        (self.scans_owed > 0 || self.epoch == 0).then(|| self.next..self.next + READ_PER_SCAN)
    }

    fn advance(&mut self, epoch: u64) {
        self.epoch = epoch;
        self.scans_owed = self.scans_owed.saturating_sub(1);
        self.next = (self.next + READ_PER_SCAN) % WITNESSES;
    }
}

impl AnnaStore {
    /// Reads the next witnesses after a log scan. So a resting sidecar hardly reads any.
    pub(crate) async fn ask_witnesses(&self) -> Result<(), StorageError> {
        self.witnesses.lock().runs += 1;
        // Each unanswered name leaves questions in Anna that wait for the dead node, and delays the next renewal of the lease.
        let is_served = self.signal.current().is_some() && self.outage.lock().cause().is_none();
        let Some(numbers) = self.witnesses.lock().due().filter(|_| is_served) else {
            return Ok(());
        };
        let known = self.witnesses.lock().epoch;
        match known {
            0 => self.meet_witnesses(numbers).await,
            _ => self.check_witnesses(numbers, known).await,
        }
    }

    /// Learns the epoch. A witness may be read before the first sidecar has written it, so a missing one proves nothing yet.
    async fn meet_witnesses(&self, numbers: Range<u64>) -> Result<(), StorageError> {
        if self.kv.is_read_only() {
            return Ok(());
        }
        let found = epochs(&*self.kv, numbers).await?.into_iter().fold(0, u64::max);
        let epoch = first_epoch(&*self.kv, found).await?;
        let witnesses = &mut *self.witnesses.lock();
        witnesses.epoch = epoch;
        // The node has served meanwhile, and another sidecar may have mended a loss.
        if witnesses.runs > 1 && epoch > FIRST_EPOCH {
            self.suspect_unheard_commits();
        }
        Ok(())
    }

    async fn check_witnesses(&self, numbers: Range<u64>, known: u64) -> Result<(), StorageError> {
        let found = epochs(&*self.kv, numbers).await?;
        let mut epoch = found.iter().copied().fold(known, u64::max);
        // A witness goes back if Anna has restored it, or if a new sidecar has found Anna empty.
        let is_lost = found.iter().any(|one| *one < known);
        let has_loss_to_report = self.witnesses.lock().has_loss_to_report;
        if is_lost || epoch > known {
            self.suspect_unheard_commits();
        }
        if is_lost || has_loss_to_report {
            epoch += 1;
            write_all(&*self.kv, epoch).await?;
        }
        if has_loss_to_report {
            self.witnesses.lock().has_loss_to_report = false;
        }
        self.witnesses.lock().advance(epoch);
        Ok(())
    }

    /// Makes the node distrust its index with its next log scan.
    pub(crate) fn suspect_unheard_commits(&self) {
        self.losses.doubt_index();
        self.proposer.catalog.directory.forget();
        self.signal.want_scans();
    }
}

/// The epoch of the store. Writes the witnesses if no sidecar has done that. `found` is the greatest epoch of some of them.
async fn first_epoch(kv: &dyn KeyValue, found: u64) -> Result<u64, StorageError> {
    if found >= FIRST_EPOCH {
        return Ok(found);
    }
    let greatest = epochs(kv, 0..WITNESSES).await?.into_iter().fold(0, u64::max);
    if greatest < FIRST_EPOCH {
        write_all(kv, FIRST_EPOCH - 1).await?;
        write_all(kv, FIRST_EPOCH).await?;
    }
    Ok(greatest.max(FIRST_EPOCH))
}

/// The epoch of each of these witnesses, or 0 for a missing one.
async fn epochs(kv: &dyn KeyValue, numbers: Range<u64>) -> Result<Vec<u64>, StorageError> {
    let names: Vec<_> = numbers.map(names::witness).collect();
    together(names.iter().map(|name| read_max(kv, name))).await
}

async fn write_all(kv: &dyn KeyValue, epoch: u64) -> Result<(), StorageError> {
    let names: Vec<_> = (0..WITNESSES).map(names::witness).collect();
    together(names.iter().map(|name| write_max(kv, name, epoch))).await.map(drop)
}
