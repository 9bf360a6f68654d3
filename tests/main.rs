//! Tests that use the library from outside. They are one program, because each further program would link the
//! clients of all stores again. The tests of the `aft` program are in `e2e`.
#![allow(clippy::unwrap_used)]

mod common;

mod anna_client;
mod anna_server;
mod atomic_read;
mod client;
mod client_locks;
mod client_loops;
mod client_once;
mod client_retries;
mod client_scenarios;
mod client_tokens;
mod clocks;
mod cluster;
mod gateway;
mod gossip;
mod grpc;
mod manager;
mod memory;
mod parsers;
mod simulation;
mod storage_anna;
#[cfg(any(feature = "dynamodb", feature = "s3"))]
mod storage_cloud;
#[cfg(feature = "dynamodb")]
mod storage_dynamo;
#[cfg(feature = "dynamodb")]
mod storage_dynamo_faults;
mod storage_embedded;
mod storage_example;
#[cfg(feature = "postgres")]
mod storage_postgres;
#[cfg(feature = "postgres")]
mod storage_postgres_model;
#[cfg(feature = "redis")]
mod storage_redis;
#[cfg(feature = "s3")]
mod storage_s3;
