//! The seam between the store and its servers: connecting, and sending commands on a connection.
//!
//! The store repeats requests, limits their time and reconnects by itself. An implementation of [`Servers`] only passes
//! commands on, and returns the replies as they come. The module `client` speaks to real servers. The simulator has a
//! model of Redis instead.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::stream::BoxStream;

use super::{Command, Fault, FaultKind, OpenError, Reply, Result};
use aft_storage::progress::Progress;

/// Whether the servers form a cluster, as the servers themselves report.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Topology {
    /// One server, or a master that sentinels watch.
    One,
    /// A Redis cluster.
    Cluster,
}

/// The purpose of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// Requests that are safe to repeat. A cluster client may repeat them by itself.
    Read,
    /// Reads that replicas of a cluster may answer.
    ReadReplicas,
    /// Writes. The client must not repeat them: the store has to know whether an earlier attempt may have taken effect.
    Write,
    /// Writes, and on a single server also reads, that are so large that they may take minutes.
    WriteLarge,
}

/// What to connect to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Target {
    /// Whether to connect to a cluster.
    pub topology: Topology,
    /// What the connection is for.
    pub purpose: Purpose,
    /// Time limit for connecting to each server.
    pub timeout: Duration,
}

/// The configured servers, and the way to reach them. The text form lists their addresses without passwords.
#[async_trait]
pub trait Servers: fmt::Debug + fmt::Display + Send + Sync + 'static {
    /// Connects to the cluster, or for [`Topology::One`] to the first server that answers. The server may belong to a
    /// cluster.
    async fn connect(&self, to: Target) -> Result<Arc<dyn Connection>>;

    /// See [`Storage::refused_logins`](aft_storage::Storage::refused_logins).
    fn refused_logins(&self) -> u64 {
        0
    }

    /// The number of the database.
    fn database(&self) -> i64 {
        0
    }

    /// Subscribes to a channel of a single server, on a connection of its own. The messages end with that connection.
    async fn subscribe(&self, _channel: &str) -> Result<BoxStream<'static, String>> {
        Err(Fault::new(FaultKind::Refused, "ERR unknown command 'SUBSCRIBE'"))
    }

    /// Returns when connections that were made before may lead to a server that is not the master any more, although it answers.
    async fn master_moves(&self) {
        std::future::pending().await
    }

    /// Refuses servers whose topology does not fit the configured addresses.
    fn check(&self, _topology: Topology) -> Result<(), OpenError> {
        Ok(())
    }

    /// The commands that the client sends by itself. The user needs the permission to run them.
    fn own_commands(&self, _is_cluster: bool, _replica_reads: bool) -> Vec<Command> {
        Vec::new()
    }
}

/// A connection to one server or to a cluster.
#[async_trait]
pub trait Connection: Send + Sync + 'static {
    /// Sends commands in order, and returns their replies in order. If the first reply is an error, other replies may be
    /// missing. Several commands at once have keys of one slot.
    ///
    /// After an error, each command may have taken effect, or may still do so. Unless the error is
    /// [`FaultKind::Transient`](super::FaultKind::Transient), the store connects again.
    async fn send(&self, commands: &[Command]) -> Result<Vec<Reply>>;

    /// Tells whether the bytes of large requests and replies move. `None` if the connection does not show that.
    fn progress(&self) -> Option<&Progress> {
        None
    }
}
