//! Anna's protocol, as far as Cloudburst's client uses it. The scheduler poses as the routing tier and as one storage thread.
//!
//! Anna's client waits for a response without a time limit. So each request gets one if its address can be read, even if
//! the rest of it cannot.

mod gathering;
mod restarts;
mod routing;
#[cfg(test)]
mod tests;
mod tuples;

use bytes::Bytes;
use prost::Message;

use crate::responses::Response;
pub(crate) use gathering::Gathering;
pub(crate) use restarts::Restarts;
pub(crate) use routing::route;

/// Decodes the fields in front of the first damaged one. `Head` has no repeated field, so nothing needs to be counted.
fn salvage<Head: Message + Default>(message: Bytes) -> Head {
    let mut head = Head::default();
    // The caller already knows what is wrong with the message.
    let _ = head.merge(message);
    head
}
