//! The threads of a store on a real machine: a few that read, and one that writes.
//!
//! The store has its own threads and does not use the blocking pool of a runtime. So callers can poll its
//! futures without a runtime, and the number of running and waiting reads is limited.

use std::io;
use std::thread::JoinHandle;

use crossbeam::channel::{self, Sender, TrySendError};
use parking_lot::Mutex;

use super::machine::{Job, Workers};
use super::writer::Writer;
use aft_storage::StorageError;

/// Number of threads that read. Most reads are short or wait for the disk.
const READERS: usize = 4;
const WAITING_MAX: usize = 4096;

/// The threads of one store. The readers end when this value is dropped.
#[derive(Debug)]
pub(super) struct Threads {
    reads: Sender<Job>,
    writer: Mutex<Option<JoinHandle<()>>>,
}

impl Threads {
    pub fn start() -> io::Result<Self> {
        let (reads, queue) = channel::bounded::<Job>(WAITING_MAX);
        for n in 0..READERS {
            let queue = queue.clone();
            std::thread::Builder::new()
                .name(format!("aft-store-read{n}"))
                .spawn(move || queue.into_iter().for_each(|job| job()))?;
        }
        Ok(Self { reads, writer: Mutex::default() })
    }
}

impl Workers for Threads {
    fn read(&self, job: Job) -> Result<(), StorageError> {
        self.reads.try_send(job).map_err(|error| match error {
            TrySendError::Full(_) => {
                StorageError::Refused(format!("{WAITING_MAX} reads are already waiting"))
            }
            TrySendError::Disconnected(_) => super::closed(),
        })
    }

    fn start(&self, writer: Writer) -> io::Result<()> {
        let thread = std::thread::Builder::new().name("aft-store-write".into());
        *self.writer.lock() = Some(thread.spawn(move || writer.run())?);
        Ok(())
    }

    fn join(&self) {
        let writer = self.writer.lock().take();
        if writer.is_some_and(|writer| writer.join().is_err()) {
            tracing::error!(
                event = "embedded.writer_panicked",
                code = "INTERNAL",
                "the thread that writes to the store has panicked"
            );
        }
    }
}
