//! The way to a sidecar over gRPC.
//!
//! [`Client::grpc`](crate::Client::grpc) makes a client from [`Credentials`]. [`v1`] and [`connect()`] are for programs that
//! call the service without that client.

mod channel;
mod connect;

pub use aft_api::v1;
pub(crate) use channel::Channel;
pub use connect::{Connection, connect, origin};

pub use crate::port::Credentials;

/// The `domain` in the google.rpc.ErrorInfo of a sidecar.
pub const ERROR_DOMAIN: &str = "aft";
