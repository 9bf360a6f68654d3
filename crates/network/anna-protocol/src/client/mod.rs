//! A client of Anna. It reads and writes lattice values from any thread and with any executor.
//!
//! ```no_run
//! use aft_anna::client::{Acks, Client, ClientConfig, parse_routing};
//! use aft_wire::lattice::Lattice;
//!
//! # async fn demo() -> Result<(), Box<dyn std::error::Error>> {
//! let config = ClientConfig {
//!     ip: "10.0.0.5".parse()?, // this machine, as the store sees it
//!     routing: parse_routing("10.0.0.7")?,
//!     ..ClientConfig::default()
//! };
//! let client = Client::open(config)?;
//! let value = Lattice::Lww { timestamp: 7, value: "moin".into() };
//! client.put("greeting", value, Acks::Any).await?;
//! assert!(client.get("greeting").await?.is_some());
//! # Ok(())
//! # }
//! ```
//!
//! # How the client talks to the store
//!
//! The routing tier tells the client which storage threads keep a key. The client remembers the addresses of
//! [`ClientConfig::addresses_max`] keys.
//!
//! - If a storage thread does not answer, the client tries again until [`ClientConfig::operation_timeout`] has passed.
//!   It looks the addresses up again or asks another replica, and waits longer each time.
//! - If a storage thread answers that it does not keep the key, the client looks the addresses up again at once.
//! - Requests to one storage thread that are ready at the same time share one message.
//! - The client bounds the open answers of each thread, so that its death blocks no thread. Further requests wait.
//! - The client bounds the unanswered look-ups, so that a dead storage node blocks no routing thread.
//! - With [`ClientConfig::repairs`], a read writes the value again to the replicas that lack it.
//! - After [`Client::require_quorum`], a read of all replicas overlaps each write that all live replicas have acknowledged.
//!
//! The logic is a state machine without I/O ([`core`]). A [`Driver`] runs the state machine: [`Client::open`] uses a thread
//! with ZeroMQ sockets, and the simulator uses a simulated network ([`Client::with_driver`]).
//!
//! # What a time-out leaves open
//!
//! A write that ends in [`ClientError::TimedOut`] with `sent: false` never left this process and never will. With
//! `sent: true`, the write may have taken effect, or may take effect later. These rules limit a late write:
//!
//! - The client hands no message to the network after the call has ended. If the caller drops the call's future, the
//!   client may still hand messages over until [`ClientConfig::operation_timeout`] has passed.
//! - A message reaches only the server process that was connected when the message was handed over. The client keeps no
//!   messages for a server that is down or has been restarted.
//! - A late write therefore needs a server process that is still alive and was stalled or cut off.
//! - A stalled process may be suspended or overloaded. The client has no limit for the length of a stall.
//! - If the network was down, the client closes the silent connection. The kernel then keeps sending the remaining data
//!   for less than two minutes (with Linux's defaults, within one data centre).
//!
//! An application that needs a limit for late writes must limit how long a storage process can stall and stay alive.
//! Two kinds of values need no such limit: last-writer-wins values with increasing timestamps, and sets. A late or
//! repeated write of these values has no other effect than the same write in time.

mod config;
pub mod core;
mod driver;
mod endpoint;
mod error;
#[cfg(feature = "client")]
mod ports;
#[cfg(feature = "client")]
mod resolver;
#[cfg(feature = "client")]
mod sockets;

use std::sync::Arc;

use bytes::Bytes;

pub use self::config::ClientConfig;
pub use self::core::Counters;
pub use self::core::REPLICAS_FOR_MAJORITY;
pub use self::core::parse as parse_answer;
pub use self::driver::{Driver, OperationResult};
pub use self::endpoint::{RoutingError, parse_routing};
pub use self::error::{ClientError, Damage, DamageKind, KeyError, NoServers, Unresponsive};
#[cfg(feature = "client")]
pub use self::sockets::OpenError;

use self::core::{Operation, QuorumSetting, ReadPolicy};
use aft_wire::lattice::Lattice;

/// Longest allowed key, in bytes.
pub const KEY_BYTES_MAX: usize = 32 * 1024;

/// Replicas that must acknowledge a write before it succeeds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Acks {
    /// One replica. It sends the value to the other replicas later.
    Any,
    /// All replicas that the routing tier names, except replicas that have not answered for a long time. At least one
    /// replica must acknowledge the write, or a majority after [`Client::require_quorum`].
    Living,
    /// All replicas that the routing tier names.
    All,
}

/// Handle of a client. Clones are cheap and share one client, which ends when the last clone is dropped.
///
/// Any executor may poll the futures. Dropping a future cancels its operation, but a write may already have been sent.
#[derive(Debug, Clone)]
pub struct Client(Arc<dyn Driver>);

impl Client {
    /// Binds the sockets and starts the client's thread. Does not check whether the store can be reached.
    #[cfg(feature = "client")]
    pub fn open(config: ClientConfig) -> Result<Self, OpenError> {
        Ok(Self(Arc::new(sockets::start(config, None)?)))
    }

    /// Like [`open`](Self::open), for a program that starts again and again under one name. The client takes the same
    /// reply ports in each run if they are free. So it gets the answers that the store still owes its last run.
    #[cfg(feature = "client")]
    pub fn open_as(config: ClientConfig, name: &str) -> Result<Self, OpenError> {
        Ok(Self(Arc::new(sockets::start(config, Some(name))?)))
    }

    /// Like [`open_as`](Self::open_as), but the client is a task of `runtime` and has no thread. If the runtime runs on the
    /// caller's thread, each operation saves two switches between threads.
    ///
    /// Operations make progress only while the runtime runs, also those of other threads. They fail once it has shut down.
    #[cfg(feature = "client")]
    pub fn open_in(
        config: ClientConfig,
        name: &str,
        runtime: &tokio::runtime::Handle,
    ) -> Result<Self, OpenError> {
        Ok(Self(Arc::new(sockets::start_in(config, name, runtime)?)))
    }

    /// Like [`open_as`](Self::open_as), for short commands. All commands of a machine share one list of reply ports.
    #[cfg(feature = "client")]
    pub fn open_for_command(config: ClientConfig) -> Result<Self, OpenError> {
        Self::open_as(config, "aft-command")
    }

    /// Creates a client with another driver than sockets.
    pub fn with_driver(driver: Arc<dyn Driver>) -> Self {
        Self(driver)
    }

    /// Reads a key from any one replica. Returns `None` if that replica has no value, an empty value or an empty set.
    pub async fn get(&self, key: &str) -> Result<Option<Lattice>, ClientError> {
        check(key)?;
        self.0.run(key, Operation::Get { policy: ReadPolicy::Any }).await
    }

    /// Reads a key from one replica after the other until one has a value. Returns `None` only if no replica has a
    /// value. A set, or another value that grows by merges, is read from all replicas. Replicas that have not answered for a long time are left out.
    pub async fn get_until_found(&self, key: &str) -> Result<Option<Lattice>, ClientError> {
        Ok(self.get_or_deletion(key).await?.filter(|value| !is_deletion(value)))
    }

    /// Like [`get_until_found`](Self::get_until_found), but returns the empty value of a deleted key, with its timestamp.
    pub async fn get_or_deletion(&self, key: &str) -> Result<Option<Lattice>, ClientError> {
        check(key)?;
        self.0.run(key, Operation::Get { policy: ReadPolicy::UntilFound }).await
    }

    /// Like [`get_merged`](Self::get_merged), but waits for silent replicas, too. With [`ClientConfig::repairs`], returns when
    /// each replica has the merged value.
    pub async fn get_and_repair(&self, key: &str) -> Result<Option<Lattice>, ClientError> {
        check(key)?;
        self.0.run(key, Operation::Get { policy: ReadPolicy::Repair }).await
    }

    /// Reads a key from all replicas and merges their values: the newest value, or the union of all sets. Replicas that
    /// have not answered for a long time are left out.
    pub async fn get_merged(&self, key: &str) -> Result<Option<Lattice>, ClientError> {
        check(key)?;
        self.0.run(key, Operation::Get { policy: ReadPolicy::All }).await
    }

    /// Like [`get_merged`](Self::get_merged), but returns the empty value of a deleted key, with its timestamp.
    pub async fn get_merged_or_deletion(&self, key: &str) -> Result<Option<Lattice>, ClientError> {
        check(key)?;
        self.0.run(key, Operation::Get { policy: ReadPolicy::AllWithDeletion }).await
    }

    /// Takes the greatest number of replicas that routing names for this key as that of the store ([`Counters::replicas`]).
    pub fn count_replicas_at(&self, key: &str) {
        self.0.set_quorum(QuorumSetting::CountAt(key.into()));
    }

    /// From now on, operations that ask all replicas leave out silent ones only if a quorum has answered. The store counts
    /// as having at least `replicas`, even if routing names fewer.
    pub fn require_quorum(&self, replicas: usize) {
        self.0.set_quorum(QuorumSetting::Require { replicas });
    }

    /// Like [`require_quorum`](Self::require_quorum), but only where there are [`REPLICAS_FOR_MAJORITY`], and the quorum is that
    /// of the replicas that routing names for each key.
    pub fn count_quorum_per_key(&self, replicas: usize) {
        self.0.set_quorum(QuorumSetting::CountPerKey { replicas });
    }

    /// Writes a value. The store merges it into the key's present value.
    pub async fn put(&self, key: &str, value: Lattice, acks: Acks) -> Result<(), ClientError> {
        check(key)?;
        let (kind, payload): (_, Bytes) = (value.kind(), value.to_payload());
        self.0.run(key, Operation::Put { kind, payload, acks }).await.map(drop)
    }

    /// Looks up the key's addresses in the background, which saves the next operation on the key a round trip. Does
    /// nothing while too many look-ups are open.
    pub fn prefetch(&self, key: &str) {
        if check(key).is_ok() {
            self.0.prefetch(key);
        }
    }

    /// Reads the key in the background and discards the value, which makes the next operation on the key faster:
    ///
    /// - The client then knows the key's addresses.
    /// - The storage threads then know the key's replication factor. A storage thread looks this factor up at the first
    ///   request for a key, which doubles the duration of that request.
    ///
    /// Does nothing while many operations are running.
    pub fn warm_up(&self, key: &str) {
        if check(key).is_ok() {
            self.0.run_detached(key, Operation::Get { policy: ReadPolicy::All });
        }
    }

    /// Writes a value to one replica in the background. The write may be lost, and nothing reports that.
    pub fn put_detached(&self, key: &str, value: &Lattice) {
        if check(key).is_ok() {
            let write =
                Operation::Put { kind: value.kind(), payload: value.to_payload(), acks: Acks::Any };
            self.0.run_detached(key, write);
        }
    }

    /// Takes and drops the updates that the store sends to port 7150. A program must call this before it reports cached
    /// keys: the report subscribes to their updates, and the store stands still if nothing takes them.
    pub fn take_updates(&self) {
        self.0.take_updates();
    }

    /// Event counts since the client was opened, and current sizes.
    pub fn counters(&self) -> Counters {
        self.0.counters()
    }
}

/// Whether a value is the empty one that stands for a deletion.
pub fn is_deletion(value: &Lattice) -> bool {
    matches!(value, Lattice::Lww { value, .. } if value.is_empty())
}

/// Rejects keys that the store cannot take. An empty key ends Anna's storage process, which loses all keys that it
/// keeps.
fn check(key: &str) -> Result<(), KeyError> {
    match key.len() {
        0 => Err(KeyError::Empty),
        bytes if bytes > KEY_BYTES_MAX => Err(KeyError::TooLong { bytes }),
        _ => Ok(()),
    }
}
