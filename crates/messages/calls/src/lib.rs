//! The messages of Cloudburst's clients, of executors, and between sidecars and schedulers.

use std::time::Duration;

use xxhash_rust::xxh3::xxh3_64;

#[allow(missing_docs, clippy::all)]
mod generated {
    //! `scripts/generators/generate-grpc` makes this code from the files of this package in `proto/aft`.
    include!("generated/aft.calls.rs");
}

pub use generated::*;

/// The version of these messages. Processes with different versions refuse each other.
pub const PROTOCOL: u32 = 1;
/// The kind of an [`ExecutorRequest`] on the socket `call`.
pub const EXECUTOR_KIND: u8 = 9;
/// The port on which a scheduler accepts the links of sidecars.
pub const SCHEDULER_PORT: u16 = 5014;
/// The port on which a scheduler takes a [`Command`].
pub const COMMAND_PORT: u16 = 5012;
/// The largest [`Release`], in bytes.
pub const RELEASE_BYTES_MAX: usize = 32 << 20;
/// The kind of [`ToSidecar`] and [`ToScheduler`] on such a link.
pub const LINK_KIND: u8 = 16;
/// The largest message on such a link, in bytes. It leaves room below the link's own limit.
pub const LINK_BYTES_MAX: usize = 500 << 20;

/// The reason of a failure if the [`Premise`] of a commit does not hold.
pub const BROKEN_PREMISE: &str = "premise";

/// A scheduler keeps the session token of a commit for this time.
pub const SESSION_KEPT: Duration = Duration::from_secs(10);
/// A node serves a call only if it has read the store's log within this time, so it knows the commits whose tokens are gone.
pub const LAG_MAX: Duration = Duration::from_secs(8);

/// How [`Done`] names a key. Two keys with one digest only make a call wait without need.
pub fn key_digest(key: &str) -> u64 {
    xxh3_64(key.as_bytes())
}
