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
//! - `intake` accepts it as a `call`, of a `dag` from the `directory`, or of a function from the `registry`.
//! - `journal` stores it if it has a future, `stages` gives it its DAG, and the `backlog` admits it.
//! - `running` sends its functions to the executors that `cluster` chooses, as `tasks` or in `batches`. `attempt` says which
//!   functions are ready, and `locality` where their references are.
//! - `retries` decides what follows a failure, and the `line` orders the calls that need a hot key. `references` has those that
//!   wait for a key.
//! - `committing` orders the commit, and settles its outcome.
//! - `answering` tells the caller and those who are `waiting`, or goes on with one of its `continuations`. `record` stores an end
//!   that no commit has written. `session` keeps what later calls must see.
//!
//! `watching` finds the journals that nobody keeps, `takeovers` runs their calls, and `stopping` hands the own ones over.
//!
//! A `release` passes `deploying`, which loads its `code` on executors, and `changes`, which adds it to the `catalog`. The
//! `directory` follows that catalog, `fetching` reads its releases, and `needs` tells the sidecars which code to keep.
//!
//! `stories` and `operating` serve operators, with the types in `views`.
//!
//! `scheduler` faces the driver. `orders` follows all work at sidecars, and notices its loss. `errands` are the scheduler's own
//! requests to the store, such as those for the `objects` of clients. `names` derives keys and ids.
#![cfg_attr(test, allow(clippy::unwrap_used))]

mod answering;
mod attempt;
mod backlog;
mod batches;
mod call;
mod catalog;
mod changes;
mod cluster;
mod code;
mod committing;
mod config;
mod continuations;
mod dag;
mod deploying;
mod directory;
mod errands;
mod fetching;
mod intake;
mod journal;
mod line;
mod locality;
mod names;
mod needs;
mod objects;
mod operating;
mod orders;
mod record;
mod references;
mod registry;
mod release;
mod retries;
mod running;
mod scheduler;
mod session;
mod stages;
mod stopping;
mod stories;
mod takeovers;
mod tasks;
mod views;
mod waiting;
mod watching;

pub use answering::error_text_of;
pub use config::{Config, Place};
pub use scheduler::{Awaited, Link, Output, Reply, Request, RequestId, Scheduler};
pub use views::{
    AttemptStory, Availability, CallError, Cancellation, ExecutorView, Fate, Outcome, RunStory,
    Story, Subject, SubjectView, VersionView,
};
