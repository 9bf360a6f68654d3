//! The daemons: the sidecar (`aft sidecar`), the manager (`aft manager`) and the load balancer (`aft lb`).
#![cfg_attr(test, allow(clippy::unwrap_used))]

pub mod admin;
pub mod balancer;
pub mod config;
pub mod frontend;
pub mod manager;
pub mod peer;
pub mod preflight;
pub mod runtime;
pub mod stores;
pub mod transfer;
