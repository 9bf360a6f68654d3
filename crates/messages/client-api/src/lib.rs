//! What clients and the sidecar agree on: the messages of `aft.v1`, the codes of errors, and derived ids.
#![cfg_attr(test, allow(clippy::unwrap_used))]

mod codes;
mod failure;
pub mod ids;
mod owner;
pub use aft_core::reserved;
mod trace_parent;

pub use codes::{ErrorCode, FAULTS_OF_PROGRAM};
pub use owner::Owner;
pub use trace_parent::TraceParent;

/// The kind of a [`v1::TransactRequest`] on the socket `call`.
pub const TRANSACT_KIND: u8 = 8;

#[allow(missing_docs, clippy::all)]
pub mod v1 {
    //! The service `aft.v1.Aft`. `scripts/generators/generate-grpc` makes this code from `proto/aft/v1/aft.proto`.
    include!("generated/aft.v1.rs");
}
