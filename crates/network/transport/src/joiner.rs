//! Joins the parts of large messages, because a ZeroMQ socket takes a message in one piece only. A separate thread
//! copies the parts, so that other clients do not wait for the copy.

use std::sync::Arc;
use std::sync::mpsc::{Sender, channel};
use std::time::Duration;

use crossbeam::queue::SegQueue;

use super::{MessageParts, Wake};

/// A message in one piece, ready to be sent to its endpoint.
pub(super) struct Joined {
    pub(super) endpoint: String,
    pub(super) bytes: Vec<u8>,
    /// The message is dropped if it has not been sent by this time.
    pub(super) until: Option<Duration>,
}

type Job = (String, MessageParts, Option<Duration>);

/// Hands messages to the joining thread. The thread starts with the first message and ends when the `Joiner` is
/// dropped.
pub(super) struct Joiner {
    jobs: Option<Sender<Job>>,
    done: Arc<SegQueue<Joined>>,
    wake: Arc<Wake>,
    /// Bytes of the messages that were handed in and not taken out yet.
    bytes: usize,
}

impl Joiner {
    /// `wake` wakes the owner of the sockets when a message is joined.
    pub(super) fn new(wake: Arc<Wake>) -> Self {
        Self { jobs: None, done: Arc::default(), wake, bytes: 0 }
    }

    /// Hands a message to the joining thread. Returns the message if the thread cannot run.
    pub(super) fn join(
        &mut self,
        endpoint: String,
        parts: MessageParts,
        until: Option<Duration>,
    ) -> Result<(), Job> {
        let bytes = parts.len();
        let job = (endpoint, parts, until);
        if self.jobs.is_none() {
            self.jobs = self.begin();
        }
        match &self.jobs {
            Some(jobs) => jobs.send(job).map_err(|refused| refused.0)?,
            None => return Err(job),
        }
        self.bytes += bytes;
        Ok(())
    }

    fn begin(&self) -> Option<Sender<Job>> {
        let (sender, jobs) = channel::<Job>();
        let (done, wake) = (self.done.clone(), self.wake.clone());
        let work = move || {
            for (endpoint, parts, until) in jobs {
                done.push(Joined { endpoint, bytes: parts.into_vec(), until });
                wake.wake();
            }
        };
        let thread = std::thread::Builder::new().name("aft-join".into()).spawn(work);
        thread.is_ok().then_some(sender)
    }

    /// Takes out the next joined message, if there is one.
    pub(super) fn next(&mut self) -> Option<Joined> {
        let joined = self.done.pop()?;
        self.bytes -= joined.bytes.len();
        Some(joined)
    }

    /// Whether a joined message waits to be taken out.
    pub(super) fn is_ready(&self) -> bool {
        !self.done.is_empty()
    }

    /// Bytes of the messages that were handed in and not taken out yet.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }
}
