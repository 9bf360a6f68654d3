//! The store in Redis or Valkey.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use aft_storage::Storage;
#[cfg(feature = "redis")]
use aft_storage::runtime::TokioRuntime;
use clap::{ArgAction, Args};
use tokio::runtime::Handle;

use super::{Purpose, StoreConfig, StoreError};
use aft_options::units::seconds;
use aft_options::{ConfigError, refused};

/// Options of the store in Redis.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Redis")]
pub struct Redis {
    /// Address of Redis or Valkey: redis://HOST or redis://USER:PASSWORD@HOST:PORT/DB; rediss:// for TLS; unix:///PATH for a socket
    ///
    /// Several addresses, with commas or by repeating the option, are nodes of one cluster, or sentinels.
    #[arg(id = "redis-url", long = "redis-url", value_name = "URL,...", default_value = "redis://127.0.0.1",
          action = ArgAction::Append)]
    pub urls: Vec<Secret>,
    /// Name of a master that sentinels watch; the addresses are those of the sentinels
    ///
    /// User, password and database in the addresses are those of the master. A sentinel that asks for a login gets the
    /// same user and password, or else the password alone.
    #[arg(id = "redis-sentinel", long = "redis-sentinel", value_name = "NAME")]
    pub sentinel: Option<String>,
    /// Prefix of all names in Redis
    #[arg(
        id = "redis-prefix",
        long = "redis-prefix",
        value_name = "PREFIX",
        default_value = "aft:"
    )]
    pub prefix: String,
    /// Time limit of one operation with its repetitions, plus one second for each 8 MiB
    #[arg(id = "redis-timeout", long = "redis-timeout", value_name = "DURATION", default_value = "3s",
          value_parser = seconds(0.01..=600.0))]
    pub timeout: Duration,
    /// Replicas that must have a commit before the sidecar acknowledges the commit (WAIT)
    ///
    /// Without the option, it is 1 if Redis has replicas, and 0 otherwise. A failover to another replica can still lose the commit.
    #[arg(id = "redis-wait", long = "redis-wait", value_name = "N")]
    pub wait: Option<usize>,
    /// How long the sidecar waits for these replicas before it repeats the commit
    #[arg(id = "redis-wait-timeout", long = "redis-wait-timeout", value_name = "DURATION", default_value = "1s",
          value_parser = seconds(0.01..=600.0))]
    pub wait_timeout: Duration,
    /// Read values from the replicas of a Redis cluster, and values that a replica lacks from its master
    #[arg(id = "redis-replica-reads", long = "redis-replica-reads", value_name = "BOOL", default_value = "false",
          num_args = 0..=1, require_equals = true, default_missing_value = "true", action = ArgAction::Set)]
    pub replica_reads: bool,
    /// Whether a new store in a Redis cluster gets isolation levels. Without the option, it gets them, and a sidecar refuses a store that lacks them
    ///
    /// A store keeps this choice permanently. In a store without the levels, transactions are only read-atomic, Redis lists no
    /// keys, and each commit saves two round trips. A single server always has the levels.
    #[arg(id = "redis-isolation", long = "redis-isolation", value_name = "BOOL",
          num_args = 0..=1, require_equals = true, default_missing_value = "true", action = ArgAction::Set)]
    pub isolation: Option<bool>,
    /// Use a Redis that has neither an append-only file nor replicas, that may evict committed data, or that is a replica
    ///
    /// Without this option, the sidecar does not start with such a server. It also refuses commits when a server begins to evict
    /// data or becomes a replica.
    #[arg(id = "redis-accept-risk", long = "redis-accept-risk", value_name = "BOOL", default_value = "false",
          num_args = 0..=1, require_equals = true, default_missing_value = "true", action = ArgAction::Set)]
    pub accept_risk: bool,
    /// Time between two checks whether Redis may evict data, persists data, and is a master
    #[arg(id = "redis-check-each", long = "redis-check-each", value_name = "DURATION", default_value = "1s",
          value_parser = seconds(0.01..=600.0))]
    pub check_each: Duration,
    /// Read data that the original AFT stored in this Redis, where a key has no newer value
    ///
    /// The names of that data begin with data/ and transactions/.
    #[arg(id = "redis-original", long = "redis-original", value_name = "BOOL", default_value = "false",
          num_args = 0..=1, require_equals = true, default_missing_value = "true", action = ArgAction::Set)]
    pub original: bool,
}

/// A text that may hold a password. Neither logs nor errors show the text.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(pub String);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(not shown)")
    }
}

impl From<&str> for Secret {
    fn from(text: &str) -> Self {
        Self(text.to_owned())
    }
}

impl Redis {
    pub(super) fn check(&self) -> Result<(), ConfigError> {
        if self.wait.is_some_and(|replicas| replicas > 0) && self.wait_timeout >= self.timeout {
            let why = format!(
                "{:?} is not less than --redis-timeout ({:?}); no time would be left to answer",
                self.wait_timeout, self.timeout
            );
            return Err(refused("redis-wait-timeout", why));
        }
        if self.prefix.is_empty() {
            return Err(refused(
                "redis-prefix",
                "an empty prefix would claim the names of other programs",
            ));
        }
        if self.prefix.contains("data/") {
            let why = format!(
                "{:?} holds \"data/\", which begins the names of values under a shorter prefix; sidecars with that prefix \
                 would delete this store's data",
                self.prefix
            );
            return Err(refused("redis-prefix", why));
        }
        #[cfg(feature = "redis")]
        self.address().map_err(|why| refused("redis-url", why))?;
        Ok(())
    }

    #[cfg(feature = "redis")]
    fn address(&self) -> Result<aft_store_redis::Address, aft_store_redis::UrlError> {
        let urls: Vec<_> = self.urls.iter().map(|url| url.0.as_str()).collect();
        aft_store_redis::Address::parse(
            &urls.join(","),
            self.sentinel.as_deref().unwrap_or_default(),
        )
    }

    /// Whether the connections use TLS.
    pub(super) fn uses_tls(&self) -> bool {
        let schemes = self.urls.iter().filter_map(|url| url.0.trim().split_once("://"));
        schemes
            .map(|(scheme, _)| scheme.to_ascii_lowercase())
            .any(|it| it == "rediss" || it == "valkeys")
    }

    /// The addresses without users and passwords.
    pub(super) fn description(&self) -> String {
        #[cfg(feature = "redis")]
        return self.address().map(|address| address.to_string()).unwrap_or_default();
        #[cfg(not(feature = "redis"))]
        String::new()
    }

    /// The servers as `HOST:PORT`, without users and passwords. Leaves out Unix sockets.
    pub(super) fn hosts(&self) -> Vec<(&'static str, String)> {
        let description = self.description();
        // The name of a sentinels' master follows in brackets.
        let servers = description.split(" (").next().unwrap_or_default();
        let hosts = servers.split(',').map(str::trim).filter(|host| !host.starts_with('/'));
        hosts.map(|host| ("redis-url", host.to_owned())).collect()
    }
}

#[cfg(not(feature = "redis"))]
pub(super) async fn open(
    _: &StoreConfig<'_>,
    _: &Handle,
    _: Purpose,
) -> Result<Arc<dyn Storage>, StoreError> {
    Err(StoreError::NotBuilt("redis"))
}

#[cfg(not(feature = "redis"))]
pub(super) async fn probe(_: &StoreConfig<'_>) -> Result<String, StoreError> {
    Err(StoreError::NotBuilt("redis"))
}

/// Opens the store. `background` sends large requests.
#[cfg(feature = "redis")]
pub(super) async fn open(
    config: &StoreConfig<'_>,
    background: &Handle,
    purpose: Purpose,
) -> Result<Arc<dyn Storage>, StoreError> {
    let mut options = options(config, Some(background.clone()))?;
    if purpose == Purpose::Read {
        // A command that only reads must reach the data even while a replica is down.
        options.wait = options.wait.or(Some(0));
    }
    let open = async || match purpose {
        Purpose::Write => aft_store_redis::RedisStore::open(options.clone()).await,
        Purpose::Read => aft_store_redis::RedisStore::open_to_read(options.clone()).await,
    };
    let opened =
        super::wait::until_available("Redis", aft_store_redis::OpenError::may_pass, open).await;
    Ok(Arc::new(opened.map_err(with_option)?))
}

#[cfg(not(feature = "redis"))]
pub(super) async fn open_ephemeral(_: &StoreConfig<'_>) -> Result<Arc<dyn Storage>, StoreError> {
    Err(StoreError::NotBuilt("redis"))
}

#[cfg(feature = "redis")]
pub(super) async fn open_ephemeral(
    config: &StoreConfig<'_>,
) -> Result<Arc<dyn Storage>, StoreError> {
    use super::ephemeral::WAIT_MAX;
    use aft_store_redis::{OpenError, RedisOptions, RedisStore};

    // An ephemeral sidecar refuses each store of a cluster, so the choice of levels would not help.
    let options = RedisOptions { isolation: None, ..options(config, None)? };
    let only_reads = config.store.only_reads;
    let open = async || RedisStore::open_ephemeral(options.clone(), only_reads).await;
    Ok(Arc::new(super::wait::available_within(WAIT_MAX, "Redis", OpenError::may_pass, open).await?))
}

#[cfg(feature = "redis")]
pub(super) async fn probe(config: &StoreConfig<'_>) -> Result<String, StoreError> {
    let found = aft_store_redis::probe(&options(config, None)?).await;
    found.map_err(|why| with_option(StoreError::Unusable(why.to_string())))
}

#[cfg(feature = "redis")]
fn options(
    config: &StoreConfig<'_>,
    background: Option<Handle>,
) -> Result<aft_store_redis::RedisOptions, StoreError> {
    let redis = &config.store.redis;
    let address = redis.address();
    let mut address = address.map_err(|why| StoreError::Unusable(format!("--redis-url: {why}")))?;
    address.background = background;
    Ok(aft_store_redis::RedisOptions {
        servers: Arc::new(address),
        prefix: redis.prefix.clone(),
        timeout: redis.timeout,
        wait: redis.wait.or(config.store.only_reads.then_some(0)),
        wait_within: match redis.wait {
            Some(_) => redis.wait_timeout,
            // Only an explicit --redis-wait is checked against a short --redis-timeout.
            None => redis.wait_timeout.min(redis.timeout / 2),
        },
        replica_reads: redis.replica_reads,
        original: redis.original,
        isolation: config.isolation(redis.isolation),
        accept_risk: redis.accept_risk,
        refuses_volatile: config.needs_durability && !redis.accept_risk,
        check_interval: redis.check_each,
        instance: super::incarnation()?,
        runtime: Arc::new(TokioRuntime),
    })
}

/// Names the option with which the servers are chosen.
#[cfg(feature = "redis")]
fn with_option(error: StoreError) -> StoreError {
    match error {
        StoreError::Unusable(why) => StoreError::Unusable(format!("{why} (--redis-url)")),
        StoreError::Away { why, waited } => {
            StoreError::Away { why: format!("{why} (--redis-url)"), waited }
        }
        error => error,
    }
}
