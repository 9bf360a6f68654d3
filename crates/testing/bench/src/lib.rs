//! The benchmarks behind `aft bench`.
//!
//! Times on a shared machine mean little by themselves. Each benchmark therefore measures a baseline in the same run, in
//! short turns with the sidecar (`measure`). Compare the ratios to the baseline between machines and versions, not the
//! times.
//!
//! All benchmarks work alike: `run` starts the processes and removes their files, `client` sends requests to a
//! sidecar, `measure` takes the times, and `report` prints them.
#![cfg_attr(test, allow(clippy::unwrap_used))]
#![allow(clippy::disallowed_methods)] // A benchmark reads the clock.

mod anna;
mod batches;
mod client;
mod clients;
mod cluster;
mod echo;
mod figures;
mod grpc;
mod grpc_echo;
mod http;
mod ipc;
mod measure;
mod messages;
mod process;
mod report;
mod run;
mod sidecar;
mod soak;
mod storage;
mod workload;

use std::fmt::Display;

use clap::Subcommand;

/// The benchmarks, with their options.
#[allow(missing_docs)] // The options say what each benchmark measures.
#[derive(Debug, Subcommand)]
pub enum Benchmark {
    Ipc(ipc::IpcOptions),
    Grpc(grpc::GrpcOptions),
    Cluster(cluster::ClusterOptions),
    Link(cluster::link::LinkOptions),
    Storage(storage::StorageOptions),
    Http(http::HttpOptions),
    Soak(soak::SoakOptions),
    Workload(workload::WorkloadOptions),
    #[command(hide = true)]
    Echo(echo::EchoOptions),
    #[command(hide = true)]
    GrpcEcho(grpc_echo::GrpcEchoOptions),
    #[command(hide = true)]
    HttpEcho(http::HttpEchoOptions),
}

impl Benchmark {
    /// Runs the benchmark and returns its report, as tables or as JSON.
    pub fn run(&self) -> Result<String, BenchError> {
        match self {
            Self::Ipc(options) => ipc::run(options),
            Self::Grpc(options) => grpc::run(options),
            Self::Cluster(options) => cluster::run(options),
            Self::Link(options) => cluster::link::run(options),
            Self::Storage(options) => storage::run(options),
            Self::Http(options) => http::run(options),
            Self::Soak(options) => soak::run(options),
            Self::Workload(options) => workload::run(options),
            Self::Echo(options) => echo::run(options),
            Self::GrpcEcho(options) => grpc_echo::run(options),
            Self::HttpEcho(options) => http::serve_echo(options),
        }
    }
}

/// Why a benchmark has no result.
#[derive(Debug, thiserror::Error)]
pub enum BenchError {
    /// The sidecar refused a request. Measurements count a refusal and continue.
    #[error("the sidecar refused a request: {0}")]
    Refused(String),
    /// The benchmark cannot continue.
    #[error("{0}")]
    Failed(String),
}

/// Turns any error into a [`BenchError`] that says what was tried.
fn cannot<E: Display>(what: impl Display) -> impl FnOnce(E) -> BenchError {
    move |why| BenchError::Failed(format!("cannot {what}: {why}"))
}
