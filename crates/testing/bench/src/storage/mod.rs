//! `aft bench storage`: what transactions cost next to the store's own client.
//!
//! To add a store, write a file beside [`redis`] that opens a [`Store`], and name the store in [`StoreName`].

mod anna;
#[cfg(feature = "dynamodb")]
mod dynamo;
mod embedded;
mod idle;
#[cfg(feature = "postgres")]
mod postgres;
#[cfg(feature = "redis")]
mod redis;
#[cfg(feature = "s3")]
mod s3;
mod work;

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use clap::{Args, ValueEnum};
use serde::Serialize;

use self::idle::Idle;
use self::work::Subject;
use crate::figures::{Figures, compare};
use crate::report::{Results, report};
use crate::run::{Process, Run, RunOptions};
use crate::sidecar::StoreArgs;
use crate::{BenchError, cannot};

/// The stores that can be measured.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum StoreName {
    /// The embedded store; its own client is fjall
    Embedded,
    /// Redis
    #[cfg(feature = "redis")]
    Redis,
    /// PostgreSQL
    #[cfg(feature = "postgres")]
    Postgres,
    /// Anna
    Anna,
    /// DynamoDB
    #[cfg(feature = "dynamodb")]
    #[value(name = "dynamodb")]
    DynamoDb,
    /// S3
    #[cfg(feature = "s3")]
    S3,
}

/// The servers of the stores.
#[derive(Debug, Args, Serialize)]
pub(crate) struct ServerOptions {
    /// A Redis to use [default: a server of the benchmark]
    #[cfg(feature = "redis")]
    #[arg(long, value_name = "URL")]
    #[serde(skip)]
    redis_url: Option<String>,
    /// A PostgreSQL to use, without TLS [default: a server of the benchmark]
    #[cfg(feature = "postgres")]
    #[arg(long, value_name = "URL")]
    #[serde(skip)]
    postgres_url: Option<String>,
    /// A DynamoDB to use, with the credentials and the region of the environment [default: a server of the benchmark]
    #[cfg(feature = "dynamodb")]
    #[arg(long, value_name = "URL")]
    dynamodb_endpoint: Option<String>,
    /// The routing tier of an Anna to use [default: a server of the benchmark]
    #[arg(long, value_name = "HOST[:PORT]")]
    anna_routing: Option<String>,
    /// The S3 server to use, with the credentials of the environment
    #[cfg(feature = "s3")]
    #[arg(long, value_name = "URL")]
    s3_url: Option<String>,
}

/// Measure commits and reads next to the store's own client.
///
/// The benchmark compares the commit of some values, reads at a steady rate, and the transaction of the AFT paper: two
/// functions, each with two reads and a write.
///
/// The benchmark starts a server for each store that no option names: redis-server without persistence, postgres, aft
/// anna-server, or ministack for DynamoDB (pip install ministack). In a store that others use, the benchmark leaves keys
/// that begin with "bench", and tables and schemas that begin with "aft-bench" or "aft_bench".
#[derive(Debug, Args, Serialize)]
pub struct StorageOptions {
    /// The stores to measure, one after the other
    #[arg(long, value_delimiter = ',', default_value = "embedded", value_name = "STORE,…")]
    store: Vec<StoreName>,
    #[command(flatten)]
    #[serde(flatten)]
    servers: ServerOptions,
    /// Seconds of a round for each client that is compared, without the warm-up
    #[arg(long, default_value_t = 1.0, value_name = "SECONDS")]
    seconds_per_round: f64,
    /// Rounds
    #[arg(long, default_value_t = 5, value_name = "N")]
    rounds: usize,
    /// Size of the values, except in the comparison of commits
    #[arg(long, default_value_t = 4096, value_name = "BYTES")]
    value_bytes: usize,
    /// Number of keys
    #[arg(long, default_value_t = 1000, value_name = "N")]
    keys: usize,
    /// Reads per second
    #[arg(long, default_value_t = 1000.0, value_name = "N")]
    rate: f64,
    /// Clients that run the paper's transaction
    #[arg(long, default_value_t = 4, value_name = "N")]
    clients: usize,
    #[command(flatten)]
    #[serde(skip)]
    run: RunOptions,
}

/// The store's own client: what a program would use without `aft`.
#[async_trait]
pub(crate) trait Direct: Send + Sync {
    /// Writes the values together if the store can, as durably as the store does by default.
    async fn write(&self, values: Vec<(String, Bytes)>) -> Result<(), BenchError>;

    /// Reads the value of a key. A missing key is an error.
    async fn read(&self, name: &str) -> Result<Bytes, BenchError>;

    /// Opens a connection for transactions of the store itself. `None` if the store has none that also read.
    async fn open_transactions(&self) -> Result<Option<Box<dyn OwnTransactions>>, BenchError> {
        Ok(None)
    }
}

/// Transactions of the store itself, one after the other. A conflict is [`BenchError::Refused`], and the transaction takes no
/// effect.
#[async_trait]
pub(crate) trait OwnTransactions: Send {
    /// Begins a transaction, and forgets one that has not ended.
    async fn begin(&mut self) -> Result<(), BenchError>;

    async fn read(&mut self, name: &str) -> Result<Bytes, BenchError>;

    async fn write(&mut self, name: &str, value: &Bytes) -> Result<(), BenchError>;

    async fn commit(&mut self) -> Result<(), BenchError>;
}

/// A store that runs.
pub(crate) struct Store {
    pub(crate) direct: Arc<dyn Direct>,
    /// The options of a sidecar on this store.
    pub(crate) args: StoreArgs,
    /// Whether several sidecars can use the store.
    is_shared: bool,
    /// The server of the benchmark. Dropping the store ends the server.
    _server: Option<Process>,
}

#[derive(Serialize)]
struct StorageResults {
    stores: Vec<StoreResults>,
}

#[derive(Serialize)]
struct StoreResults {
    store: StoreName,
    comparisons: Vec<Comparison>,
    idle: Idle,
}

/// The store's own client, and then the sidecar.
#[derive(Serialize)]
struct Comparison {
    what: String,
    ways: Vec<Figures>,
}

pub(crate) fn run(options: &StorageOptions) -> Result<String, BenchError> {
    let run = Run::begin(&options.run)?;
    let runtime = tokio::runtime::Runtime::new().map_err(cannot("start a runtime"))?;
    let measure = |name: &StoreName| {
        let store = runtime.block_on(options.servers.open(&run, *name))?;
        Subject::start(&run, options, runtime.handle(), &store, *name)?.measure(&run, &store, *name)
    };
    let stores: Vec<_> = options.store.iter().map(measure).collect::<Result<_, BenchError>>()?;
    report(options.run.json, options, &StorageResults { stores })
}

impl ServerOptions {
    /// Opens a store, and starts its server unless an option names one.
    pub(crate) async fn open(&self, run: &Run, name: StoreName) -> Result<Store, BenchError> {
        match name {
            StoreName::Embedded => embedded::open(run),
            #[cfg(feature = "redis")]
            StoreName::Redis => redis::open(run, self.redis_url.as_deref()).await,
            #[cfg(feature = "postgres")]
            StoreName::Postgres => postgres::open(run, self.postgres_url.as_deref()).await,
            StoreName::Anna => anna::open(run, self.anna_routing.as_deref()),
            #[cfg(feature = "dynamodb")]
            StoreName::DynamoDb => dynamo::open(run, self.dynamodb_endpoint.as_deref()).await,
            #[cfg(feature = "s3")]
            StoreName::S3 => s3::open(self.s3_url.as_deref()),
        }
    }
}

/// A port on which the benchmark can start a server.
#[cfg(any(feature = "redis", feature = "postgres", feature = "dynamodb"))]
fn free_port() -> Result<u16, BenchError> {
    let listener = std::net::TcpListener::bind((std::net::Ipv4Addr::LOCALHOST, 0));
    let address = listener.and_then(|listener| listener.local_addr());
    address.map(|address| address.port()).map_err(cannot("find a free port"))
}

impl Results for StorageResults {
    fn render(&self) -> String {
        self.stores.iter().map(StoreResults::render).collect()
    }
}

impl StoreResults {
    fn render(&self) -> String {
        let table = |Comparison { what, ways }: &Comparison| {
            compare(&format!("{:?}, {what}", self.store), ways) + "\n"
        };
        self.comparisons.iter().map(table).chain([self.idle.render()]).collect()
    }
}
