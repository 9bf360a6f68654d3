//! Tests of the client's state machine with lost, late, repeated and wrong messages.

mod bench;
mod chaos;
mod pauses;
mod questions;
mod quorum;
mod replicas;
mod routing;
mod storage;
mod windows;
