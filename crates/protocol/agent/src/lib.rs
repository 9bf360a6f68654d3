//! The agent: the sidecar's part of Cloudburst's calls, without I/O.
//!
//! An [`Agent`] takes the orders of schedulers, hands functions to the executors of its machine, and turns their gets and puts
//! into requests to the door. It never commits a write without an order. The daemon and the simulator drive it in the same way:
//!
//! 1. Hand it the requests of executors ([`Agent::request`]), what is known of their processes ([`Agent::executor_is`]), the
//!    messages of schedulers ([`Agent::message`]), and the responses of the door ([`Agent::responded`]).
//! 2. Call [`Agent::tick`] at [`Agent::next_deadline`].
//! 3. After each of these, carry out what [`Agent::next_output`] returns until it returns nothing.
//!
//! # Layout
//!
//! - `agent` faces the driver.
//! - `executors` has the request `next`, and the functions that are due at each executor.
//! - `runs` leads one run from its order to its end. `transaction` makes its requests to the door.
//! - `schedulers` has the schedulers that the executors name, and tells them the status.

mod agent;
mod executors;
mod runs;
mod schedulers;
mod transaction;

pub use agent::{Agent, Config, Output, Ticket};
pub use executors::Liveness;
