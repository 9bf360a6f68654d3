//! What lies between nodes: their messages ([`peer`]), how these travel ([`channels`]), who the nodes are ([`members`]),
//! and the two daemons that serve a cluster ([`manager`] and [`balancer`]).
#![cfg_attr(test, allow(clippy::unwrap_used))]

pub mod balancer;
pub mod channels;
pub mod manager;
pub mod members;
pub mod peer;
