//! A client of the sidecar: transactions from Rust programs.
//!
//! [`Client::new`] reaches the sidecar on this machine by its socket `call`. [`Client::grpc`] reaches any sidecar over gRPC.
//! [`Client::at`] takes any form of address. All other methods are the same for all of them.
//! `docs/rust.md` is the manual.
//!
//! ```no_run
//! use aft_client::{Client, Error, Once, Transaction};
//!
//! # async fn example() -> Result<(), Error> {
//! let client = Client::new("/tmp/aft");
//! // The id makes the work take effect once, however often it runs.
//! let once = Once::new("order-17").keys(["seat/3"]);
//! let reserve = async |transaction: Transaction| {
//!     let is_free = transaction.get("seat/3").await?.is_none();
//!     if is_free {
//!         transaction.put("seat/3", "order-17").await?;
//!     }
//!     Ok::<_, Error>(is_free)
//! };
//! let done = client.run_once(&once, reserve).await?;
//! println!("has the seat: {:?}, replayed: {}", done.value, done.replayed);
//! # Ok(())
//! # }
//! ```
//!
//! # Layout
//!
//! - `once`: what names work, and what work returns. `isolation` has the levels, and `exact` finds results that JSON would change.
//! - `run` tries work until it has taken effect, and `retries` says when. `confirmation` judges an error of the work.
//! - `transaction`: [`Transaction`]. `buffer` holds its writes until its next request, and `callbacks` what follows its commit.
//!   `transaction/dag` hands it to other functions, in a `dag_token`, and `chain` begins named steps. `addition` adds at the commit.
//! - `requests`: single requests. `values` and `range` have the types of keys and values.
//! - `emit`, `messages`, `consume`, `pool` and `groups` are the queue. `watch` follows keys. `lock` takes locks, and `lease` knows their end.
//!   `outage` keeps the loops of all three going.
//! - `exchange`: what all requests share, after the `greeting`. `session` has the commits that later transactions must see.
//! - `transport`: what carries a request. The transports are `socket` with `connection`, and [`grpc`] and `http` with `port`.
//!   `runtimes` keeps their connections.
#![cfg_attr(test, allow(clippy::unwrap_used))]

mod addition;
mod address;
mod authorities;
mod buffer;
mod callbacks;
mod chain;
mod confirmation;
mod connection;
mod consume;
mod dag_token;
mod dead_letters;
mod emit;
mod errors;
mod exact;
mod exchange;
mod greeting;
mod groups;
pub mod grpc;
mod http;
mod isolation;
mod lease;
mod lock;
mod messages;
mod once;
mod outage;
mod pool;
mod port;
mod range;
mod requests;
mod retries;
mod run;
mod runtimes;
mod session;
mod socket;
mod token;
mod trace;
mod transaction;
mod transport;
mod values;
mod watch;

use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;

pub use aft_api::ErrorCode;
pub use aft_wire::anna::Limits;

pub use addition::AddOptions;
pub use address::{Address, BadAddress};
pub use aft_api::v1::{GroupStatus, LockStatus, PastDelivery};
pub use consume::{ConsumeOptions, Messages};
pub use dag_token::Token;
pub use emit::EmitOptions;
pub use errors::{Error, RunError};
use exchange::Learned;
pub use groups::{GroupDetails, GroupOptions};
pub use isolation::Isolation;
pub use lock::{Lock, LockOptions};
pub use messages::{Consumer, DeadLetters, Message};
pub use once::{Done, NoValue, Once, Options};
pub use range::Range;
pub use requests::{Outcome, Started};
use session::Session;
pub use token::{BadToken, SessionToken};
pub use trace::in_trace;
pub use transaction::{Begun, Transaction};
use transport::Transport;
pub use values::{Change, Lifetime, Page, Scan, Value};
pub use watch::{Watch, WatchState};

/// A client of one sidecar. All clones share one connection in each Tokio runtime, which any number of tasks can use at the same time.
///
/// The client connects with its first request, and again after the connection has ended. Before that first request, it asks for
/// the limits, and refuses a sidecar before 0.10.0 as [`ErrorCode::Unsupported`].
///
/// Each read and each transaction of a client sees the earlier commits of the client and its clones, on every node.
#[derive(Clone)]
pub struct Client {
    transport: Arc<dyn Transport>,
    learned: Arc<Mutex<Learned>>,
    session: Arc<Mutex<Session>>,
    is_fresh: bool,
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

    /// Creates a client of the sidecar at any address. Over the network, the client shows the token in `AFT_TOKEN`. With
    /// TLS, it trusts the authorities of the system, or those in `SSL_CERT_FILE`.
    ///
    /// # Errors
    /// If the token cannot be used in a request.
    pub fn at(address: &Address) -> Result<Self, Error> {
        match address {
            Address::Directory(directory) => Ok(Self::new(directory)),
            Address::Port { is_grpc, has_tls, host, port } => {
                let credentials = grpc::Credentials::of_environment(*has_tls)?;
                let address = format!("{host}:{port}");
                match is_grpc {
                    true => Self::grpc(&address, credentials),
                    false => Ok(Self::over(Arc::new(http::Http::new(&address, credentials)?))),
                }
            }
        }
    }

    fn over(transport: Arc<dyn Transport>) -> Self {
        Self { transport, learned: Arc::default(), session: Arc::default(), is_fresh: false }
    }

    /// Creates a client on the same connection whose reads and transactions see each commit that was acknowledged before
    /// the call, on any node. This costs a question to the store.
    pub fn fresh(&self) -> Self {
        Self { is_fresh: true, ..self.clone() }
    }

    /// Creates a client of the same sidecar with a connection of its own. The sidecar limits what one connection may ask
    /// for, and serves all connections in turns.
    pub fn separate(&self) -> Self {
        Self { transport: self.transport.separate(), ..self.clone() }
    }
}
