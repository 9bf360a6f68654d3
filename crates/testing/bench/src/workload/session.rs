//! The ways to run a transaction: straight to the store, or through a sidecar.

use std::collections::BTreeMap;
use std::sync::Arc;

use aft_wire::Isolation;
use bytes::Bytes;
use clap::ValueEnum;
use serde::Serialize;
use tokio::runtime::Handle;

use crate::BenchError;
use crate::client::SidecarClient;
use crate::messages::key;
use crate::storage::{Direct, OwnTransactions};

/// A way to run transactions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Way {
    /// Straight to the store with its own client, without transactions
    Plain,
    /// As plain, but all writes are sent together at the end: MULTI in Redis
    Batch,
    /// The store's own transactions: WATCH and MULTI in Redis, serializable transactions in PostgreSQL
    Own,
    /// Through a sidecar, over its Unix socket "call"
    Call,
    /// Through a sidecar, over the ZeroMQ sockets of the original AFT
    Ipc,
    /// Through a sidecar, over gRPC
    Grpc,
    /// Through a sidecar, over HTTP
    Http,
}

impl Way {
    pub(super) fn needs_sidecar(self) -> bool {
        matches!(self, Self::Call | Self::Ipc | Self::Grpc | Self::Http)
    }
}

/// Runs the transactions of one client, one after the other. To add a way, implement this trait.
pub(super) trait Session: Send {
    /// Begins an attempt at the transaction id. An earlier attempt at the same id may have been left alone.
    fn begin(&mut self, id: &str) -> Result<(), BenchError>;

    fn read(&mut self, number: usize) -> Result<Bytes, BenchError>;

    fn write(&mut self, number: usize, value: &Bytes) -> Result<(), BenchError>;

    fn commit(&mut self) -> Result<(), BenchError>;

    /// Whether other transactions see writes before the commit.
    fn shows_writes_at_once(&self) -> bool;
}

/// The store's own client.
pub(super) struct PlainSession {
    pub(super) runtime: Handle,
    pub(super) direct: Arc<dyn Direct>,
}

impl Session for PlainSession {
    fn begin(&mut self, _: &str) -> Result<(), BenchError> {
        Ok(())
    }

    fn read(&mut self, number: usize) -> Result<Bytes, BenchError> {
        self.runtime.block_on(self.direct.read(&key(number)))
    }

    fn write(&mut self, number: usize, value: &Bytes) -> Result<(), BenchError> {
        self.runtime.block_on(self.direct.write(vec![(key(number), value.clone())]))
    }

    fn commit(&mut self) -> Result<(), BenchError> {
        Ok(())
    }

    fn shows_writes_at_once(&self) -> bool {
        true
    }
}

/// The store's own client, which keeps the writes until the commit.
pub(super) struct BatchSession {
    pub(super) plain: PlainSession,
    pub(super) writes: BTreeMap<String, Bytes>,
}

impl Session for BatchSession {
    fn begin(&mut self, _: &str) -> Result<(), BenchError> {
        self.writes.clear();
        Ok(())
    }

    fn read(&mut self, number: usize) -> Result<Bytes, BenchError> {
        match self.writes.get(&key(number)) {
            Some(written) => Ok(written.clone()),
            None => self.plain.read(number),
        }
    }

    fn write(&mut self, number: usize, value: &Bytes) -> Result<(), BenchError> {
        self.writes.insert(key(number), value.clone());
        Ok(())
    }

    fn commit(&mut self) -> Result<(), BenchError> {
        let writes: Vec<_> = std::mem::take(&mut self.writes).into_iter().collect();
        if writes.is_empty() {
            return Ok(());
        }
        self.plain.runtime.block_on(self.plain.direct.write(writes))
    }

    fn shows_writes_at_once(&self) -> bool {
        false
    }
}

/// The store's own transactions.
pub(super) struct OwnSession {
    pub(super) runtime: Handle,
    pub(super) transactions: Box<dyn OwnTransactions>,
}

impl Session for OwnSession {
    fn begin(&mut self, _: &str) -> Result<(), BenchError> {
        self.runtime.block_on(self.transactions.begin())
    }

    fn read(&mut self, number: usize) -> Result<Bytes, BenchError> {
        self.runtime.block_on(self.transactions.read(&key(number)))
    }

    fn write(&mut self, number: usize, value: &Bytes) -> Result<(), BenchError> {
        self.runtime.block_on(self.transactions.write(&key(number), value))
    }

    fn commit(&mut self) -> Result<(), BenchError> {
        self.runtime.block_on(self.transactions.commit())
    }

    fn shows_writes_at_once(&self) -> bool {
        false
    }
}

/// A client of a sidecar.
pub(super) struct SidecarSession {
    client: SidecarClient,
    isolation: Isolation,
    attempt: String,
}

impl SidecarSession {
    pub(super) fn new(client: SidecarClient, isolation: Isolation) -> Self {
        Self { client, isolation, attempt: String::new() }
    }
}

impl Session for SidecarSession {
    fn begin(&mut self, id: &str) -> Result<(), BenchError> {
        self.attempt = self.client.start_as(id)?;
        Ok(())
    }

    fn read(&mut self, number: usize) -> Result<Bytes, BenchError> {
        let found = self.client.get(Some(&self.attempt), &[key(number)])?;
        let missing = || BenchError::Failed(format!("{} is missing", key(number)));
        found.into_iter().next().ok_or_else(missing)
    }

    fn write(&mut self, number: usize, value: &Bytes) -> Result<(), BenchError> {
        self.client.put(Some(&self.attempt), &[key(number)], value)
    }

    fn commit(&mut self) -> Result<(), BenchError> {
        self.client.commit_as(&self.attempt, self.isolation)
    }

    fn shows_writes_at_once(&self) -> bool {
        false
    }
}
