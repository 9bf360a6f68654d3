//! The protocol of the Anna key-value store. This module does not depend on transactions.
//!
//! - [`client`] is a client of Anna.
//! - [`server`] is a small store that speaks Anna's protocol.
//! - `aft_wire::lattice` defines the values that client and store exchange.
#![cfg_attr(test, allow(clippy::unwrap_used))]

pub mod client;
mod metadata;
pub mod server;

pub use metadata::{FORMAT_KEY, FORMAT_OF_SCHEDULER, TEST_SERVER_MARK};
