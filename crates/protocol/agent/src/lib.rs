//! The agent: the sidecar's part of Cloudburst's calls, without I/O.
//!
//! An [`Agent`] takes the orders of schedulers, hands functions to the executors of its machine, and turns their gets and puts
//! into requests to the door. It never commits a call's write without an order. The daemon and the simulator drive it in the same way:
//!
//! 1. Hand it the requests of executors ([`Agent::request`]), what is known of their processes ([`Agent::executor_is`]), the
//!    messages of schedulers ([`Agent::message`]), and the responses of the door ([`Agent::responded`]).
//! 2. Call [`Agent::tick`] at [`Agent::next_deadline`].
//! 3. After each of these, carry out what [`Agent::next_output`] returns until it returns nothing.
//!
//! # Layout
//!
//! - `agent` faces the driver.
//! - `executor` has the state of one executor. `processes` admits and removes its main process and its workers, `tasks` answers
//!   their request `next`, and `needs` frees the code that no scheduler needs.
//! - `accesses` takes the requests of running functions. It passes them to `runs`, to `outside` or to `mail`.
//! - `runs` leads one run from its order to its end. `sequence` has its functions, `transaction` makes its requests to the door,
//!   and `polling` follows the keys that it has missed.
//! - `schedulers` has the schedulers and what they have said, and tells them the status.

mod accesses;
mod agent;
mod executor;
mod mail;
mod needs;
mod outside;
mod polling;
mod premises;
mod processes;
mod runs;
mod schedulers;
mod sequence;
mod tasks;
#[cfg(test)]
mod tests;
mod transaction;

pub use agent::{Agent, Config, Output, Ticket};
pub use processes::Liveness;
