//! Tests that use the library from outside. They are one program, because each further program would link the
//! clients of all stores again. The tests of the `aft` program are in `e2e`.
//!
//! The folders are no part of the tests' names. A file with a `path` has its modules beside it.
#![allow(clippy::unwrap_used)]

mod common;

#[path = "stores/anna/anna_client.rs"]
mod anna_client;
#[path = "stores/anna/anna_server/mod.rs"]
mod anna_server;
#[path = "nodes/atomic_read.rs"]
mod atomic_read;
#[path = "client/client.rs"]
mod client;
#[path = "client/client_chains.rs"]
mod client_chains;
#[path = "client/client_locks.rs"]
mod client_locks;
#[path = "client/client_loops.rs"]
mod client_loops;
#[path = "client/client_once.rs"]
mod client_once;
#[path = "client/client_retries.rs"]
mod client_retries;
#[path = "client/client_scenarios.rs"]
mod client_scenarios;
#[path = "client/client_tokens.rs"]
mod client_tokens;
#[path = "nodes/clocks.rs"]
mod clocks;
mod cluster;
#[path = "ways_in/gateway.rs"]
mod gateway;
#[path = "nodes/gossip.rs"]
mod gossip;
#[path = "ways_in/grpc.rs"]
mod grpc;
#[path = "nodes/manager.rs"]
mod manager;
#[path = "nodes/memory.rs"]
mod memory;
mod parsers;
mod simulation;
#[path = "stores/anna/storage_anna.rs"]
mod storage_anna;
#[cfg(any(feature = "dynamodb", feature = "s3"))]
#[path = "stores/storage_cloud.rs"]
mod storage_cloud;
#[cfg(feature = "dynamodb")]
#[path = "stores/dynamodb/storage_dynamo.rs"]
mod storage_dynamo;
#[cfg(feature = "dynamodb")]
#[path = "stores/dynamodb/storage_dynamo_faults.rs"]
mod storage_dynamo_faults;
#[path = "stores/embedded/storage_embedded.rs"]
mod storage_embedded;
#[path = "stores/storage_example.rs"]
mod storage_example;
#[cfg(feature = "postgres")]
#[path = "stores/postgres/storage_postgres.rs"]
mod storage_postgres;
#[cfg(feature = "postgres")]
#[path = "stores/postgres/storage_postgres_model.rs"]
mod storage_postgres_model;
#[cfg(feature = "redis")]
#[path = "stores/redis/storage_redis.rs"]
mod storage_redis;
#[cfg(feature = "s3")]
#[path = "stores/s3/storage_s3.rs"]
mod storage_s3;
