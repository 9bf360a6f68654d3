//! The link between the daemons of a cluster: messages over mutual TLS, on one port.
//!
//! A daemon dials for what it sends, and a reply goes back on the connection of its request. So no message can make a
//! daemon connect to an address. Delivery is not guaranteed, and a small message may overtake a large one.
//!
//! A [`Link`] has no thread and reads no clock. Its owner polls one descriptor beside its other sockets, so a message
//! passes no other thread on its way.
//!
//! # Layout
//!
//! - `key_file`: the file with the cluster's secret, and the steps of a rotation. `tls` makes a [`ClusterKey`] of it.
//! - `frame`: the bytes inside TLS. `queue` cuts messages into frames, and `budget` bounds their memory.
//! - `connection`: one TLS connection. `socket` has the options of TCP.
//! - `link`: all connections of a daemon. `route` is what the daemon knows of one receiver.
//! - `refusal`: why a daemon is refused, and the one line of the log that says so.
#![cfg_attr(test, allow(clippy::unwrap_used))]

mod budget;
mod connection;
mod frame;
mod key_file;
mod link;
mod queue;
mod refusal;
mod route;
mod socket;
#[cfg(test)]
mod tests;
mod tls;

pub use frame::parse as parse_frames;
pub use key_file::{KeyError, KeyFile, Rotation};
pub use link::{ConnectionId, Link, Message, Options};
pub use refusal::{KEY_DEMANDED, RefusalLog};
pub use tls::ClusterKey;
