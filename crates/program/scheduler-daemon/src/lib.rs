//! `aft scheduler`: the process that connects a [`Scheduler`](aft_scheduler::Scheduler) to clients and sidecars.
//!
//! One thread owns the scheduler and all sockets, so a call passes no queue of ours on its way. The other threads wait
//! for signals, follow the key file, ask DNS and serve HTTP. They reach the first one through its `mailbox`.
//!
//! # Layout
//!
//! - `process` starts and ends the process. `ports` lists and binds the ports, and `server` is the loop that serves them.
//! - `cloudburst` and `anna` translate the messages of clients, without I/O. `decoding` has the limits that both enforce.
//! - `commands` has those of our client and of operators, and `http` has calls with JSON. Their calls wait for room in the `lobby`.
//! - `responses` finds the clients that have a host name.
//! - `insight` has the history of calls and all that operators see of them, and `admin` serves that over HTTP.
//! - `overload` logs when callers wait or responses are lost.
#![cfg_attr(test, allow(clippy::unwrap_used))]

mod admin;
mod anna;
mod cloudburst;
mod commands;
#[cfg(test)]
mod damage;
mod decoding;
mod http;
mod insight;
mod lobby;
mod mailbox;
mod overload;
mod ports;
mod process;
mod responses;
mod server;

pub use aft_scheduler::{Config, Place};
pub use http::HttpOptions;
pub use ports::Protocols;
pub use process::{Options, SchedulerError, run};
