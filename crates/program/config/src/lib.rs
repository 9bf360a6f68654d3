//! Configuration: typed options for each subsystem, each with its default in one place.
//!
//! An option has one name everywhere: `--txn-timeout` on the command line, `AFT_TXN_TIMEOUT` in the environment,
//! `txn-timeout` in the TOML file. The command line wins over the environment, the environment over the file, the file
//! over the default ([`CommandLine`]). `docs/configuration.md` is generated from the options ([`mod@reference`]).
#![cfg_attr(test, allow(clippy::unwrap_used))]

mod cluster;
mod doubts;
mod ephemeral;
mod forms;
mod garbage;
mod levels;
mod limits;
mod logs;
mod network;
mod node;
mod passwords;
pub mod reference;
mod serving;
mod sources;
mod store_address;
mod traces;
mod transactions;

use clap::{Args, CommandFactory, FromArgMatches, Parser};

use aft_options::refused;
use aft_options::units;
use aft_store_open::{StorageKind, Store, StoreConfig};
use aft_transport::address;

pub use aft_grpc_http::AdminOptions;
pub use aft_options::{ConfigError, LogFormat};
pub use cluster::{Cluster, dns_name};
pub use doubts::Doubts;
pub use forms::{ip_address, socket_address};
pub use garbage::{GarbageCollection, SweepInterval};
pub use limits::Limits;
pub use logs::Logs;
pub use network::Network;
pub use node::{guards, node_config};
pub use serving::{DEFAULT_ADMIN, Serving};
pub use sources::{CommandLine, ParseError, Parsed, Value, parse_file};
pub use traces::Traces;
pub use transactions::{ConsistencyKind, IsolationKind, Transactions};

/// The effective configuration of a sidecar.
#[derive(Debug, Clone, Args)]
pub struct Config {
    /// Where the sidecar serves.
    #[command(flatten)]
    pub serving: Serving,
    /// The ways into the sidecar over the network.
    #[command(flatten)]
    pub network: Network,
    /// Where versions and commits are kept.
    #[command(flatten)]
    pub store: Store,
    /// The other nodes.
    #[command(flatten)]
    pub cluster: Cluster,
    /// What transactions may do.
    #[command(flatten)]
    pub transactions: Transactions,
    /// When garbage is deleted.
    #[command(flatten)]
    pub garbage: GarbageCollection,
    /// Limits of requests, transactions and memory.
    #[command(flatten)]
    pub limits: Limits,
    /// What the sidecar logs.
    #[command(flatten)]
    pub logs: Logs,
    /// Where the sidecar sends traces.
    #[command(flatten)]
    pub traces: Traces,
}

/// The options alone, as a command.
#[derive(Parser)]
struct OnlyOptions {
    #[command(flatten)]
    config: Config,
}

impl Config {
    /// Parses options without a file and without the environment.
    ///
    /// # Errors
    /// If an option does not exist or has an invalid value.
    pub fn of(options: &[&str]) -> Result<Self, clap::Error> {
        let options = ["aft"].iter().chain(options);
        let matches = OnlyOptions::command().try_get_matches_from(options)?;
        Ok(OnlyOptions::from_arg_matches(&matches)?.config)
    }

    /// Unsets optional texts that are empty, and checks the result.
    pub fn checked(mut self) -> Result<Self, ConfigError> {
        let (cluster, store) = (&mut self.cluster, &mut self.store);
        let texts = [
            &mut cluster.manager,
            &mut cluster.dns,
            &mut store.redis.sentinel,
            &mut store.dynamodb.endpoint,
            &mut store.dynamodb.region,
            &mut store.dynamodb.original,
            &mut store.s3.endpoint,
            &mut store.s3.region,
            &mut self.traces.endpoint,
        ];
        for text in texts {
            text.take_if(|text| text.is_empty());
        }
        let network = &mut self.network;
        let paths = [
            &mut self.logs.history,
            &mut self.cluster.cluster_key,
            &mut network.tls_cert,
            &mut network.tls_key,
            &mut network.tls_client_ca,
            &mut network.tokens,
        ];
        for path in paths {
            path.take_if(|path| path.as_os_str().is_empty());
        }
        self.check()?;
        Ok(self)
    }

    /// Checks what one option alone does not tell. Options of stores other than the chosen one are not checked.
    fn check(&self) -> Result<(), ConfigError> {
        if self.serving.ephemeral {
            self.check_ephemeral()?;
            self.store.check_for_ephemeral()?;
        } else {
            self.store.check()?;
        }
        self.network.check()?;
        self.cluster.check(&self.node_address())?;
        self.check_store_of_cluster()?;
        self.transactions.check(self.cluster.clock_bound)?;
        self.check_default_level()?;
        self.traces.check()?;
        self.limits.check()
    }

    /// Nodes of a cluster need one shared store: they delete the versions that commits of other nodes supersede.
    fn check_store_of_cluster(&self) -> Result<(), ConfigError> {
        let Some(name) = self.cluster.source() else { return Ok(()) };
        if !self.store.kind.is_shared() {
            let why = format!(
                "other nodes cannot use the store {:?}, which belongs to this process; use a shared store (--storage {}), \
                 or leave out --{name}",
                self.store.description(),
                StorageKind::shared_names()
            );
            return Err(refused(name, why));
        }
        let ip = self.serving.ip;
        if ip.is_unspecified() {
            let why = format!("other nodes cannot reach {ip}; give an address of this machine");
            return Err(refused("ip", why));
        }
        Ok(())
    }

    /// The name by which other nodes call this node: `IP`, or `IP:OFFSET`.
    pub fn node_address(&self) -> String {
        if self.serving.ephemeral {
            return ephemeral::NODE_ADDRESS.to_owned();
        }
        address::node_name(self.serving.ip, self.serving.port_offset)
    }

    /// The store, and this process as its user.
    pub fn store_config(&self) -> StoreConfig<'_> {
        StoreConfig {
            store: &self.store,
            ip: self.serving.ip,
            node: self.node_address(),
            collects: self.garbage.collect_garbage,
            needs_levels: false,
            needs_durability: false,
            buffer_bytes_max: self.limits.buffer_bytes_max,
            message_bytes_max: self.limits.message_bytes_max,
            callers_runtime: None,
        }
    }

    /// The store, and a sidecar as its user. Unlike a command, which must always reach the data, a sidecar refuses a store
    /// that breaks its guarantees, until the operator has accepted that.
    pub fn sidecar_store_config(&self) -> StoreConfig<'_> {
        StoreConfig {
            needs_levels: !self.accepts_lost_updates(),
            needs_durability: !self.store.only_reads,
            ..self.store_config()
        }
    }

    /// A warning if a node on another machine cannot reach this node.
    pub fn address_warning(&self) -> Option<String> {
        let ip = self.serving.ip;
        let remote = self.cluster.remote_node().filter(|_| ip.is_loopback())?;
        Some(format!(
            "{remote} can reach this node at {ip} only if both are on one machine; otherwise set --ip to the address by \
             which other machines reach this one"
        ))
    }

    /// Removes the other nodes, for commands that are no sidecar but accept a sidecar's configuration.
    #[must_use]
    pub fn without_nodes(mut self) -> Self {
        self.cluster.peer.clear();
        (self.cluster.manager, self.cluster.dns) = (None, None);
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn checked(options: &[&str]) -> Result<(), String> {
        let config = Config::of(options).map_err(|error| error.to_string())?;
        config.checked().map(drop).map_err(|error| error.to_string())
    }

    #[test]
    fn the_defaults_are_usable() {
        assert_eq!(checked(&[]), Ok(()));
    }

    /// Start scripts pass empty variables on.
    #[test]
    fn empty_texts_are_not_set() {
        let given = "--manager= --dns= --history= --s3-endpoint= --s3-region= --dynamodb-original=";
        let config = Config::of(&given.split(' ').collect::<Vec<_>>()).unwrap().checked().unwrap();
        assert!(!config.cluster.is_clustered());
        assert_eq!((config.logs.history, config.store.s3.region), (None, None));
    }

    #[test]
    fn lists_take_commas_and_repetitions() {
        let given = ["--peer", "10.0.0.1,10.0.0.2", "--peer", "10.0.0.3:10"];
        let peers = Config::of(&given).unwrap().cluster.peers();
        let peers: Vec<_> = peers.iter().map(|peer| &**peer).collect();
        assert_eq!(peers, ["10.0.0.1", "10.0.0.2", "10.0.0.3:10"]);
    }

    #[test]
    fn senseless_values_are_refused_by_name() {
        for (options, name) in [
            ("--txn-timeout 0", "txn-timeout"),
            ("--txn-timeout inf", "txn-timeout"),
            ("--txn-lifetime 1000", "retry-window"),
            ("--clock-bound 2000", "retry-window"),
            ("--txn-max 0", "txn-max"),
            ("--reply-sockets-max 1000", "reply-sockets-max"),
            ("--message-bytes-max 5", "message-bytes-max"),
            ("--value-bytes-max 2000000000", "value-bytes-max"),
            ("--storage tape", "tape"),
            ("--storage redis --redis-timeout 0", "redis-timeout"),
            ("--storage redis --redis-prefix aft:data/", "redis-prefix"),
            ("--storage redis --redis-wait 1 --redis-wait-timeout 5", "redis-wait-timeout"),
            ("--storage dynamodb --dynamodb-table a", "dynamodb-table"),
            ("--storage dynamodb --dynamodb-endpoint here", "dynamodb-endpoint"),
            ("--storage dynamodb --dynamodb-original a/table", "dynamodb-original"),
            ("--storage s3 --s3-endpoint here", "s3-endpoint"),
            (
                "--storage anna --anna-isolation=false --default-isolation serializable",
                "default-isolation",
            ),
            ("--storage s3 --s3-bucket a/b", "s3-bucket"),
            ("--storage s3 --s3-prefix a//b", "s3-prefix"),
            ("--grpc 0.0.0.0:7654", "--tls-cert"),
            ("--http 10.0.0.1:80 --tls-cert a --tls-key b", "--tokens"),
            ("--http 10.0.0.1:80 --tokens a", "--insecure-listen"),
            ("--tls-cert a", "tls-key"),
            ("--tls-client-ca a", "tls-cert"),
            ("--ip here", "ip"),
            ("--manager here", "manager"),
            ("--manager 127.0.0.1", "manager"),
            ("--dns a:name", "dns"),
            ("--peer 10.0.0.2", "peer"),
            ("--storage memory --manager 10.0.0.2", "manager"),
            ("--storage embedded --dns nodes", "dns"),
            ("--ephemeral --storage s3", "permanent aft sidecar"),
            ("--ephemeral --storage redis --peer 10.0.0.2", "no peers"),
            ("--ephemeral --grpc 127.0.0.1:80", "no port for gRPC"),
            ("--ephemeral --history file", "history"),
            ("--ephemeral --storage postgres --postgres-connections 0", "postgres-connections"),
            ("--storage redis --ip 0.0.0.0 --dns nodes", "cannot reach 0.0.0.0"),
        ] {
            let options: Vec<_> = options.split(' ').collect();
            let error = checked(&options).expect_err(name);
            assert!(error.contains(name), "{options:?}: {error}");
        }
    }

    #[test]
    fn other_machines_need_tls_and_a_proof_or_an_explicit_permission() {
        for options in [
            "--grpc 127.0.0.1:7654 --http [::1]:80",
            "--grpc 0.0.0.0:7654 --insecure-listen",
            "--grpc 0.0.0.0:7654 --tls-cert a --tls-key b --tls-client-ca c",
            "--http 0.0.0.0:80 --tls-cert a --tls-key b --tokens c",
        ] {
            assert_eq!(checked(&options.split(' ').collect::<Vec<_>>()), Ok(()), "{options}");
        }
    }

    #[test]
    fn options_of_other_stores_are_not_checked() {
        assert_eq!(checked(&["--dynamodb-table", "a", "--s3-prefix", "a//b"]), Ok(()));
    }
}
