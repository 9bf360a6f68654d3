//! The store in Anna.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use aft_storage::Storage;
use clap::{ArgAction, Args, ValueEnum};

use super::{StoreConfig, StoreError};
use aft_options::ConfigError;
use aft_options::units::{bytes_or_none, seconds};

/// Options of the store in Anna.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Anna")]
pub struct Anna {
    /// Addresses of Anna's routing tier
    ///
    /// Without a port, the sidecar tries the ports 6450 to 6453. Give several addresses with commas or by repeating the
    /// option. A host name is resolved again every 5 s, and the sidecar uses those of its first eight addresses that answer.
    #[arg(id = "anna-routing", long = "anna-routing", value_name = "HOST[:PORT],...", default_value = "127.0.0.1",
          value_delimiter = ',', action = ArgAction::Append)]
    pub routing: Vec<String>,
    /// Replicas that must acknowledge a write to Anna
    ///
    /// Without the option, it is `majority`. A sidecar refuses an Anna with only one replica unless this is `any` or `living`.
    #[arg(id = "anna-durability", long = "anna-durability", value_name = "REPLICAS", value_enum)]
    pub durability: Option<AnnaDurability>,
    /// Whether the store has isolation levels. Without the option, a new store gets them, and a sidecar refuses a store that lacks them
    ///
    /// With `true`, an existing store gets the levels permanently; stop all sidecars first. With `false`, transactions are only
    /// read-atomic, each commit saves four round trips to Anna, and a store that has the levels is refused.
    #[arg(id = "anna-isolation", long = "anna-isolation", value_name = "BOOL",
          num_args = 0..=1, require_equals = true, default_missing_value = "true", action = ArgAction::Set)]
    pub isolation: Option<bool>,
    /// Serve what has survived after Anna has lost data, although keys may be missing or outdated
    ///
    /// Without the option, a sidecar that finds a loss refuses all reads and commits. Remove the option when you have written the
    /// lost keys again, because it also accepts later losses.
    #[arg(id = "anna-accept-data-loss", long = "anna-accept-data-loss", value_name = "BOOL", default_value = "false",
          num_args = 0..=1, require_equals = true, default_missing_value = "true", action = ArgAction::Set)]
    pub accept_data_loss: bool,
    /// Form of the committed values that the sidecar publishes in Anna under their plain keys
    ///
    /// The sidecar reads both forms.
    #[arg(
        id = "anna-publish",
        long = "anna-publish",
        value_name = "FORM",
        value_enum,
        default_value = "bytes"
    )]
    pub publish: AnnaPublish,
    /// Key prefixes whose values the sidecar does not publish in Anna under their plain keys
    ///
    /// Functions (funcs:) are read through sidecars only.
    #[arg(id = "anna-unpublished", long = "anna-unpublished", value_name = "PREFIX,...", default_value = "funcs:",
          value_delimiter = ',', action = ArgAction::Append)]
    pub unpublished: Vec<String>,
    /// Memory for values of 256 KiB or more that other programs have written to Anna; 0 reads them anew each time
    ///
    /// The sidecar keeps such a value for about a second, and so sees a change that much later.
    #[arg(id = "anna-foreign-bytes-max", long = "anna-foreign-bytes-max", value_name = "SIZE", default_value = "256MiB",
          value_parser = bytes_or_none)]
    pub foreign_bytes_max: usize,
    /// Longest time after which a write of a dead sidecar may still reach Anna
    ///
    /// After a crash, the next incarnation takes over the old log when this time has passed.
    #[arg(id = "anna-lands-within", long = "anna-lands-within", value_name = "DURATION", default_value = "10s",
          value_parser = seconds(0.0..=1e6))]
    pub lands_within: Duration,
    /// Time between two reports of the cached keys, which Cloudburst's scheduler reads; 0 turns the reports off
    #[arg(id = "anna-cache-report", long = "anna-cache-report", value_name = "DURATION", default_value = "10s",
          value_parser = seconds(0.0..=1e6))]
    pub cache_report: Duration,
}

/// Replicas that must acknowledge a write to Anna.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum AnnaDurability {
    /// One replica. A node of Anna that dies before it passed the write on takes the write with it. With isolation levels, this is treated as `living`
    Any,
    /// All replicas that answer. A replica that has been silent for a second is skipped, so replicas that pause in turn can lose updates
    Living,
    /// All replicas that answer, and at least a majority, which each read overlaps. Commits continue while one of three replicas is silent, and wait while one of two is
    Majority,
    /// All replicas. While one is dead, nothing is committed until Anna's routing drops that replica
    All,
}

/// Form of the values that the sidecar publishes under plain keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum AnnaPublish {
    /// The bytes of the value, and then 15 bytes that protobuf parsers skip. All clients of Cloudburst read this form
    Bytes,
    /// The value inside a protobuf message, as the original AFT wrote it. Only Cloudburst's branch aft-support reads this form
    #[value(name = "KeyValuePair")]
    KeyValuePair,
}

impl Anna {
    /// The addresses as one text, with commas.
    pub(super) fn routing(&self) -> String {
        self.routing.join(",")
    }

    pub(super) fn check(&self) -> Result<(), ConfigError> {
        #[cfg(feature = "anna")]
        aft_anna::client::parse_routing(&self.routing())
            .map_err(|why| aft_options::refused("anna-routing", why))?;
        Ok(())
    }

    /// The routing nodes as `HOST:PORT`.
    pub(super) fn hosts(&self) -> Vec<(&'static str, String)> {
        self.routing.iter().map(|host| ("anna-routing", host.trim().to_owned())).collect()
    }
}

#[cfg(not(feature = "anna"))]
pub(super) async fn open(_: &StoreConfig<'_>) -> Result<Arc<dyn Storage>, StoreError> {
    Err(StoreError::NotBuilt("anna"))
}

#[cfg(not(feature = "anna"))]
pub(super) async fn probe(_: &StoreConfig<'_>) -> Result<String, StoreError> {
    Err(StoreError::NotBuilt("anna"))
}

#[cfg(not(feature = "anna"))]
pub(super) fn open_to_read(_: IpAddr, _: &str, _: &Anna) -> Result<Arc<dyn Storage>, StoreError> {
    Err(StoreError::NotBuilt("anna"))
}

#[cfg(feature = "anna")]
pub(super) use with_client::{client, open, open_to_read, probe, routing};

#[cfg(feature = "anna")]
mod with_client {
    use aft_anna::client::{Client, ClientConfig, OpenError, parse_routing};
    use aft_storage::StorageError;
    use aft_storage::runtime::TokioRuntime;
    use aft_store_anna::{
        AnnaOptions, AnnaStore, Connection, Durability, DurabilityChoice, Publication,
        PublishedForm, WithoutLevels, check_options,
    };

    use super::super::wait;
    use super::{
        Anna, AnnaDurability, AnnaPublish, Arc, Duration, IpAddr, Storage, StoreConfig, StoreError,
    };

    /// Largest number of concurrent operations on Anna.
    const REQUESTS_MAX: usize = 65_536;
    /// Name under which a probe talks to Anna.
    const PROBE: &str = "aft-check-config";

    /// Opens the store.
    pub async fn open(config: &StoreConfig<'_>) -> Result<Arc<dyn Storage>, StoreError> {
        let anna = &config.store.anna;
        let defaults = ClientConfig::default();
        let settings = ClientConfig {
            ip: config.ip,
            routing: routing(anna)?,
            requests_max: REQUESTS_MAX,
            repairs: true,
            bytes_max: config.buffer_bytes_max.max(defaults.bytes_max),
            message_bytes_max: config.message_bytes_max.max(defaults.message_bytes_max),
            ..defaults
        };
        let client = match &config.callers_runtime {
            Some(runtime) => Client::open_in(settings, &config.node, runtime),
            None => Client::open_as(settings, &config.node),
        };
        let client = client.map_err(not_opened)?;
        // Updates for a crashed predecessor may have blocked Anna. It then answers only after something has taken them.
        if !anna.cache_report.is_zero() {
            client.take_updates();
        }
        let form = match anna.publish {
            AnnaPublish::Bytes => PublishedForm::Bytes,
            AnnaPublish::KeyValuePair => PublishedForm::KeyValuePair,
        };
        let kv = Arc::new(Connection::new(client, DurabilityChoice::for_writer(durability(anna))));
        let unpublished = anna.unpublished.iter().filter(|prefix| !prefix.is_empty());
        let options = AnnaOptions {
            node: config.node.clone(),
            host: config.ip.to_string(),
            incarnation: format!("{:016x}", super::super::incarnation()?),
            publication: Publication { except: unpublished.cloned().collect(), form },
            collects: config.collects,
            write_delay_max: anna.lands_within,
            foreign_bytes_max: anna.foreign_bytes_max,
            refuses_after_loss: !anna.accept_data_loss,
            started_ns: aft_storage::clock::wall_ns(),
            ..with_isolation(config)
        };
        let open = async || match check_replicas(&kv, config).await {
            Ok(()) => AnnaStore::open(kv.clone(), options.clone()).await,
            Err(why) => Err(why),
        };
        let servers = format!("Anna at {}", anna.routing());
        let is_away = |why: &StorageError| {
            !matches!(why, StorageError::Newer(_) | StorageError::Unsuitable(_))
        };
        match wait::until_available(&servers, is_away, open).await {
            Ok(store) => Ok(Arc::new(store)),
            Err(StoreError::Away { why, waited }) => {
                let ip = config.ip;
                let why = format!(
                    "Anna does not answer at {} (--anna-routing): {why}. Is Anna running, and can Anna reach this machine \
                     at {ip} (--ip)?",
                    anna.routing()
                );
                Err(StoreError::Away { why, waited })
            }
            Err(error) => Err(error),
        }
    }

    /// A durability that does without a majority also accepts an Anna with one replica.
    async fn check_replicas(kv: &Connection, config: &StoreConfig<'_>) -> Result<(), StorageError> {
        let asked = config.store.anna.durability;
        let is_accepted = matches!(asked, Some(AnnaDurability::Any | AnnaDurability::Living));
        if is_accepted || !config.needs_durability {
            return Ok(());
        }
        kv.require_replicas().await
    }

    fn durability(anna: &Anna) -> Option<Durability> {
        anna.durability.map(|asked| match asked {
            AnnaDurability::Any => Durability::Any,
            AnnaDurability::Living => Durability::Living,
            AnnaDurability::Majority => Durability::Majority,
            AnnaDurability::All => Durability::All,
        })
    }

    /// The default options, with what `--anna-isolation` says.
    fn with_isolation(config: &StoreConfig<'_>) -> AnnaOptions {
        let asked = config.store.anna.isolation;
        AnnaOptions {
            isolation: (asked != Some(false)).then(|| Arc::new(TokioRuntime) as _),
            without_levels: match asked {
                Some(true) => WithoutLevels::Switch,
                None if config.needs_levels => WithoutLevels::Refuse,
                _ => WithoutLevels::Keep,
            },
            ..AnnaOptions::default()
        }
    }

    /// Opens the store to read the logs. Other nodes do not learn of this process.
    pub fn open_to_read(
        ip: IpAddr,
        name: &str,
        anna: &Anna,
    ) -> Result<Arc<dyn Storage>, StoreError> {
        let client =
            client(ClientConfig { ip, routing: routing(anna)?, ..ClientConfig::default() })?;
        let options = AnnaOptions {
            node: name.to_owned(),
            host: ip.to_string(),
            incarnation: String::new(),
            publication: Publication::default(),
            write_delay_max: Duration::ZERO,
            // No other process would find what an unregistered process writes.
            collects: false,
            ..AnnaOptions::default()
        };
        let kv = Connection::new(client, DurabilityChoice::for_reader(durability(anna)));
        Ok(Arc::new(AnnaStore::open_to_read(Arc::new(kv), options)))
    }

    /// Asks Anna for a key, and checks that a sidecar with these options could open the store.
    pub async fn probe(config: &StoreConfig<'_>) -> Result<String, StoreError> {
        let anna = &config.store.anna;
        let routing = routing(anna)?;
        let client = client(ClientConfig { ip: config.ip, routing, ..ClientConfig::default() })?;
        let failed = |why: String| StoreError::Unusable(format!("--anna-routing: {why}"));
        client.get(PROBE).await.map_err(|why| failed(why.to_string()))?;
        let kv = Connection::new(client, DurabilityChoice::for_writer(durability(anna)));
        let refused = |why: StorageError| match why {
            StorageError::Unsuitable(_) => StoreError::Unusable(why.to_string()),
            _ => failed(why.to_string()),
        };
        check_replicas(&kv, config).await.map_err(refused)?;
        check_options(&kv, with_isolation(config)).await.map_err(refused)?;
        Ok(format!("Anna answers at {}", anna.routing()))
    }

    /// Opens the client of a command. Anna keeps a socket for each reply address forever, so commands reuse theirs.
    pub fn client(config: ClientConfig) -> Result<Client, StoreError> {
        Client::open_for_command(config).map_err(not_opened)
    }

    fn not_opened(why: OpenError) -> StoreError {
        StoreError::Unusable(format!("cannot talk to Anna: {why} (--ip)"))
    }

    pub fn routing(anna: &Anna) -> Result<Vec<String>, StoreError> {
        parse_routing(&anna.routing())
            .map_err(|why| StoreError::Unusable(format!("--anna-routing: {why}")))
    }
}
