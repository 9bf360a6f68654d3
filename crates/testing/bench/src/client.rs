//! A client of one sidecar, which sends one request after the other as a function does.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;

use aft_transport::{Client, ClientContext, UnixClient};
use aft_unix_zeromq::{RequestKind, UNIX_SOCKET_NAME};
use aft_wire::anna::RequestType;
use aft_wire::{Isolation, TransactionStatus};

use crate::batches::Shape;
use crate::measure::{COMMIT, Stopwatch, Timings, Work};
use crate::messages::{self, key};
use crate::{BenchError, cannot};

/// Longer than all time limits of the sidecar.
const REPLY_MAX: Duration = Duration::from_secs(15);
const KEYS_PER_FILLING_COMMIT: usize = 16;

/// A client that is connected.
pub(crate) struct SidecarClient {
    socket: Socket,
    reply_to: String,
}

enum Socket {
    /// A ZeroMQ socket for each kind of request, and one for the replies.
    ZeroMq(Client),
    /// The Unix socket `call`.
    Call(UnixClient),
}

impl SidecarClient {
    /// Connects to the socket `call` of a sidecar.
    pub(crate) fn connect(ipc_dir: &Path) -> Result<Self, BenchError> {
        let client = UnixClient::open(&ipc_dir.join(UNIX_SOCKET_NAME), REPLY_MAX);
        let socket = Socket::Call(client.map_err(cannot("connect to a sidecar"))?);
        Ok(Self { socket, reply_to: String::new() })
    }

    /// Connects to the ZeroMQ sockets of a sidecar, or of the echo. `name` differs from the names of other clients.
    pub(crate) fn connect_zmq(ipc_dir: &Path, name: &str) -> Result<Self, BenchError> {
        let endpoint = |name: &str| format!("ipc://{}", ipc_dir.join(name).display());
        let targets = RequestKind::ALL.map(|kind| endpoint(kind.name()));
        let client = Client::open(&ClientContext::default(), &targets, &endpoint(name), REPLY_MAX);
        let client = client.map_err(cannot("connect to a sidecar"))?;
        Ok(Self { reply_to: client.answer_endpoint().to_owned(), socket: Socket::ZeroMq(client) })
    }

    /// Starts a transaction and returns its id.
    pub(crate) fn start(&mut self) -> Result<String, BenchError> {
        let request = self.reply_to.clone().into_bytes();
        messages::transaction(self.call(RequestKind::Start, request)?, TransactionStatus::Running)
    }

    /// Starts an attempt at a transaction id and returns the attempt. An id has only letters, digits and `-`.
    pub(crate) fn start_as(&mut self, id: &str) -> Result<String, BenchError> {
        let request = format!("{}~{id}", self.reply_to).into_bytes();
        messages::transaction(self.call(RequestKind::Start, request)?, TransactionStatus::Running)
    }

    /// Continues a transaction that has run on the node `from`.
    pub(crate) fn continue_from(&mut self, txn: &str, from: &str) -> Result<(), BenchError> {
        let request = messages::continue_from(txn, from, &self.reply_to);
        let reply = self.call(RequestKind::Continue, request)?;
        // The reply is the node's address. A refusal has a tilde and the reason after the address.
        match reply.contains(&b'~') {
            false => Ok(()),
            true => Err(BenchError::Refused(String::from_utf8_lossy(&reply).into_owned())),
        }
    }

    /// Reads keys, outside of a transaction if `txn` is `None`. A key without a value has an empty one.
    pub(crate) fn get(
        &mut self,
        txn: Option<&str>,
        keys: &[String],
    ) -> Result<Vec<Bytes>, BenchError> {
        let tuples = keys.iter().map(|key| messages::tuple(key, None)).collect();
        let request = messages::keys(RequestType::Get, txn, tuples, &self.reply_to);
        messages::values(self.call(RequestKind::Get, request)?)
    }

    /// Writes the same value to keys. The write commits by itself if `txn` is `None`.
    pub(crate) fn put(
        &mut self,
        txn: Option<&str>,
        keys: &[String],
        value: &Bytes,
    ) -> Result<(), BenchError> {
        let tuples = keys.iter().map(|key| messages::tuple(key, Some(value))).collect();
        let request = messages::keys(RequestType::Put, txn, tuples, &self.reply_to);
        messages::values(self.call(RequestKind::Put, request)?).map(drop)
    }

    pub(crate) fn commit(&mut self, txn: &str) -> Result<(), BenchError> {
        self.commit_as(txn, Isolation::ReadAtomic)
    }

    pub(crate) fn commit_as(&mut self, txn: &str, isolation: Isolation) -> Result<(), BenchError> {
        let request = messages::commit(txn, isolation, &self.reply_to);
        let reply = self.call(RequestKind::Commit, request)?;
        messages::transaction(reply, TransactionStatus::Committed).map(drop)
    }

    /// Writes each of the first `keys` keys once.
    pub(crate) fn fill(&mut self, keys: usize, value: &Bytes) -> Result<(), BenchError> {
        let names: Vec<String> = (0..keys).map(key).collect();
        names.chunks(KEYS_PER_FILLING_COMMIT).try_for_each(|some| self.put(None, some, value))
    }

    /// One transaction of two gets and a put, on any of the first `keys` keys.
    pub(crate) fn transaction(
        &mut self,
        keys: usize,
        value: &Bytes,
    ) -> Result<Timings, BenchError> {
        let any_key = || [key(fastrand::usize(..keys))];
        let mut watch = Stopwatch::start();
        let txn = self.start()?;
        watch.lap("start");
        for _ in 0..2 {
            let found = self.get(Some(&txn), &any_key())?;
            watch.lap("get");
            if found.iter().any(|found| found.len() != value.len()) {
                return Err(BenchError::Failed(
                    "a key has not the value that was written".to_owned(),
                ));
            }
        }
        self.put(Some(&txn), &any_key(), value)?;
        watch.lap("put");
        self.commit(&txn)?;
        watch.lap("commit");
        Ok(watch.stop("transaction"))
    }

    /// Such transactions as the work of a client.
    pub(crate) fn transactions(mut self, keys: usize, value: Bytes) -> Work<'static> {
        Box::new(move || self.transaction(keys, &value))
    }

    /// Transactions that only write, as the work of a client. Only the commit is timed.
    pub(crate) fn commits(mut self, shape: Shape) -> Work<'static> {
        Box::new(move || {
            let txn = self.start()?;
            self.put(Some(&txn), &shape.any_keys(), &shape.value)?;
            let watch = Stopwatch::start();
            self.commit(&txn)?;
            Ok(watch.stop(COMMIT))
        })
    }

    fn call(&mut self, kind: RequestKind, request: Vec<u8>) -> Result<Bytes, BenchError> {
        let reply = match &mut self.socket {
            Socket::ZeroMq(client) => client.call(kind as usize, request),
            Socket::Call(client) => client.call(kind.code(), &request),
        };
        let silent = || format!("no reply to a {} in {REPLY_MAX:?}", kind.name());
        reply.ok_or_else(|| BenchError::Failed(silent()))
    }
}
