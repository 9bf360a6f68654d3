//! A store in one file: the worked example of `docs/adding-a-store.md`.
//!
//! The file is a log of outcomes. An entry contains either a commit record with its values, or the fact that a
//! transaction id was aborted. An entry is valid as a whole or not at all, so a commit needs one append and one sync.
//! The store reads the file once, when it opens the file, and then knows everything else. The store never rewrites the
//! file, so garbage stays in the file.
//!
//! `cargo run --example store_in_a_file -- PATH` opens a store and runs the conformance suite on it.

use std::collections::{BTreeMap, HashMap};
use std::fs::File;
use std::io::Read;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};

use aft_core::{Commit, Key, Outcome, TransactionId, Version};
use aft_storage::{
    CommitBatch, LogPage, LogPosition, LogScope, Storage, StorageError, codec, conformance,
};
use async_trait::async_trait;
use bytes::{Buf, BufMut, Bytes};
use xxhash_rust::xxh3::xxh3_64;

/// Size of the header before each entry: the entry's length (4 bytes) and its checksum (8 bytes).
const HEAD_BYTES: usize = 12;
const PAGE_COMMITS_MAX: usize = 1000;

/// A [`Storage`] in one file. A file lock keeps other processes out.
pub struct FileStore {
    state: Arc<Mutex<State>>,
}

struct State {
    file: File,
    /// Offset in the file after the last entry, in bytes.
    end: u64,
    /// Whether a write has failed. The contents of the file are then unknown until the store is opened again.
    is_broken: bool,
    outcomes: HashMap<TransactionId, Outcome>,
    log: Vec<Arc<Commit>>,
    /// Offset and length of each value in the file, in bytes.
    values: BTreeMap<(Key, Version), (u64, usize)>,
}

impl FileStore {
    /// Opens the file, or creates it.
    pub fn open(path: &Path) -> Result<Self, StorageError> {
        let mut options = File::options();
        let opened = options.read(true).write(true).create(true).truncate(false).open(path);
        let mut file = opened.map_err(refused)?;
        file.try_lock().map_err(|error| StorageError::Refused(error.to_string()))?;
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes).map_err(refused)?;
        let mut state = State {
            file,
            end: 0,
            is_broken: false,
            outcomes: HashMap::new(),
            log: Vec::new(),
            values: BTreeMap::new(),
        };
        state.read(bytes.into())?;
        Ok(Self { state: Arc::new(Mutex::new(state)) })
    }

    /// Runs `work`, which waits for the disk, on a thread that may block. The work runs to its end even if the caller
    /// drops the future.
    async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut State) -> Result<T, StorageError> + Send + 'static,
    ) -> Result<T, StorageError> {
        let state = self.state.clone();
        let work = move || work(&mut state.lock().unwrap_or_else(PoisonError::into_inner));
        let done = tokio::task::spawn_blocking(work).await;
        done.map_err(|error| StorageError::Unconfirmed(error.to_string()))?
    }
}

impl Drop for State {
    fn drop(&mut self) {
        // A child that another thread starts shares the open file for a moment, and would keep the lock.
        let _ = self.file.unlock();
    }
}

impl State {
    /// Reads all entries of the file. If a crash left an incomplete last entry, the store removes this entry: its
    /// commit was never acknowledged.
    fn read(&mut self, mut rest: Bytes) -> Result<(), StorageError> {
        while rest.len() >= HEAD_BYTES {
            let mut head = rest.slice(..HEAD_BYTES);
            let (length, sum) = (head.get_u32() as usize, head.get_u64());
            let behind = HEAD_BYTES + length;
            if rest.len() < behind {
                break;
            }
            let entry = rest.slice(HEAD_BYTES..behind);
            if xxh3_64(&entry) != sum {
                if rest.len() == behind {
                    break;
                }
                return Err(StorageError::Damaged(format!("the entry at byte {}", self.end)));
            }
            self.take_in(entry)?;
            rest.advance(behind);
        }
        self.file.set_len(self.end).map_err(refused)
    }

    /// Adds the entry at offset `self.end` to the tables in memory.
    fn take_in(&mut self, entry: Bytes) -> Result<(), StorageError> {
        let length = entry.len();
        let mut left = entry;
        let id = TransactionId::parse(&String::from_utf8_lossy(&part(&mut left)?));
        let id = id.map_err(|error| StorageError::Damaged(error.to_string()))?;
        let outcome = codec::decode_outcome(&id, part(&mut left)?)?;
        if let Outcome::Committed(commit) = &outcome {
            for written in &commit.keys {
                let bytes = part(&mut left)?.len();
                let at = self.end + (HEAD_BYTES + length - left.len() - bytes) as u64;
                let name = (written.key.clone(), commit.version.clone());
                self.values.insert(name, (at, bytes));
            }
            self.log.push(commit.clone());
        }
        self.outcomes.insert(id, outcome);
        self.end += (HEAD_BYTES + length) as u64;
        Ok(())
    }

    /// Returns the outcome of a transaction id. If the id has no outcome yet, `wanted` becomes its outcome. The write
    /// in this function is the commit point.
    fn decide(
        &mut self,
        id: TransactionId,
        wanted: Outcome,
        values: &[Bytes],
    ) -> Result<Outcome, StorageError> {
        if let Some(there) = self.outcomes.get(&id) {
            return Ok(there.clone());
        }
        if self.is_broken {
            // This may be the same commit whose write failed, so the store can answer neither yes nor no.
            return Err(StorageError::Unconfirmed(
                "an earlier write to the file failed; open the store again".to_owned(),
            ));
        }
        let mut entry = vec![0; HEAD_BYTES];
        let record = codec::encode_outcome(&id, &wanted);
        let parts = [id.as_str().as_bytes(), &record].into_iter();
        for part in parts.chain(values.iter().map(|value| &value[..])) {
            let length = u32::try_from(part.len()).map_err(too_large)?;
            entry.put_u32(length);
            entry.put_slice(part);
        }
        let body = entry.split_off(HEAD_BYTES);
        entry.clear();
        entry.put_u32(u32::try_from(body.len()).map_err(too_large)?);
        entry.put_u64(xxh3_64(&body));
        entry.extend_from_slice(&body);
        let written = self.file.write_all_at(&entry, self.end);
        written.and_then(|()| self.file.sync_data()).map_err(|error| {
            self.is_broken = true;
            StorageError::Unconfirmed(error.to_string())
        })?;
        self.take_in(body.into())?;
        Ok(wanted)
    }

    fn value(&self, key: &Key, version: &Version) -> Result<Option<Bytes>, StorageError> {
        let Some(&(at, length)) = self.values.get(&(key.clone(), version.clone())) else {
            return Ok(None);
        };
        let mut value = vec![0; length];
        self.file.read_exact_at(&mut value, at).map_err(refused)?;
        Ok(Some(value.into()))
    }

    fn page(&self, position: &LogPosition) -> Result<LogPage, StorageError> {
        // A position is the number of commits that the reader has received. The beginning of the log is the empty
        // position.
        let from = match position.0.len() {
            0 => 0,
            8 => usize::try_from(position.0.clone().get_u64()).unwrap_or(usize::MAX),
            _ => return Err(StorageError::Refused("the position is of another store".into())),
        };
        let commits: Vec<_> = self.log.iter().skip(from).take(PAGE_COMMITS_MAX).cloned().collect();
        let next = from + commits.len();
        let position = (next as u64).to_be_bytes();
        Ok(LogPage {
            commits,
            next: LogPosition(Bytes::copy_from_slice(&position)),
            end: next >= self.log.len(),
            damaged: 0,
        })
    }
}

/// Splits the next part off an entry. Each part consists of its length and its bytes.
fn part(entry: &mut Bytes) -> Result<Bytes, StorageError> {
    let cut = || StorageError::Damaged("an entry ends before its last part".to_owned());
    let length = entry.try_get_u32().map_err(|_| cut())? as usize;
    (entry.len() >= length).then(|| entry.split_to(length)).ok_or_else(cut)
}

fn refused(error: std::io::Error) -> StorageError {
    StorageError::Refused(error.to_string())
}

fn too_large(_: std::num::TryFromIntError) -> StorageError {
    StorageError::Unsuitable(
        "the commit is too large for one entry of the file: the limit is 4 GiB".to_owned(),
    )
}

#[async_trait]
impl Storage for FileStore {
    async fn commit(&self, batch: CommitBatch) -> Result<Outcome, StorageError> {
        codec::check(&batch)?;
        let CommitBatch { commit, values, .. } = batch;
        let id = commit.version.writer.transaction_id();
        self.run(move |state| state.decide(id, Outcome::Committed(commit), &values)).await
    }

    async fn outcome(&self, id: &TransactionId) -> Result<Option<Outcome>, StorageError> {
        let id = id.clone();
        self.run(move |state| Ok(state.outcomes.get(&id).cloned())).await
    }

    async fn settle_aborted(&self, id: &TransactionId) -> Result<Outcome, StorageError> {
        let id = id.clone();
        self.run(move |state| state.decide(id, Outcome::Aborted, &[])).await
    }

    async fn versions(
        &self,
        wanted: &[(Key, Version)],
    ) -> Result<Vec<Option<Bytes>>, StorageError> {
        let wanted = wanted.to_vec();
        self.run(move |state| wanted.iter().map(|(key, v)| state.value(key, v)).collect()).await
    }

    async fn commits_since(
        &self,
        position: &LogPosition,
        _scope: LogScope,
    ) -> Result<LogPage, StorageError> {
        let position = position.clone();
        self.run(move |state| state.page(&position)).await
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let path = std::env::args_os()
        .nth(1)
        .ok_or("the path of the store's file is missing; usage: store_in_a_file PATH")?;
    let store = FileStore::open(Path::new(&path))?;
    // Each run on the same file needs its own keys and transaction ids.
    let run = aft_ops::clock::random_seed()? >> 1;
    conformance::run(Arc::new(store), run).await;
    println!("the store passes the conformance suite");
    Ok(())
}
