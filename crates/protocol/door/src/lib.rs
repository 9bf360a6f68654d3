//! The door of a sidecar: all that a request of a client means, without I/O.
//!
//! [`Door`] turns a [`TransactRequest`](aft_api::v1::TransactRequest) into events of the node, and the node's answers into
//! the reply. It owns validation, limits, rights and owners, the successors of ids, stored results, checks, counters, content
//! types and the queue. The daemon and the simulator drive it in the same way:
//!
//! 1. Hand each request to [`Door::call`], or to [`Door::single_step`] if it is one of the older kinds.
//! 2. Show each event to [`Door::before`] on its way to the node, and each effect to [`Door::after`].
//! 3. Hand the replies that the door [owns](Door::owns) to [`Door::answered`].
//! 4. After all of these, and at [`Door::next_deadline`], carry out what [`Door::next`] returns until it returns nothing.
//! 5. If the store has hints, subscribe to [those that the door wants](Door::wanted_hints), and hand them to [`Door::hinted`].
//!
//! # Layout
//!
//! Each request is an `async` function that the door polls itself. It waits only for the node, for the driver's clock, and for
//! other requests, so a run of the simulator repeats exactly.
//!
//! - `door` faces the driver. `task`, `turns`, `log_scans` and `hints` are what a request can wait for.
//! - `plan` checks a request, with `caller` for the rights. `codec`, `fields` and `tokens` are the bytes.
//! - `transaction` leads a request from its beginning to its end. `attempt` begins and ends attempts, and `steps` reads and
//!   writes, with `checks`, `counter` and `content_types`.
//! - `additions` are applied at the commit, and so are the members of `sets`.
//! - `dag` seals a transaction in a token, and resumes it.
//! - `futures` writes the future of a call without writes.
//! - `once` stores what took effect under an id, and answers replays. `remembered` keeps ids for longer.
//! - `locks` has locks, their waiters and their fences.
//! - `confirmation` checks the reads behind a failure. `advice` says when to try again.
//! - `queue` has topics and groups. `watch` reports the changes of keys.
#![cfg_attr(test, allow(clippy::unwrap_used))]

mod additions;
mod advice;
mod attempt;
mod caller;
mod checks;
mod codec;
mod config;
mod confirmation;
mod content_types;
mod contest;
mod counter;
mod dag;
mod door;
mod failure;
pub mod fields;
mod first_reads;
mod futures;
mod hints;
mod level;
mod lifetimes;
mod locks;
mod log_scans;
mod losses;
mod once;
mod plan;
mod queue;
mod remembered;
mod sets;
mod steps;
mod task;
pub mod tokens;
mod topic_rights;
mod transaction;
mod turns;
mod watch;

#[allow(clippy::all)]
mod records {
    //! The values of reserved keys, and the contents of tokens. `scripts/generators/generate-grpc` makes this code from `proto/aft`.
    include!("generated/records.rs");
}

pub use caller::{Caller, Rights, Service};
pub use codec::{decode, encode};
pub use config::Config;
pub use dag::system_entropy;
pub use door::{CallId, Door, Output};
pub use failure::code_of;
pub use lifetimes::lifetime;
