//! Runs a [`Node`](aft_node::Node) as a daemon, with real sockets, stores, clocks and signals. Also contains the tools
//! for operators: logs, metrics, probes, `aft inspect` and `aft gc`.

pub(crate) mod admin;
pub mod announce;
pub mod clock;
mod clock_behind;
pub mod counters;
mod drain;
pub(crate) mod gateway;
pub mod gc;
mod health;
pub mod history;
pub mod inspect;
pub(crate) mod io_runtime;
pub mod limits;
mod log_limit;
pub(crate) mod log_on_change;
mod log_writer;
pub mod logging;
pub(crate) mod members;
pub mod offline;
mod panics;
mod process_metrics;
pub mod reload;
pub mod sidecar;
pub mod signals;
mod store;
mod store_health;
mod store_metrics;
mod store_tasks;
mod systemd;
mod work;
mod worker;
