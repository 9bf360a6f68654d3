//! The ack watermark: a file that holds the number of the last acknowledged batch.
//!
//! A journal can end in the middle of a batch after a crash, and also after damage to the file. The ack
//! watermark tells the two cases apart: a batch that was acknowledged must be there. The store writes this
//! file after each sync of the journal, but does not sync it. The kernel keeps the content when the process
//! dies. The store syncs the file when it closes.

use std::io;
use std::path::{Path, PathBuf};

use uuid::Uuid;
use xxhash_rust::xxh3::xxh3_64;

use super::OpenError;
use super::directory::at;
use super::machine::{Access, Files, StoredFile};

/// The name of the file in the store's directory.
pub(super) const ACKNOWLEDGED: &str = "acknowledged";
/// Batches with even and odd numbers use two slots in turn. Each slot lies in its own sector, so one of them
/// is always intact.
const SLOT_BYTES: u64 = 512;
const ENTRY_BYTES: usize = 16;

/// The ack watermark of an open store.
#[derive(Debug)]
pub(super) struct AckWatermark {
    path: PathBuf,
    file: Box<dyn StoredFile>,
    store: Uuid,
    acknowledged: u64,
}

impl AckWatermark {
    /// Creates the file of a new store, which has no acknowledged batch.
    pub fn create(files: &dyn Files, path: &Path, store: Uuid) -> Result<Self, OpenError> {
        let ack_watermark = Self {
            path: path.to_owned(),
            file: files.open(path, Access::Create).map_err(at(path))?,
            store,
            acknowledged: 0,
        };
        ack_watermark.write(0).map_err(at(path))?;
        ack_watermark.file.sync().map_err(at(path))?;
        Ok(ack_watermark)
    }

    /// Reads the file. If it is missing, an operator has removed it to skip the check; the store then starts
    /// a new one.
    pub fn open(files: &dyn Files, path: &Path, store: Uuid) -> Result<Self, OpenError> {
        let file = match files.open(path, Access::Write) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let missing = path.display();
                tracing::warn!(event = "embedded.watermark_missing", %missing, "not checking whether all acknowledged batches exist");
                return Self::create(files, path, store);
            }
            Err(error) => return Err(at(path)(error)),
        };
        let mut ack_watermark = Self { path: path.to_owned(), file, store, acknowledged: 0 };
        ack_watermark.acknowledged = ack_watermark.read()?;
        Ok(ack_watermark)
    }

    /// The number of the last batch that is known to be acknowledged, or 0 if there is none.
    pub fn acknowledged(&self) -> u64 {
        self.acknowledged
    }

    /// Notes that a batch is durable. To be called before any client gets the acknowledgement.
    pub fn advance(&mut self, batch: u64) {
        self.acknowledged = batch;
        if let Err(error) = self.write(batch) {
            let path = self.path.display();
            tracing::warn!(event = "embedded.watermark_not_written", %path, %error, "cannot write the number of the last acknowledged batch");
        }
    }

    /// Syncs the file, so that it survives a power failure.
    pub fn sync(&self) {
        if let Err(error) = self.file.sync() {
            let path = self.path.display();
            tracing::warn!(event = "embedded.watermark_not_synced", %path, %error, "cannot sync the number of the last acknowledged batch");
        }
    }

    fn write(&self, batch: u64) -> io::Result<()> {
        let mut entry = [0; ENTRY_BYTES];
        entry[..8].copy_from_slice(&batch.to_be_bytes());
        entry[8..].copy_from_slice(&self.check(batch).to_be_bytes());
        self.file.write_all_at(&entry, batch % 2 * SLOT_BYTES)
    }

    fn read(&self) -> Result<u64, OpenError> {
        let even = self.read_slot(0).map_err(at(&self.path))?;
        let odd = self.read_slot(SLOT_BYTES).map_err(at(&self.path))?;
        even.max(odd).ok_or_else(|| OpenError::Damaged {
            path: self.path.clone(),
            what: "it does not name the last acknowledged batch (remove it to open the store \
                       without the check that this batch exists)"
                .into(),
        })
    }

    /// The number in a slot. `None` if the slot is not intact.
    fn read_slot(&self, offset: u64) -> io::Result<Option<u64>> {
        let mut entry = [0; ENTRY_BYTES];
        let count = self.file.read_at(&mut entry, offset)?;
        let (batch, check) = entry.split_at(8);
        let batch = batch.try_into().ok().map(u64::from_be_bytes);
        Ok(batch.filter(|batch| count == ENTRY_BYTES && check == self.check(*batch).to_be_bytes()))
    }

    fn check(&self, batch: u64) -> u64 {
        let mut bytes = [0; 24];
        bytes[..8].copy_from_slice(&batch.to_be_bytes());
        bytes[8..].copy_from_slice(self.store.as_bytes());
        xxh3_64(&bytes)
    }
}
