//! How other threads reach the worker.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crossbeam::channel::Sender;
use crossbeam::queue::SegQueue;
use tokio::sync::{Notify, oneshot, watch};

use super::calls::{FromNetwork, NetworkCall};
use crate::counters::SocketStatus;
use crate::sampler::Observation;
use crate::upkeep::Upkeep;
use aft_api::ErrorCode;
use aft_api::v1::transact_request::End;
use aft_api::v1::{Failure, State, Step, StepResult, TransactRequest, TransactResponse, step};
use aft_cluster::peer::IdentityRead;
use aft_core::{Commit, Key};
use aft_door::{Caller, Service};
use aft_node::{Address, Node, Refusal, Status};
use aft_ops::clock::Clock;
use aft_storage::ClockReading;
use aft_storage::hints::{Hint, Reach};
use aft_storage::horizon::Horizon;
use aft_transport::Wake;

/// A command of another thread to the worker.
pub(crate) enum Command {
    /// Report the status of the node and of the sockets.
    Status(oneshot::Sender<(Status, SocketStatus)>),
    /// Report what has happened since the last such command.
    Observe(oneshot::Sender<Observation>),
    /// Let this function look at the node.
    Ask(Box<dyn FnOnce(&Node) + Send>),
    /// A new reading of the store's clock, and the time since boot at which it was taken.
    StoreClock(ClockReading, Duration),
    /// The store's horizon.
    StoreHorizon(Horizon),
    /// A read of the store's identity has ended. `None` after a failure.
    StoreIdentity(Option<IdentityRead>),
    /// The store's log has an entry that cannot be read.
    LogDamaged,
    /// See [`Event::StoreHistory`](aft_node::Event::StoreHistory).
    StoreHistory(u64),
    /// The store's server was restarted or replaced.
    StoreFailedOver {
        /// Whether the log is read only from its end.
        skips_log: bool,
    },
    /// A scan of the store's log for commits of other nodes begins. The scan waits until the worker drops the sender.
    LogScanStarted(oneshot::Sender<()>),
    /// The scan has found these commits of other nodes.
    Learned(Vec<Arc<Commit>>),
    /// The scan has reached the end of the log.
    LogScanFinished,
    /// A subscription to the store's hints has begun, or has ended.
    HintsArrive(Option<Reach>),
    /// A hint of the store.
    Hint(Hint),
    /// The other nodes of the cluster. The list replaces the one before.
    Members(Vec<Address>),
    /// Programs that receive all commits but are not nodes: the manager.
    Listeners(Vec<Address>),
    /// Begin no new transactions. End when no transaction runs, or at the latest after this time.
    Drain(Duration),
}

/// Hands commands to the worker from any thread.
#[derive(Clone)]
pub(crate) struct Handle {
    pub(super) commands: Arc<SegQueue<Command>>,
    pub(super) calls: Sender<FromNetwork>,
    pub(super) wake: Arc<Wake>,
    pub(super) log_scan_wish: Arc<Notify>,
    pub(super) urgent_log_scan: Arc<Notify>,
    pub(super) hint_wishes: watch::Receiver<Option<Reach>>,
    pub(super) requests: Arc<AtomicU64>,
    pub(super) clock: Clock,
    pub(crate) upkeep: Upkeep,
}

impl Service for Handle {
    fn transact(
        &self,
        caller: Caller,
        request: TransactRequest,
    ) -> Pin<Box<dyn Future<Output = TransactResponse> + Send>> {
        self.requests.fetch_add(1, Ordering::Relaxed);
        Box::pin(self.call(caller, request))
    }

    fn closed(&self, connection: u64) {
        // A worker that has ended holds nothing for the connection.
        let _ = self.calls.send(FromNetwork::Closed(connection));
        self.wake.wake();
    }
}

fn may_commit(request: &TransactRequest) -> bool {
    use step::Step::{Get, Groups, Peek, Scan, Watch};
    let reads =
        |step: &Step| matches!(step.step, Some(Get(_) | Scan(_) | Watch(_) | Groups(_) | Peek(_)));
    let is_own = request.begin.is_none() && request.attempt.is_empty();
    matches!(request.end, Some(End::Commit(_))) || is_own && !request.steps.iter().all(reads)
}

/// The response to a request that the worker will not answer.
fn ended(may_have_committed: bool) -> TransactResponse {
    if !may_have_committed {
        // Released clients know these words, and wait for the next sidecar.
        let why = Refusal::Draining;
        return Failure::new(ErrorCode::SidecarUnavailable, why.label(), why.to_string()).into();
    }
    // Not `draining`, which says that nothing took effect.
    let why = "this sidecar has ended before it knew the outcome";
    let error = Some(Failure::new(ErrorCode::OutcomeUnknown, "undecided", why));
    TransactResponse { error, state: State::Unknown.into(), ..TransactResponse::default() }
}

impl Handle {
    /// The door, for the gateway.
    pub(crate) fn service(&self) -> Arc<dyn Service> {
        Arc::new(self.clone())
    }

    /// Hands a request of the sidecar itself to the door. A sidecar with only such requests counts as idle.
    pub(crate) async fn own_step(
        &self,
        caller: Caller,
        step: step::Step,
    ) -> Result<StepResult, Failure> {
        let steps = vec![Step { step: Some(step) }];
        let mut reply =
            self.call(caller, TransactRequest { steps, ..TransactRequest::default() }).await;
        reply.error.map_or_else(|| Ok(reply.results.pop().unwrap_or_default()), Err)
    }

    fn call(
        &self,
        caller: Caller,
        request: TransactRequest,
    ) -> impl Future<Output = TransactResponse> + Send + use<> {
        let (reply, receiver) = oneshot::channel();
        let may_commit = may_commit(&request);
        let call = NetworkCall { at: self.clock.elapsed(), caller, request, reply };
        let is_sent = self.calls.send(FromNetwork::Call(Box::new(call))).is_ok();
        self.wake.wake();
        async move { receiver.await.unwrap_or_else(|_| ended(is_sent && may_commit)) }
    }

    pub(crate) fn send(&self, command: Command) {
        self.commands.push(command);
        self.wake.wake();
    }

    /// Tells the node a reading of the store's clock that has just been taken.
    pub(crate) fn tell_clock(&self, reading: ClockReading) {
        self.send(Command::StoreClock(reading, aft_storage::clock::since_boot()));
    }

    /// Asks the node a question between two events. `None` if the worker has ended.
    pub(crate) async fn ask<T: Send + 'static>(
        &self,
        question: impl FnOnce(&Node) -> T + Send + 'static,
    ) -> Option<T> {
        let (sender, receiver) = oneshot::channel();
        self.send(Command::Ask(Box::new(move |node| drop(sender.send(question(node))))));
        receiver.await.ok()
    }

    /// What has happened since the last call. `None` if the worker has ended.
    pub(crate) async fn observe(&self) -> Option<Observation> {
        let (sender, receiver) = oneshot::channel();
        self.send(Command::Observe(sender));
        receiver.await.ok()
    }

    /// The keys whose values are cached. `None` if the worker has ended.
    pub(crate) async fn cached_keys(&self) -> Option<Vec<Key>> {
        let mut keys = self.ask(Node::cached_keys).await?;
        keys.sort_unstable();
        keys.dedup();
        Some(keys)
    }

    /// Announces a scan of the log, and returns when the worker knows. The scan counts only for commits that the node
    /// heard of before this moment.
    pub(crate) async fn begin_reading(&self) {
        let (sender, receiver) = oneshot::channel();
        self.send(Command::LogScanStarted(sender));
        let _ = receiver.await;
    }

    /// Number of the requests of clients since the start.
    pub(crate) fn requests(&self) -> u64 {
        self.requests.load(Ordering::Relaxed)
    }

    /// Returns when a client waits for the next scan of the log.
    pub(crate) async fn log_scan_wanted(&self) {
        self.log_scan_wish.notified().await;
    }

    /// Returns when a client waits for a fresh read, so that the next scan of the log should begin at once.
    pub(crate) async fn log_scan_urgent(&self) {
        self.urgent_log_scan.notified().await;
    }

    /// The hints that the door wants.
    pub(crate) fn hint_wishes(&self) -> watch::Receiver<Option<Reach>> {
        self.hint_wishes.clone()
    }

    /// The status of the node and of the sockets. `None` if the worker has ended.
    pub(crate) async fn status(&self) -> Option<(Status, SocketStatus)> {
        let (sender, receiver) = oneshot::channel();
        self.send(Command::Status(sender));
        receiver.await.ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_request_without_effect_is_told_of_a_drain() {
        let refused = ended(false).error.unwrap();
        assert!(refused.detail.starts_with("this sidecar is shutting down"), "{refused:?}");
        let unknown = ended(true).error.unwrap();
        assert_eq!(unknown.error_code(), ErrorCode::OutcomeUnknown);
        assert_ne!(unknown.reason, refused.reason);
    }
}
