//! The sidecar (`aft sidecar`): runs a [`Node`](aft_node::Node) with real sockets, stores, clocks and signals.
//!
//! [`sidecar`] puts the parts together, from the start to the end. `worker` is the thread that owns the node.
#![cfg_attr(test, allow(clippy::unwrap_used))]

mod absence;
pub mod admin_note;
mod change_note;
mod check_ins;
pub mod child;
mod clock_behind;
mod clock_log;
mod cluster_key;
pub mod counters;
mod directory_files;
mod drain;
mod endpoints;
mod executor_checks;
mod gateway;
mod group_counts;
mod group_metrics;
mod health;
pub mod hints;
mod history;
mod horizon;
mod hot_keys;
mod lock_list;
mod log_pace;
mod observer;
mod peer_health;
pub mod preflight;
mod processes;
mod refutation_log;
pub mod reload;
mod restores;
mod sampler;
pub mod sidecar;
mod store;
mod store_metrics;
mod store_tasks;
mod upkeep;
mod work;
mod worker;
