//! Runs a [`Node`](aft_node::Node) as a daemon, with real sockets, stores, clocks and signals. Also contains the tools
//! for operators: logs, metrics, traces, `aft inspect` and `aft gc`.

pub mod announce;
pub mod clock;
mod clock_behind;
pub mod counters;
mod drain;
pub(crate) mod gateway;
pub mod gc;
mod health;
pub mod history;
mod hot_keys;
pub mod inspect;
pub(crate) mod io_runtime;
pub mod limits;
mod log_limit;
pub(crate) mod log_on_change;
mod log_writer;
pub mod logging;
pub(crate) mod members;
mod observer;
pub mod offline;
mod panics;
mod peer_health;
pub mod reload;
pub(crate) mod sampler;
pub mod sidecar;
pub mod signals;
mod store;
mod store_health;
mod store_metrics;
mod store_tasks;
mod systemd;
pub(crate) mod traces;
mod work;
mod worker;
