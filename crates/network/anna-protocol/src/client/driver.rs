//! What runs the client's state machine: sockets in a program, a simulated network in the simulator.

use std::fmt::Debug;

use async_trait::async_trait;

use super::ClientError;
use super::core::{Counters, Operation, QuorumSetting};
use aft_wire::lattice::Lattice;

/// The result of an operation. The result of a successful write is `None`.
pub type OperationResult = Result<Option<Lattice>, ClientError>;

/// Runs a [`Core`](super::core::Core): gives it commands, messages and the time, and carries out its effects.
#[async_trait]
pub trait Driver: Debug + Send + Sync + 'static {
    /// Runs an operation and returns its result. If the caller drops the future, the operation is cancelled.
    async fn run(&self, key: &str, operation: Operation) -> OperationResult;

    /// Starts an operation and discards its result.
    fn run_detached(&self, key: &str, operation: Operation);

    /// Looks up the key's addresses ahead of their use.
    fn prefetch(&self, key: &str);

    /// Changes how the operations that start afterwards count replicas.
    fn set_quorum(&self, setting: QuorumSetting);

    /// Takes the updates that the store sends to this machine from now on.
    fn take_updates(&self) {}

    /// Event counts since the client was opened, and current sizes.
    fn counters(&self) -> Counters;
}
