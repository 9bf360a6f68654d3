//! A client of the sidecar: read-atomic transactions from Rust programs.
//!
//! [`Client::new`] reaches the sidecar on this machine by its socket `call`. [`Client::grpc`] reaches any sidecar over gRPC.
//! All other methods are the same for both.
//!
//! ```no_run
//! use aft_client::{Client, Error, Isolation, Options, Transaction};
//!
//! # async fn example() -> Result<(), Error> {
//! let client = Client::new("/tmp/aft");
//! // The id makes the work take effect once, however often it runs.
//! let id = Some("order-17".to_owned());
//! let options = Options { id, isolation: Isolation::UpdateAtomic, ..Options::default() };
//! let reserve = async |transaction: Transaction| {
//!     let is_free = transaction.get("seat/3").await?.is_none();
//!     if is_free {
//!         transaction.put("seat/3", "order-17").await?;
//!     }
//!     Ok::<_, Error>(is_free)
//! };
//! let has_seat = client.run(&options, reserve).await?;
//! # Ok(())
//! # }
//! ```
//!
//! # Layout
//!
//! - `transaction`: [`Transaction`], and the loop that retries.
//! - `requests`: single requests. `owner` keeps the transaction ids of different owners apart.
//! - `session`: the commits of a client that its later transactions must see.
//! - `way`: what carries a request. `socket` with `connection` is one way, and [`grpc`] is the other one.
#![cfg_attr(test, allow(clippy::unwrap_used))]

mod address;
mod connection;
mod errors;
pub mod grpc;
mod ids;
mod owner;
mod requests;
mod session;
mod socket;
mod token;
mod trace;
mod transaction;
mod way;

use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;

pub use aft_api::ErrorCode;
pub use aft_wire::Isolation;
pub use aft_wire::anna::Limits;

pub use address::{Address, BadAddress};
pub use errors::Error;
pub use owner::Owner;
pub use requests::{Change, Outcome, Page, Scan, Started, Value};
use session::Session;
pub use token::{BadToken, SessionToken};
pub use trace::in_trace;
pub use transaction::{Begun, Options, Transaction};
use way::Way;

/// A client of one sidecar. All clones share one connection, which any number of tasks can use at the same time.
///
/// The client connects with its first request, and again after the connection has ended.
///
/// Each transaction that a client begins sees the earlier commits of the client and its clones, on every node.
#[derive(Clone)]
pub struct Client {
    way: Arc<dyn Way>,
    owner: Option<Owner>,
    session: Option<Arc<Mutex<Session>>>,
}

impl Client {
    /// Creates a client of the sidecar that serves in this directory (`--ipc-dir`).
    pub fn new(directory: impl AsRef<Path>) -> Self {
        Self::over(Arc::new(socket::Socket::new(directory.as_ref())))
    }

    /// Creates a client of the sidecar that serves gRPC at `address` (`--grpc`), which is `HOST:PORT`.
    ///
    /// # Errors
    /// If the address or the token cannot be used in a request.
    pub fn grpc(address: &str, credentials: grpc::Credentials) -> Result<Self, Error> {
        Ok(Self::over(Arc::new(grpc::Channel::new(address, credentials)?)))
    }

    fn over(way: Arc<dyn Way>) -> Self {
        Self { way, owner: None, session: Some(Arc::default()) }
    }

    /// Creates a client on the same connection that does not remember its commits. This is for a program that passes on
    /// the requests of other programs, which have sessions of their own.
    pub fn without_session(&self) -> Self {
        Self { session: None, ..self.clone() }
    }

    /// Creates a client of the same sidecar with a connection of its own. The sidecar limits what one connection may ask
    /// for, and serves all connections in turns.
    pub fn separate(&self) -> Self {
        Self { way: self.way.separate(), ..self.clone() }
    }

    /// Creates a client on the same connection for one function of a transaction whose functions may run in parallel.
    /// `branch` is a random number other than 0. By this number, the node notices an update that one function loses to another.
    pub fn in_branch(&self, branch: u64) -> Self {
        Self { way: self.way.in_branch(branch), ..self.clone() }
    }

    /// Creates a client on the same connection that reaches only the transactions of an owner. With `None`, the client
    /// reaches all transactions.
    pub fn with_owner(&self, owner: Option<Owner>) -> Self {
        Self { owner, ..self.clone() }
    }
}
