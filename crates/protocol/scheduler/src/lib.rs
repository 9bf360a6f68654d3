//! The scheduler of Cloudburst's calls, without I/O. Only the scheduler ends a call: ALGORITHM.md has the rules.
//!
//! The process `aft scheduler` and the simulator drive a [`Scheduler`] in the same way:
//!
//! 1. Hand it the requests of clients ([`Scheduler::request`]) while it has room for them, and all messages of sidecars
//!    ([`Scheduler::message`]).
//! 2. Call [`Scheduler::tick`] at [`Scheduler::next_deadline`].
//! 3. After each of these, carry out what [`Scheduler::next_output`] returns until it returns nothing.
//!
//! # Layout
//!
//! A call passes these files in their order:
//!
//! - `intake` accepts it as a `call`, of a `dag` from the `registry`. The `backlog` admits it.
//! - `running` sends its functions to the executors that `cluster` chooses. `attempt` says which functions are ready.
//! - `retries` decides what follows a failure, and the `line` orders the calls that need a hot key. `references` has those that
//!   wait for a key.
//! - `committing` orders the commit, and settles its outcome.
//! - `answering` tells the caller. `session` keeps what later calls must see.
//!
//! `scheduler` faces the driver. `orders` follows all work at sidecars, and notices its loss. `errands` are the scheduler's own
//! requests to the store, such as those for the `objects` of clients. `names` derives keys and ids.
#![cfg_attr(test, allow(clippy::unwrap_used))]

mod answering;
mod attempt;
mod backlog;
mod call;
mod cluster;
mod committing;
mod config;
mod dag;
mod errands;
mod intake;
mod line;
mod names;
mod objects;
mod orders;
mod references;
mod registry;
mod retries;
mod running;
mod scheduler;
mod session;

pub use answering::error_text_of;
pub use config::{Config, Place};
pub use scheduler::{Link, Output, Reply, Request, RequestId, Scheduler};
