//! `aft scheduler`: the process that connects a [`Scheduler`](aft_scheduler::Scheduler) to clients and sidecars.
//!
//! One thread owns the scheduler and all sockets, so a call passes no queue of ours on its way. The other threads only wait
//! for signals and follow the key file.
//!
//! # Layout
//!
//! - `process` starts and ends the process. `ports` lists and binds the ports, and `server` is the loop that serves them.
//! - `cloudburst` and `anna` translate the messages of clients, without I/O. `decoding` has the limits that both enforce.
//! - `overload` logs when callers wait or responses are lost.
#![cfg_attr(test, allow(clippy::unwrap_used))]

mod anna;
mod cloudburst;
#[cfg(test)]
mod damage;
mod decoding;
mod overload;
mod ports;
mod process;
mod server;

pub use aft_scheduler::{Config, Place};
pub use process::{Options, SchedulerError, run};
