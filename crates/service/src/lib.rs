//! The door of a sidecar.
#![cfg_attr(test, allow(clippy::unwrap_used))]

mod caller;

pub use caller::{Caller, Rights, Service};
