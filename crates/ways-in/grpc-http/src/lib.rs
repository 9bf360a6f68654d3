//! The ways into a sidecar over the network: gRPC and HTTP.
//!
//! The gateway only decodes requests, and hands them to the door ([`aft_door::Service`]), which checks and serves them.
//!
//! # Layout
//!
//! - [`Gateway`] opens the ports and serves them. The ports share their TLS and their tokens (`server`, `tls`, `access`,
//!   `web_page`), and their limits (`connections`, `transfer`, `replies`).
//! - `caller` is who has sent a request. Only a caller can reach the door, so a handler cannot forget the token.
//!   `single_steps` has the requests of the routes and methods that do one thing each. `watcher` is the loop behind a stream.
//! - [`grpc`] has the services of gRPC, and [`mod@http`] has the routes of HTTP.
//! - A daemon without a door can serve routes of its own behind the same guards. Their handlers take a [`http::Guest`].
//! - [`AdminAccess`] applies the same tokens to the admin endpoint of a daemon.
#![cfg_attr(test, allow(clippy::unwrap_used))]

mod access;
mod admin;
mod caller;
mod connections;
mod error;
mod files;
mod framing;
mod gateway;
pub mod grpc;
mod host;
pub mod http;
mod options;
mod replies;
mod server;
mod shared;
mod single_steps;
pub mod text_file;
mod tls;
mod token;
mod transfer;
mod watcher;
mod web_page;

pub use admin::{AdminAccess, AdminOptions, Operator, Viewer};
pub use files::{FromFiles, check_private};
pub use gateway::{Addresses, Gateway, Serving};
pub use options::{GatewayError, Options};
pub use tls::TlsFiles;
pub use web_page::{refuse as refuse_web_pages, refuse_other_origins};
