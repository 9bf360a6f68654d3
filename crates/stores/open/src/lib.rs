//! The stores: the options of each, and how the daemon opens it.
#![cfg_attr(test, allow(clippy::unwrap_used))]

mod address;
mod anna;
#[cfg(feature = "anna")]
mod anna_fill;
mod dynamodb;
mod ephemeral;
mod postgres;
mod redis;
mod s3;
#[cfg(any(
    feature = "anna",
    feature = "redis",
    feature = "postgres",
    feature = "dynamodb",
    feature = "s3"
))]
mod wait;

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use aft_storage::Storage;
use aft_storage::memory::MemoryStore;
use aft_store_embedded::{EmbeddedOptions, EmbeddedStore, UNFINISHED};
use clap::{ArgAction, Args, ValueEnum};
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;

use aft_options::ConfigError;

pub use address::StoreAddress;
pub use anna::{Anna, AnnaDurability, AnnaPublish};
#[cfg(feature = "anna")]
pub use anna_fill::{FillReport, fill_anna};
pub use dynamodb::DynamoDb;
pub use ephemeral::open_ephemeral;
pub use postgres::Postgres;
pub use redis::{Redis, Secret};
pub use s3::S3;

/// Where versions and commits are kept.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Storage")]
pub struct Store {
    /// The store, as aft.start takes it: postgres://…, redis://…, or a directory
    ///
    /// This option stands for --storage together with --postgres-url, --redis-url or --data-dir. Other users can read a
    /// command line, so put an address with a password into AFT_STORE.
    #[arg(id = "store", long = "store", value_name = "URL")]
    pub address: Option<Secret>,
    /// Where versions and commits are kept
    #[arg(
        id = "storage",
        long = "storage",
        value_name = "STORE",
        value_enum,
        default_value = "embedded"
    )]
    pub kind: StorageKind,
    /// Directory of the embedded store
    #[arg(long, value_name = "DIR", default_value = "/var/lib/aft")]
    pub data_dir: PathBuf,
    /// Create the DynamoDB table, the S3 bucket or the PostgreSQL tables if they do not exist
    #[arg(long, value_name = "BOOL", default_value = "false", num_args = 0..=1, require_equals = true,
          default_missing_value = "true", action = ArgAction::Set)]
    pub create: bool,
    /// Whether an ephemeral sidecar serves a command that only reads. It then leaves a shared store as it is.
    #[arg(skip)]
    pub only_reads: bool,
    /// Options of the store in Anna.
    #[command(flatten)]
    pub anna: Anna,
    /// Options of the store in Redis.
    #[command(flatten)]
    pub redis: Redis,
    /// Options of the store in PostgreSQL.
    #[command(flatten)]
    pub postgres: Postgres,
    /// Options of the store in DynamoDB.
    #[command(flatten)]
    pub dynamodb: DynamoDb,
    /// Options of the store in S3.
    #[command(flatten)]
    pub s3: S3,
}

/// A store, and the process that uses it.
#[derive(Debug, Clone)]
pub struct StoreConfig<'a> {
    /// The options of the store.
    pub store: &'a Store,
    /// The address at which the store's servers reach this process.
    pub ip: IpAddr,
    /// The address of this node.
    pub node: String,
    /// Whether the process deletes garbage.
    pub collects: bool,
    /// Whether a store without isolation levels is refused, unless that store's own option declines them.
    pub needs_levels: bool,
    /// Whether servers that lose all data in a restart are refused, unless the store's own options accept that.
    pub needs_durability: bool,
    /// The most bytes that all running transactions have written.
    pub buffer_bytes_max: usize,
    /// The largest request of a client, in bytes.
    pub message_bytes_max: usize,
    /// The runtime of the thread that makes most calls, if it keeps running. Anna's client then needs no thread of its own.
    pub callers_runtime: Option<Handle>,
}

#[cfg(any(feature = "redis", feature = "dynamodb"))]
impl StoreConfig<'_> {
    /// Whether the store must have isolation levels, if its own option says `asked`. `None` if only a new store gets them.
    fn isolation(&self, asked: Option<bool>) -> Option<bool> {
        asked.or(self.needs_levels.then_some(true))
    }
}

/// A kind of store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum StorageKind {
    /// A directory on this machine, durable
    Embedded,
    /// The memory of the sidecar; all data ends with the process. For tests
    Memory,
    /// Anna, the key-value store of Cloudburst
    #[cfg_attr(not(feature = "anna"), value(hide = true))]
    Anna,
    /// Redis or Valkey: one server, a master with sentinels, or a cluster
    #[cfg_attr(not(feature = "redis"), value(hide = true))]
    #[value(alias = "valkey")]
    Redis,
    /// Tables in a database of PostgreSQL
    #[cfg_attr(not(feature = "postgres"), value(hide = true))]
    #[value(alias = "postgresql")]
    Postgres,
    /// A table of Amazon DynamoDB
    #[cfg_attr(not(feature = "dynamodb"), value(hide = true))]
    #[value(name = "dynamodb", alias = "dynamo")]
    DynamoDb,
    /// A bucket of Amazon S3, or of a service with the same protocol
    #[cfg_attr(not(feature = "s3"), value(hide = true))]
    S3,
}

impl StorageKind {
    /// Whether several nodes can use one store of this kind. Any other store belongs to one process.
    pub fn is_shared(self) -> bool {
        !matches!(self, Self::Embedded | Self::Memory)
    }

    /// Whether this program was built with this kind of store.
    pub fn is_built(self) -> bool {
        match self {
            Self::Embedded | Self::Memory => true,
            Self::Anna => cfg!(feature = "anna"),
            Self::Redis => cfg!(feature = "redis"),
            Self::Postgres => cfg!(feature = "postgres"),
            Self::DynamoDb => cfg!(feature = "dynamodb"),
            Self::S3 => cfg!(feature = "s3"),
        }
    }

    /// The value of `--storage`, which is also the name of the feature that builds the store.
    pub fn name(self) -> &'static str {
        match self {
            Self::Embedded => "embedded",
            Self::Memory => "memory",
            Self::Anna => "anna",
            Self::Redis => "redis",
            Self::Postgres => "postgres",
            Self::DynamoDb => "dynamodb",
            Self::S3 => "s3",
        }
    }

    /// The names of the kinds that this program was built with.
    pub fn built_names() -> String {
        let kinds = Self::value_variants().iter().filter(|kind| kind.is_built());
        kinds.map(|kind| kind.name()).collect::<Vec<_>>().join(",")
    }

    /// The names of the kinds that several nodes can use, for error messages.
    pub fn shared_names() -> String {
        let kinds = Self::value_variants().iter().filter(|kind| kind.is_shared());
        kinds.map(|kind| kind.name()).collect::<Vec<_>>().join(", ")
    }

    /// The kind of store that an option belongs to, if it belongs to one.
    pub fn of_option(name: &str) -> Option<Self> {
        match name.split_once('-') {
            Some(("anna", _)) => Some(Self::Anna),
            Some(("redis", _)) => Some(Self::Redis),
            Some(("postgres", _)) => Some(Self::Postgres),
            Some(("dynamodb", _)) => Some(Self::DynamoDb),
            Some(("s3", _)) => Some(Self::S3),
            _ if name == "data-dir" => Some(Self::Embedded),
            _ => None,
        }
    }
}

/// Why a store was not opened.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The program was built without this kind of store.
    #[error(
        "this aft was built without --storage {0}; build it with: cargo build --release --locked --features {0}"
    )]
    NotBuilt(&'static str),
    /// The embedded store cannot be opened.
    #[error("{0} (--data-dir)")]
    Embedded(#[from] aft_store_embedded::OpenError),
    /// Only one process can use a store of this kind.
    #[error(
        "a store that is embedded or in memory belongs to one sidecar; nodes can share {}",
        StorageKind::shared_names()
    )]
    NotShared,
    /// The servers did not answer in time.
    #[error("{why}; tried for {} s", waited.as_secs())]
    Away {
        /// The last error.
        why: String,
        /// How long the sidecar tried.
        waited: Duration,
    },
    /// The servers answer, but the store cannot be used.
    #[error("{0}")]
    Unusable(String),
    /// The operating system refused something.
    #[error("the operating system refused {what}: {source}")]
    System {
        /// What was refused.
        what: &'static str,
        /// The error.
        source: std::io::Error,
    },
}

impl Store {
    /// Checks the options of the chosen store.
    pub fn check(&self) -> Result<(), ConfigError> {
        match self.kind {
            StorageKind::Embedded | StorageKind::Memory => Ok(()),
            StorageKind::Anna => self.anna.check(),
            StorageKind::Redis => self.redis.check(),
            StorageKind::Postgres => self.postgres.check(),
            StorageKind::DynamoDb => self.dynamodb.check(),
            StorageKind::S3 => self.s3.check(),
        }
    }

    /// Whether the option of the chosen store says that the store is to have no isolation levels.
    pub fn declines_levels(&self) -> bool {
        let asked = match self.kind {
            StorageKind::Anna => self.anna.isolation,
            StorageKind::Redis => self.redis.isolation,
            StorageKind::DynamoDb => self.dynamodb.isolation,
            _ => None,
        };
        asked == Some(false)
    }

    /// Whether the sidecar needs the certificates that this machine trusts.
    pub fn uses_tls(&self) -> bool {
        let is_plain =
            |url: &Option<String>| url.as_ref().is_some_and(|url| url.starts_with("http://"));
        match self.kind {
            StorageKind::Embedded | StorageKind::Memory | StorageKind::Anna => false,
            StorageKind::Redis => self.redis.uses_tls(),
            StorageKind::Postgres => self.postgres.checks_certificates(),
            StorageKind::DynamoDb => !is_plain(&self.dynamodb.endpoint),
            StorageKind::S3 => !is_plain(&self.s3.endpoint),
        }
    }

    /// Kind and place of the store, without passwords.
    pub fn description(&self) -> String {
        match self.kind {
            StorageKind::Embedded => format!("embedded {}", self.data_dir.display()),
            StorageKind::Memory => "memory".to_owned(),
            StorageKind::Anna => format!("anna {}", self.anna.routing()),
            StorageKind::Redis => format!("redis {}", self.redis.description()),
            StorageKind::Postgres => format!("postgres {}", self.postgres.description()),
            StorageKind::DynamoDb => format!("dynamodb {}", self.dynamodb.table),
            StorageKind::S3 => format!("s3 {}/{}", self.s3.bucket, self.s3.prefix),
        }
    }
}

/// Opens the configured store. Servers that do not answer are tried for 30 s. Blocking work runs in `background`.
pub async fn open(
    config: &StoreConfig<'_>,
    background: &Handle,
) -> Result<Arc<dyn Storage>, StoreError> {
    refuse_unfinished(config.store)?;
    open_to_fill(config, background).await
}

fn refuse_unfinished(store: &Store) -> Result<(), StoreError> {
    let why = (store.kind == StorageKind::Embedded).then(|| unfinished(&store.data_dir)).flatten();
    why.map_or(Ok(()), |why| Err(StoreError::Unusable(why)))
}

/// What a process does with the store that it opens.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Read,
    Write,
}

/// Opens an existing store for a command that only reads. Creates nothing, also with `--create`. `name` stands for this process
/// in Anna.
pub async fn open_to_read(
    config: &StoreConfig<'_>,
    name: &str,
) -> Result<Arc<dyn Storage>, StoreError> {
    let store = &Store { create: false, ..config.store.clone() };
    refuse_unfinished(store)?;
    match store.kind {
        StorageKind::Anna => anna::open_to_read(config.ip, name, &store.anna),
        _ => {
            open_for(&StoreConfig { store, ..config.clone() }, &Handle::current(), Purpose::Read)
                .await
        }
    }
}

/// A future of this crate. Each crate that awaits an `async fn` compiles its body again, and a box is compiled once.
/// For that reason, the crates of the stores open them in boxes, too.
pub type Boxed<'a, T> = Pin<Box<dyn Future<Output = Result<T, StoreError>> + 'a>>;

/// Opens the configured store as [`open`] does, even if the store is an unfinished copy.
pub fn open_to_fill<'a>(
    config: &'a StoreConfig<'a>,
    background: &'a Handle,
) -> Boxed<'a, Arc<dyn Storage>> {
    open_for(config, background, Purpose::Write)
}

fn open_for<'a>(
    config: &'a StoreConfig<'a>,
    background: &'a Handle,
    purpose: Purpose,
) -> Boxed<'a, Arc<dyn Storage>> {
    Box::pin(open_by_kind(config, background, purpose))
}

async fn open_by_kind(
    config: &StoreConfig<'_>,
    background: &Handle,
    purpose: Purpose,
) -> Result<Arc<dyn Storage>, StoreError> {
    let store = config.store;
    match store.kind {
        StorageKind::Embedded => {
            let path = store.data_dir.clone();
            let open = move || match purpose {
                Purpose::Write => EmbeddedStore::open(path, EmbeddedOptions::default()),
                Purpose::Read => EmbeddedStore::open_to_read(&path, EmbeddedOptions::default()),
            };
            let opened = background.spawn_blocking(open).await;
            let what = "the thread that opens the store";
            let opened =
                opened.map_err(|error| StoreError::System { what, source: error.into() })?;
            Ok(Arc::new(opened?))
        }
        StorageKind::Memory => Ok(Arc::new(MemoryStore::default())),
        StorageKind::Anna => anna::open(config).await,
        StorageKind::Redis => redis::open(config, background, purpose).await,
        StorageKind::Postgres => postgres::open(store, purpose).await,
        StorageKind::DynamoDb => dynamodb::open(config, purpose).await,
        StorageKind::S3 if config.needs_levels => Err(s3::lacks_levels()),
        StorageKind::S3 => s3::open(store, config.node.clone(), purpose).await,
    }
}

/// Why the store in a directory must not be used, if the store is unfinished.
pub fn unfinished(directory: &Path) -> Option<String> {
    directory.join(UNFINISHED).exists().then(|| {
        format!(
            "{} is an unfinished copy of a store; run the aft backup or aft import --resume again that began it",
            directory.display()
        )
    })
}

/// Opens a store that sidecars share, to read their commits. Waits for the servers as sidecars do, but not for Anna.
pub async fn open_shared(
    config: &StoreConfig<'_>,
    name: &str,
) -> Result<Arc<dyn Storage>, StoreError> {
    match config.store.kind {
        StorageKind::Anna => anna::open_to_read(config.ip, name, &config.store.anna),
        kind if !kind.is_shared() => Err(StoreError::NotShared),
        _ => open(config, &Handle::current()).await,
    }
}

/// Asks the servers of the configured store whether the store can be used, and changes nothing. Returns what was found.
pub fn probe<'a>(config: &'a StoreConfig<'a>) -> Boxed<'a, String> {
    Box::pin(probe_by_kind(config))
}

async fn probe_by_kind(config: &StoreConfig<'_>) -> Result<String, StoreError> {
    let store = config.store;
    match store.kind {
        StorageKind::Embedded | StorageKind::Memory => Ok("no server to ask".to_owned()),
        StorageKind::Anna => anna::probe(config).await,
        StorageKind::Redis => redis::probe(config).await,
        StorageKind::Postgres => postgres::probe(store).await,
        StorageKind::DynamoDb => dynamodb::probe(config).await,
        StorageKind::S3 if config.needs_levels => Err(s3::lacks_levels()),
        StorageKind::S3 => s3::probe(store).await,
    }
}

/// A number that identifies this incarnation of the process in a store.
#[cfg(any(
    feature = "anna",
    feature = "redis",
    feature = "postgres",
    feature = "dynamodb",
    feature = "s3"
))]
fn incarnation() -> Result<u64, StoreError> {
    let what = "random bytes";
    aft_storage::clock::random_seed().map_err(|source| StoreError::System { what, source })
}

/// The hosts of the store's servers as `HOST` or `HOST:PORT`, each with the option that names the host.
pub fn hosts(store: &Store) -> Vec<(&'static str, String)> {
    let of_url = |option: &'static str, url: &Option<String>| {
        let rest = url.as_deref().and_then(|url| url.split_once("://")).map(|(_, rest)| rest);
        rest.map(|rest| (option, rest.split('/').next().unwrap_or_default().to_owned()))
    };
    match store.kind {
        StorageKind::Embedded | StorageKind::Memory => Vec::new(),
        StorageKind::Anna => store.anna.hosts(),
        StorageKind::Redis => store.redis.hosts(),
        StorageKind::Postgres => store.postgres.hosts(),
        StorageKind::DynamoDb => {
            of_url("dynamodb-endpoint", &store.dynamodb.endpoint).into_iter().collect()
        }
        StorageKind::S3 => of_url("s3-endpoint", &store.s3.endpoint).into_iter().collect(),
    }
}

/// Loads the certificates that this machine trusts. `SSL_CERT_FILE` and `SSL_CERT_DIR` name others.
#[cfg(any(feature = "redis", feature = "postgres", feature = "dynamodb", feature = "s3"))]
pub fn certificates() -> Result<String, String> {
    let found = rustls_native_certs::load_native_certs();
    match found.errors.first() {
        Some(error) => Err(format!("the trusted certificates cannot be loaded: {error}")),
        None if found.certs.is_empty() => {
            Err("this machine trusts no certificates; set SSL_CERT_FILE".to_owned())
        }
        None => Ok(format!("{} trusted certificates", found.certs.len())),
    }
}

/// No store of this program needs certificates.
#[cfg(not(any(feature = "redis", feature = "postgres", feature = "dynamodb", feature = "s3")))]
pub fn certificates() -> Result<String, String> {
    Ok("not needed".to_owned())
}

/// Checks that an endpoint is an HTTP URL.
fn check_endpoint(name: &str, endpoint: &Option<String>) -> Result<(), ConfigError> {
    let is_url =
        |url: &String| ["http://", "https://"].iter().any(|scheme| url.starts_with(scheme));
    match endpoint {
        Some(url) if !is_url(url) => Err(aft_options::refused(
            name,
            format!("{url:?} does not begin with http:// or https://"),
        )),
        _ => Ok(()),
    }
}
