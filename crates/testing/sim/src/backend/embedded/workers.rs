//! Runs the reads and writes of the embedded store on the virtual clock. Each of them waits for the disk first, and then
//! happens at one moment.

use std::fmt;
use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use aft_storage::StorageError;
use aft_storage::runtime::Runtime;
use aft_store_embedded::Writer;
use aft_store_embedded::machine::{Job, Workers};
use tokio::sync::Notify;

use super::drive::Drive;

/// Longest time without a turn of the writer. A store that has failed is opened again in such a turn.
const IDLE_MAX: Duration = Duration::from_millis(500);

pub(super) struct SimWorkers {
    runtime: Arc<dyn Runtime>,
    drive: Drive,
    request: Arc<Notify>,
}

impl SimWorkers {
    pub fn new(runtime: Arc<dyn Runtime>, drive: Drive) -> Self {
        Self { runtime, drive, request: Arc::default() }
    }
}

impl fmt::Debug for SimWorkers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SimWorkers")
    }
}

impl Workers for SimWorkers {
    fn read(&self, job: Job) -> Result<(), StorageError> {
        let wait = self.runtime.sleep(self.drive.latency());
        self.runtime.spawn(Box::pin(async move {
            wait.await;
            job();
        }));
        Ok(())
    }

    fn start(&self, mut writer: Writer) -> io::Result<()> {
        let (runtime, drive) = (self.runtime.clone(), self.drive.clone());
        let request = self.request.clone();
        self.runtime.spawn(Box::pin(async move {
            loop {
                tokio::select! {
                    () = request.notified() => {}
                    () = runtime.sleep(IDLE_MAX) => {}
                }
                runtime.sleep(drive.latency()).await;
                drive.pass_time(runtime.since_boot());
                if let ControlFlow::Break(()) = writer.turn() {
                    return;
                }
            }
        }));
        Ok(())
    }

    fn wake_writer(&self) {
        self.request.notify_one();
    }
}
