//! A small store that speaks Anna's protocol, for tests, demonstrations and laptops.
//!
//! The server answers as Anna does wherever a client can tell the difference. Examples are which keys share an answer,
//! which writes are acknowledged but not stored, and which requests are never answered.
//!
//! Several servers replicate keys as Anna does, and lose the same writes as Anna when one of them dies. On request, a
//! server misbehaves like a cluster in trouble ([`Misbehaviour`]). The server has no tiers and no elasticity, so it
//! does not replace Anna.
//!
//! In a test, with the feature `server`:
//!
//! ```
//! # #[cfg(feature = "server")] {
//! use aft_anna::server::{self, Options, PortOffset};
//!
//! let options = Options { port_offset: PortOffset::Free, ..Options::default() };
//! let server = server::start(options).unwrap();
//! println!("routing is at {}", server.routing()[0]);
//! # }
//! ```
//!
//! # Layout
//!
//! - `machine`: the server as a state machine without I/O. The simulator uses it as well.
//! - `router`, `thread`: the routing tier and the storage tier, which decide on the answers.
//! - `placement`: which servers and threads keep a key.
//! - `cluster`, `gossip`: the servers of a cluster, and the messages between them.
//! - `store`, `value`: the stored values, and how two writes of a key merge.
//! - `faults`, `outgoing`: faults that a test asks for.
//!
//! The rest needs the feature `server`:
//!
//! - `options`, `start`, `handle`: the configuration of a server, its start, and the handle of a running one.
//! - `serve`: the loop that connects `machine` to the sockets and to `disk`.
//! - `admin`: control over HTTP.
//!
//! # Differences from Anna
//!
//! - An empty key ends Anna's storage process. This server ignores and logs an empty key, and also a key that is too
//!   long for the disk.
//! - This server ignores a message that it cannot decode. Anna uses the part that it could decode.
//! - The options set the number of replicas of all keys. Clients can write replication factors as metadata, but these
//!   have no effect.
//! - The options name the members of a cluster. Routing and storage are one process and die together.
//! - Routing keeps naming a dead server until [`Control::depart`] is called for that server.
//! - Routing knows a new key at once. Anna's routing first asks a storage thread: [`Misbehaviour::lost_factors`] imitates
//!   the death of that thread.
//! - A server that returns gets all its keys. Anna sends only 50 of them, as [`Misbehaviour::short_rejoin`] does.

#[cfg(feature = "server")]
pub mod admin;
mod cluster;
#[cfg(feature = "server")]
mod disk;
mod faults;
mod gossip;
#[cfg(feature = "server")]
mod handle;
mod machine;
#[cfg(feature = "server")]
mod options;
mod outgoing;
mod placement;
mod protocol;
mod router;
#[cfg(feature = "server")]
mod serve;
#[cfg(feature = "server")]
mod start;
mod status;
mod store;
mod thread;
pub(crate) mod value;

pub use self::cluster::{ClusterError, ClusterOptions, InvalidMember, Member};
pub use self::faults::{Misbehaviour, MisbehaviourError};
pub use self::machine::{Server, Socket};
pub use self::outgoing::Reply;
pub use self::placement::{NoSuchThread, NotAPeer, Placement};
pub use self::protocol::{ROUTING_PORT, ROUTING_THREADS_MAX, STORAGE_PORT, STORAGE_THREADS_MAX};
pub use self::status::{Counters, Status};
pub use self::store::Store;
#[cfg(feature = "server")]
pub use self::{
    disk::DiskError,
    handle::{Control, Handle},
    options::{Options, PortOffset},
    start::{ServerError, start},
};
