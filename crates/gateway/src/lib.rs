//! The ways into a sidecar over the network: gRPC and HTTP.
//!
//! The gateway is a client of the sidecar's own socket `call`. So a request over the network takes the same path as
//! any other request, and clients of all kinds see each other's commits at once.
//!
//! # Layout
//!
//! - [`Gateway`] opens the ports and serves them. The ports share their limits, their TLS and their tokens (`server`,
//!   `tls`, `access`).
//! - [`Caller`] is who has sent a request. Only a caller can reach the sidecar, so a handler cannot forget to ask who
//!   may do what. A handler of HTTP takes a `Caller` as an argument. A method of gRPC takes it from the request's
//!   extensions with [`Caller::of`].
//! - [`Shared::attempt_here`] reads the name of an attempt in a request, and [`Shared::attempt_name`] makes one for a
//!   reply.
//! - [`grpc`] has the services of gRPC, and [`mod@http`] has the routes of HTTP.
//! - [`AdminAccess`] applies the same tokens to the admin endpoint of a daemon.
#![cfg_attr(test, allow(clippy::unwrap_used))]

mod access;
mod admin;
mod attempt;
mod caller;
mod connections;
mod files;
mod framing;
mod gateway;
pub mod grpc;
pub mod http;
pub mod reserved;
mod rights;
mod server;
mod tls;
mod transfer;

pub use admin::{AdminAccess, AdminOptions, Operator};
pub use attempt::OtherNode;
pub use caller::Caller;
pub use gateway::{Addresses, Gateway, GatewayError, Options, Serving, Shared};
pub use rights::Rights;
pub use tls::TlsFiles;
