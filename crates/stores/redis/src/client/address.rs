//! Addresses of the servers, and how the client connects to them.

use std::fmt;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::select_ok;
use futures_util::stream::{BoxStream, StreamExt};
use redis::cluster::ClusterClient;
use redis::cluster_async::ClusterConnection;
use redis::cluster_read_routing::RandomReplicaStrategy;
use redis::io::tcp::TcpSettings;
use redis::{
    AsyncConnectionConfig, Client, ConnectionAddr, ConnectionInfo, IntoConnectionInfo, RedisError,
    RedisResult,
};
use tokio::runtime::Handle;

use super::sentinels::Sentinels;
use super::watched::{ClusterNode, Watched};
use super::{Cluster, fault_of};
use crate::{
    Command, Connection, Fault, FaultKind, OpenError, Purpose, Result, Servers, Target, Topology,
};

/// Number of requests that a connection queues. Further requests wait for a place in the queue.
const QUEUE_MAX: usize = 1024;
/// Longest time for which one address is tried before the next one is tried beside it.
const HEAD_START_MAX: Duration = Duration::from_millis(250);

/// Why a list of addresses is not valid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum UrlError {
    /// An address is not a Redis URL. The value is its position in the list, from 1. The error shows no part of the URL,
    /// because any part may belong to a password.
    #[error(
        "address {0} of the comma-separated list is not valid; write redis://[user:password@]host[:port][/db], rediss:// for TLS, or unix:///PATH for a socket. In a user or password, write a comma as %2C, @ as %40, : as %3A, / as %2F, ? as %3F, # as %23, % as %25"
    )]
    Bad(usize),
    /// The list holds no address.
    #[error("no address is given")]
    Missing,
    /// The addresses differ in more than host and port.
    #[error(
        "the addresses differ in scheme, user, password or database; use the same ones in all addresses"
    )]
    Differ,
}

/// The configured addresses of the servers or sentinels.
#[derive(Clone)]
pub struct Address {
    /// At least one.
    servers: Vec<ConnectionInfo>,
    /// `None` unless `servers` are sentinels.
    sentinel: Option<Arc<Sentinels>>,
    /// How often a server has refused a new connection.
    refusals: Arc<AtomicU64>,
    /// Runtime that sends large requests, so that they do not block the current runtime. `None` means the current runtime.
    pub background: Option<Handle>,
}

impl Address {
    /// Parses a comma-separated list of addresses. If `sentinel` is not empty, it is the name of a master, and the
    /// addresses are those of sentinels.
    pub fn parse(urls: &str, sentinel: &str) -> Result<Self, UrlError> {
        let mut servers = Vec::new();
        let named = urls.split(',').map(str::trim).enumerate();
        for (place, url) in named.filter(|(_, url)| !url.is_empty()) {
            let server = url.into_connection_info().map_err(|_| UrlError::Bad(place + 1))?;
            servers.push(server.set_tcp_settings(tcp_settings()));
        }
        let common = |server: &ConnectionInfo| {
            let redis = server.redis_settings();
            let login = (redis.username().map(str::to_owned), redis.password().map(str::to_owned));
            (login, redis.db(), uses_tls(server))
        };
        let Some(first) = servers.first().map(common) else { return Err(UrlError::Missing) };
        if servers.iter().any(|server| common(server) != first) {
            return Err(UrlError::Differ);
        }
        let sentinel = (!sentinel.is_empty()).then(|| Arc::new(Sentinels::of(sentinel)));
        Ok(Self { servers, sentinel, refusals: Arc::default(), background: None })
    }

    /// What an error means that came while connecting. Counts refusals.
    fn not_connected(&self, error: &RedisError) -> Fault {
        let fault = fault_of(error);
        self.refusals.fetch_add((fault.kind == FaultKind::Refused).into(), Relaxed);
        fault
    }

    async fn connection(&self, to: Target) -> RedisResult<Arc<dyn Connection>> {
        Ok(match to.topology {
            Topology::One => Arc::new(self.connect_one(to.timeout).await?),
            Topology::Cluster => Arc::new(Cluster::new(self.connect_cluster(to).await?)),
        })
    }

    /// Connects to the master that the sentinels report. Without sentinels, connects to the first address that answers.
    ///
    /// The attempts overlap, so that a silent address does not use up the time of the others.
    async fn connect_one(&self, timeout: Duration) -> RedisResult<Watched> {
        // The store limits the time for a reply, so the client must not.
        let config = AsyncConnectionConfig::new()
            .set_connection_timeout(Some(timeout))
            .set_response_timeout(None)
            .set_pipeline_buffer_size(QUEUE_MAX);
        let count = u32::try_from(self.servers.len()).unwrap_or(u32::MAX);
        let (head_start, config) = ((timeout / 2 / count).min(HEAD_START_MAX), &config);
        let mut attempts = Vec::new();
        for (place, server) in (0..count).zip(&self.servers) {
            attempts.push(Box::pin(async move {
                tokio::time::sleep(head_start * place).await;
                match &self.sentinel {
                    Some(sentinels) => sentinels.connect_through(server, config, timeout).await,
                    None => Watched::open(server, config, timeout).await,
                }
            }));
        }
        select_ok(attempts).await.map(|(connection, _)| connection)
    }

    async fn connect_cluster(&self, to: Target) -> RedisResult<ClusterConnection<ClusterNode>> {
        let mut builder = ClusterClient::builder(self.servers.iter().cloned())
            // A `ClusterNode` takes its time limit from there.
            .tcp_settings(tcp_settings().set_user_timeout(to.timeout));
        builder = match to.purpose {
            Purpose::Read => builder,
            Purpose::ReadReplicas => builder.read_routing_strategy(RandomReplicaStrategy),
            Purpose::Write | Purpose::WriteLarge => builder.retries(0),
        };
        builder.build()?.get_async_generic_connection().await
    }
}

#[async_trait]
impl Servers for Address {
    async fn connect(&self, to: Target) -> Result<Arc<dyn Connection>> {
        // rustls needs a default if a process links two cryptography providers. Only the first call has an effect.
        let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
        // The library would keep the authorities that it has read first, also if their file changes.
        redis::invalidate_cert_bundle();
        let mut connecting = pin!(self.connection(to));
        let background = self.background.as_ref().filter(|_| to.purpose == Purpose::WriteLarge);
        let connection = std::future::poll_fn(|context| {
            // The client starts its tasks in the runtime that is entered.
            let _entered = background.map(Handle::enter);
            connecting.as_mut().poll(context)
        });
        connection.await.map_err(|error| self.not_connected(&error))
    }

    fn refused_logins(&self) -> u64 {
        self.refusals.load(Relaxed)
    }

    fn database(&self) -> i64 {
        self.servers[0].redis_settings().db()
    }

    async fn subscribe(&self, channel: &str) -> Result<BoxStream<'static, String>> {
        redis::invalidate_cert_bundle();
        let subscribing = async {
            let server = match &self.sentinel {
                Some(sentinels) => sentinels.master_of(&self.servers).await?,
                None => self.servers[0].clone(),
            };
            let mut subscriber = Client::open(server)?.get_async_pubsub().await?;
            subscriber.subscribe(channel).await?;
            Ok(subscriber.into_on_message())
        };
        let messages = subscribing.await.map_err(|error| self.not_connected(&error))?;
        let text =
            |message: redis::Msg| String::from_utf8_lossy(message.get_payload_bytes()).into_owned();
        Ok(messages.map(text).boxed())
    }

    async fn master_moves(&self) {
        match &self.sentinel {
            Some(sentinels) => sentinels.master_moves(&self.servers).await,
            None => std::future::pending().await,
        }
    }

    fn check(&self, topology: Topology) -> Result<(), OpenError> {
        if topology == Topology::One && self.servers.len() > 1 && self.sentinel.is_none() {
            return Err(OpenError::NotCluster(self.to_string()));
        }
        if topology == Topology::Cluster && self.database() != 0 {
            return Err(OpenError::Database(self.to_string()));
        }
        Ok(())
    }

    fn own_commands(&self, is_cluster: bool, replica_reads: bool) -> Vec<Command> {
        let mut commands = Vec::new();
        if self.sentinel.is_some() {
            commands.push(Command::new("ROLE"));
        }
        if is_cluster {
            commands.push(Command::new("CLUSTER").arg("SLOTS"));
            commands.extend(["PING", "ASKING"].map(Command::new));
            commands.extend(replica_reads.then(|| Command::new("READONLY")));
        }
        commands
    }
}

fn uses_tls(server: &ConnectionInfo) -> bool {
    matches!(server.addr(), ConnectionAddr::TcpTls { .. })
}

/// Disables Nagle's algorithm. Otherwise a small request would wait until the server has acknowledged earlier ones.
fn tcp_settings() -> TcpSettings {
    TcpSettings::default().set_nodelay(true)
}

impl fmt::Display for Address {
    /// Shows hosts and ports, without users and passwords.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let servers: Vec<_> = self.servers.iter().map(|server| server.addr().to_string()).collect();
        write!(f, "{}", servers.join(","))?;
        match &self.sentinel {
            Some(sentinels) => write!(f, " (sentinels of {})", sentinels.master),
            None => Ok(()),
        }
    }
}

impl fmt::Debug for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_read_and_shown_without_passwords() {
        let address = Address::parse("redis://u:secret@a:1/2, redis://u:secret@b:2/2", "").unwrap();
        assert!(matches!(address.check(Topology::One), Err(OpenError::NotCluster(_))));
        assert!(matches!(address.check(Topology::Cluster), Err(OpenError::Database(_))));
        assert_eq!(address.to_string(), "a:1,b:2");
        let address = Address::parse("rediss://a", "m").unwrap();
        assert_eq!(address.to_string(), "a:6379 (sentinels of m)");
    }

    #[test]
    fn what_is_no_address_is_refused_and_keeps_its_secret() {
        assert_eq!(Address::parse(" ,", "").unwrap_err(), UrlError::Missing);
        // Wrong or missing schemes, unescaped characters in passwords, and passwords where a host should be.
        for urls in [
            "http://u:secret@a",
            "redis://u:secret,secret@a",
            "redis://a,redis://u:secret,secret@b:1",
            "redis://u:x,secret",
            "redis://:secret/secret@a",
            "redis://:secret#@a",
            "u:secret@a",
            "secret",
        ] {
            let error = Address::parse(urls, "").unwrap_err();
            assert!(!error.to_string().contains("secret"), "{urls}: {error}");
            assert!(!format!("{error:?}").contains("secret"), "{urls}: {error:?}");
        }
        let error = Address::parse("redis://a,,redis://u:x,y@b", "").unwrap_err();
        assert_eq!(error, UrlError::Bad(3));
        for urls in ["redis://a,rediss://b", "redis://a/1,redis://b", "redis://x:y@a,redis://b"] {
            assert_eq!(Address::parse(urls, "").unwrap_err(), UrlError::Differ, "{urls}");
        }
    }
}
