//! The stores in Amazon DynamoDB and Amazon S3, and in what speaks their protocols.
//!
//! `aft_store_objects` is the engine of both. This crate has what differs: the clients, the names, and the tables that say
//! what each answer means.
#![cfg_attr(test, allow(clippy::unwrap_used))]

#[cfg(feature = "dynamodb")]
pub mod dynamo;
#[cfg(any(feature = "dynamodb", feature = "s3"))]
mod errors;
#[cfg(any(feature = "dynamodb", feature = "s3"))]
mod renewed;
#[cfg(feature = "s3")]
pub mod s3;
#[cfg(any(feature = "dynamodb", feature = "s3"))]
mod time_limit;

#[cfg(any(feature = "dynamodb", feature = "s3"))]
pub use errors::OpenError;
