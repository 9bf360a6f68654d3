//! Lets the tasks of the runtime use the server, which belongs to another thread.

use std::sync::Arc;

use aft_transport::Wake;
use tokio::sync::{mpsc, oneshot};

use crate::server::Server;

/// Further tasks wait for room.
const JOBS_MAX: usize = 64;

pub(crate) type Job = Box<dyn FnOnce(&mut Server) + Send>;

#[derive(Clone)]
pub(crate) struct Mailbox {
    jobs: mpsc::Sender<Job>,
    wake: Arc<Wake>,
}

impl Mailbox {
    /// `wake` ends the sleep of the thread that takes the jobs from the receiver.
    pub(crate) fn new(wake: Arc<Wake>) -> (Self, mpsc::Receiver<Job>) {
        let (jobs, receiver) = mpsc::channel(JOBS_MAX);
        (Self { jobs, wake }, receiver)
    }

    /// Runs a job between two rounds of the server. `None` if the server has ended.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        job: impl FnOnce(&mut Server) -> T + Send + 'static,
    ) -> Option<T> {
        let (sender, result) = oneshot::channel();
        // The asker may have gone meanwhile.
        let job: Job = Box::new(|server| drop(sender.send(job(server))));
        self.jobs.send(job).await.ok()?;
        self.wake.wake();
        result.await.ok()
    }
}
