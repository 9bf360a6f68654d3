//! The disk of the node's machine, with its faults. A process may end at each change of the disk.

use std::fmt;
use std::io::{Error, ErrorKind, Result};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use aft_core::TransactionId;
use aft_store_embedded::machine::{Access, FileInfo, Files, Space, StoredFile};
use fastrand::Rng;
use parking_lot::Mutex;

use crate::Flaw;
use crate::backend::News;
use crate::disk::{Disk, FileId};

/// Free space of a disk that is not full. The store never gets near the end of it.
const PLENTY_BYTES: u64 = 1 << 40;
/// Most bytes that are left on a disk that fills up.
const ROOM_BYTES_MAX: u64 = 100_000;
/// Longest time for which the disk is full, in milliseconds.
const FULL_MS_MAX: u64 = 5_000;
/// Longest time that a read or write usually waits for the disk, in microseconds.
const LATENCY_US_MAX: u64 = 2_000;
/// The same for a slow disk.
const SLOW_US_MAX: u64 = 2_000_000;

/// A disk that the store's code and the simulated engine share.
#[derive(Clone)]
pub(super) struct Drive(Arc<Mutex<State>>);

struct State {
    disk: Disk,
    rng: Rng,
    faults: Faults,
    flaw: Option<Flaw>,
    /// Name of the incarnation that runs, or ran last.
    incarnation: String,
    /// Whether the process has ended in the middle of its work. Nothing works until the next process starts.
    has_ended: bool,
    /// Bytes that fit on the disk, while other programs fill it, and the time when they stop.
    full: Option<(u64, Duration)>,
    news: News,
}

/// The probability of each fault on each occasion.
#[derive(Default)]
struct Faults {
    /// The process ends just before or after a change of the disk.
    ends: f64,
    /// A sync fails.
    sync_fails: f64,
    /// The disk begins to fill up before a turn of the writer.
    fills_up: f64,
    /// A read or write waits for a slow disk.
    slow: f64,
}

impl Faults {
    fn draw(rng: &mut Rng, is_fair: bool) -> Self {
        let mut share = |most: f64| if rng.bool() { rng.f64() * most } else { 0.0 };
        Self {
            ends: if is_fair { 0.0 } else { share(0.01) },
            sync_fails: share(0.1),
            fills_up: share(0.05),
            slow: share(0.2),
        }
    }
}

impl Drive {
    /// An empty disk without faults.
    pub fn new(seed: u64, flaw: Option<Flaw>) -> Self {
        Self(Arc::new(Mutex::new(State {
            disk: Disk::default(),
            rng: Rng::with_seed(seed),
            faults: Faults::default(),
            flaw,
            incarnation: String::new(),
            has_ended: false,
            full: None,
            news: News::default(),
        })))
    }

    pub fn begin_faults(&self, is_fair: bool) {
        let state = &mut *self.0.lock();
        state.faults = Faults::draw(&mut state.rng, is_fair);
    }

    pub fn is_full(&self) -> bool {
        self.0.lock().full.is_some()
    }

    pub fn end_faults(&self) {
        let state = &mut *self.0.lock();
        (state.faults, state.full) = (Faults::default(), None);
    }

    /// A process starts. The machine may have lost its power since the last process ended.
    pub fn start(&self, incarnation: &str) {
        let state = &mut *self.0.lock();
        // A process may open the store several times.
        if state.incarnation == incarnation {
            return;
        }
        incarnation.clone_into(&mut state.incarnation);
        state.has_ended = false;
        if state.rng.bool() {
            state.news.events.push("disk: loses power");
            state.disk = state.disk.after_power_failure(&mut state.rng);
        }
    }

    /// How long a read or write waits for the disk.
    pub fn latency(&self) -> Duration {
        let state = &mut *self.0.lock();
        let is_slow = state.rng.f64() < state.faults.slow;
        if is_slow {
            state.news.events.push("disk: is slow");
        }
        let most = if is_slow { SLOW_US_MAX } else { LATENCY_US_MAX };
        Duration::from_micros(state.rng.u64(50..most))
    }

    /// Time passes. Other programs fill the disk, or make room again.
    pub fn pass_time(&self, now: Duration) {
        let state = &mut *self.0.lock();
        if state.full.is_some_and(|(_, until)| now >= until) {
            state.full = None;
        } else if state.full.is_none() && state.rng.f64() < state.faults.fills_up {
            state.news.events.push("disk: is full");
            let room = state.rng.u64(0..ROOM_BYTES_MAX);
            let until = now + Duration::from_millis(state.rng.u64(1..FULL_MS_MAX));
            state.full = Some((state.disk.used_bytes() + room, until));
        }
    }

    pub fn space(&self) -> Space {
        let state = self.0.lock();
        let full = state.full.map(|(bytes, _)| bytes.saturating_sub(state.disk.used_bytes()));
        Space { free: full.unwrap_or(PLENTY_BYTES), total: full.unwrap_or(PLENTY_BYTES) }
    }

    /// A random number below `end`.
    pub fn random(&self, end: usize) -> usize {
        self.0.lock().rng.usize(..end)
    }

    /// What has happened since the last call.
    pub fn take_news(&self) -> News {
        std::mem::take(&mut self.0.lock().news)
    }

    /// Notes the ids whose outcome the engine has stored.
    pub fn note_decided(&self, ids: impl IntoIterator<Item = TransactionId>) {
        self.0.lock().news.may_be_decided.extend(ids);
    }

    pub fn look<T>(&self, look: impl FnOnce(&Disk) -> Result<T>) -> Result<T> {
        let state = self.0.lock();
        if state.has_ended { Err(has_ended()) } else { look(&state.disk) }
    }

    /// Changes the disk. The process may end just before or after the change.
    pub fn change<T>(&self, change: impl FnOnce(&mut Disk) -> Result<T>) -> Result<T> {
        let state = &mut *self.0.lock();
        if state.has_ended {
            return Err(has_ended());
        }
        if state.rng.f64() >= state.faults.ends {
            return change(&mut state.disk);
        }
        state.has_ended = true;
        state.news.stops_node = true;
        state.news.events.push("disk: a process ends during a change");
        if state.rng.bool() {
            // The process never learns of the result.
            let _ = change(&mut state.disk);
        }
        Err(has_ended())
    }

    pub fn write(&self, file: FileId, offset: u64, bytes: &[u8]) -> Result<()> {
        let full = self.0.lock().full;
        self.change(|disk| {
            let needed = disk.bytes_for(file, offset, bytes.len())?;
            match full {
                Some((fits, _)) if needed > 0 && disk.used_bytes() + needed > fits => {
                    Err(ErrorKind::StorageFull.into())
                }
                _ => disk.write(file, offset, bytes),
            }
        })
    }

    pub fn sync(&self, file: FileId) -> Result<()> {
        let fails = self.draw_failed_sync();
        self.change(|disk| {
            if fails {
                disk.fail_sync(file)
            } else {
                disk.sync(file)
            }
            Ok(())
        })?;
        if fails { Err(Error::other("the disk could not write all data")) } else { Ok(()) }
    }

    fn draw_failed_sync(&self) -> bool {
        let state = &mut *self.0.lock();
        let fails = !state.has_ended && state.rng.f64() < state.faults.sync_fails;
        if fails {
            state.news.events.push("disk: fails to sync");
        }
        fails
    }

    /// Syncs the journal after a commit. With [`Flaw::Unsynced`], does nothing.
    pub fn sync_commit(&self, file: FileId) -> Result<()> {
        let is_flawed = self.0.lock().flaw == Some(Flaw::Unsynced);
        if is_flawed { Ok(()) } else { self.sync(file) }
    }

    pub fn sync_folder(&self, path: &str) -> Result<()> {
        let folder = self.look(|disk| disk.find(path).ok_or(ErrorKind::NotFound.into()))?;
        self.sync(folder)
    }
}

fn has_ended() -> Error {
    Error::other("the process has ended")
}

impl fmt::Debug for Drive {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Drive")
    }
}

/// The path as the simulated disk has it.
fn name(path: &Path) -> &str {
    path.to_str().unwrap_or_default()
}

impl Files for Drive {
    fn list(&self, folder: &Path) -> Result<Vec<FileInfo>> {
        self.look(|disk| {
            let info = |(name, id): (String, FileId)| {
                let is_folder = disk.is_folder(id);
                let (len, changes) =
                    if is_folder { (0, 0) } else { (disk.len(id)?, disk.changes(id)?) };
                let changed = SystemTime::UNIX_EPOCH + Duration::from_nanos(changes);
                Ok(FileInfo { path: folder.join(name), is_folder, len, changed: Some(changed) })
            };
            disk.names(name(folder))?.into_iter().map(info).collect()
        })
    }

    fn open(&self, path: &Path, access: Access) -> Result<Box<dyn StoredFile>> {
        let found = self.look(|disk| Ok(disk.find(name(path))))?;
        let id = match (found, access) {
            (Some(id), _) => id,
            (None, Access::Create) => self.change(|disk| disk.create(name(path)))?,
            (None, _) => return Err(ErrorKind::NotFound.into()),
        };
        Ok(Box::new(OpenFile { drive: self.clone(), id }))
    }

    fn remove(&self, path: &Path) -> Result<()> {
        self.change(|disk| disk.remove(name(path)))
    }

    fn sync_folder(&self, folder: &Path) -> Result<()> {
        Self::sync_folder(self, name(folder))
    }
}

#[derive(Debug)]
struct OpenFile {
    drive: Drive,
    id: FileId,
}

impl StoredFile for OpenFile {
    fn len(&self) -> Result<u64> {
        self.drive.look(|disk| disk.len(self.id))
    }

    fn read_at(&self, bytes: &mut [u8], offset: u64) -> Result<usize> {
        self.drive.look(|disk| disk.read(self.id, offset, bytes))
    }

    fn write_all_at(&self, bytes: &[u8], offset: u64) -> Result<()> {
        self.drive.write(self.id, offset, bytes)
    }

    fn set_len(&self, len: u64) -> Result<()> {
        self.drive.change(|disk| disk.set_len(self.id, len))
    }

    fn sync(&self) -> Result<()> {
        self.drive.sync(self.id)
    }
}

/// The path of a file in a folder of the simulated disk.
pub(super) fn in_folder(folder: &str, name: &str) -> String {
    PathBuf::from(folder).join(name).to_string_lossy().into_owned()
}
