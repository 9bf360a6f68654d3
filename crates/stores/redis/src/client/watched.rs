//! A connection to one server that shows the [progress](aft_storage::progress) of its transfers. The connections of the client
//! library do not, so this module opens the socket for the library.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::select_ok;
use redis::aio::{ConnectionLike, MultiplexedConnection};
use redis::cluster_async::Connect;
use redis::{
    AsyncConnectionConfig, Cmd, ConnectionAddr, ConnectionInfo, ErrorKind, IntoConnectionInfo,
    Pipeline, RedisFuture, RedisResult, Value,
};
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, RootCertStore};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpStream, UnixStream, lookup_host};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use crate::link::{TaskGuard, time_for};
use aft_storage::progress::{Progress, TRANSFER_BYTES_MIN};
use aft_storage::runtime::TokioRuntime;

/// The progress of all connections to the servers of clusters. The cluster client opens them, and passes no state on.
pub(super) static CLUSTERS: LazyLock<Progress> = LazyLock::new(Progress::default);

/// See the [module documentation](self). Clones share the connection, which ends with the last of them.
#[derive(Clone)]
pub(super) struct Watched {
    pub connection: MultiplexedConnection,
    pub progress: Progress,
    _driver: Arc<TaskGuard>,
}

impl Watched {
    /// Connects and logs in within a time limit.
    pub async fn open(
        server: &ConnectionInfo,
        config: &AsyncConnectionConfig,
        limit: Duration,
    ) -> RedisResult<Self> {
        Self::open_for(server, config, limit, None).await
    }

    async fn open_for(
        server: &ConnectionInfo,
        config: &AsyncConnectionConfig,
        limit: Duration,
        cluster: Option<&'static Progress>,
    ) -> RedisResult<Self> {
        let progress = Progress::default();
        let opening = async {
            let socket = connect(server.addr()).await?;
            let socket = Metered {
                socket,
                progress: progress.clone(),
                cluster,
                is_full: false,
                received: 0,
            };
            let socket = encrypted(socket, server.addr()).await?;
            MultiplexedConnection::new_with_config(server.redis_settings(), socket, config.clone())
                .await
        };
        let (connection, driver) = timeout(limit, opening).await.map_err(|_| timed_out())??;
        let _driver = Arc::new(TaskGuard::spawn(&TokioRuntime, driver));
        Ok(Self { connection, progress, _driver })
    }
}

/// A connection to one server of a cluster. It fails a request that stalls, so that the cluster client looks for another server.
#[derive(Clone)]
pub(super) struct ClusterNode {
    watched: Watched,
    silence_max: Duration,
}

impl Connect for ClusterNode {
    /// The cluster client passes only its settings of TCP on. So their user timeout is the store's time limit.
    fn connect_with_config<'a, T>(server: T, config: AsyncConnectionConfig) -> RedisFuture<'a, Self>
    where
        T: IntoConnectionInfo + Send + 'a,
    {
        Box::pin(async move {
            let server = server.into_connection_info()?;
            let silence_max = server.tcp_settings().user_timeout().unwrap_or_default();
            let config = config.set_response_timeout(None);
            // The client waits for all seeds, and then for all nodes. A silent one must leave time for the rest.
            let watched = Watched::open_for(&server, &config, silence_max / 3, Some(&CLUSTERS));
            Ok(Self { watched: watched.await?, silence_max })
        })
    }
}

impl ConnectionLike for ClusterNode {
    fn req_packed_command<'a>(&'a mut self, command: &'a Cmd) -> RedisFuture<'a, Value> {
        let reply = self.watched.connection.req_packed_command(command);
        Box::pin(unless_stalled(&self.watched.progress, self.silence_max, size(command), reply))
    }

    fn req_packed_commands<'a>(
        &'a mut self,
        commands: &'a Pipeline,
        offset: usize,
        count: usize,
    ) -> RedisFuture<'a, Vec<Value>> {
        let bytes = commands.cmd_iter().map(size).sum();
        let replies = self.watched.connection.req_packed_commands(commands, offset, count);
        Box::pin(unless_stalled(&self.watched.progress, self.silence_max, bytes, replies))
    }

    fn get_db(&self) -> i64 {
        self.watched.connection.get_db()
    }
}

async fn unless_stalled<T>(
    progress: &Progress,
    silence_max: Duration,
    bytes: usize,
    reply: RedisFuture<'_, T>,
) -> RedisResult<T> {
    let _upload = progress.upload(bytes);
    let limit = silence_max + time_for(bytes);
    progress.within(&TokioRuntime, limit, limit, reply).await.ok_or_else(timed_out)?
}

fn size(command: &Cmd) -> usize {
    let length = |argument| match argument {
        redis::Arg::Simple(bytes) => <[u8]>::len(bytes),
        _ => 0,
    };
    command.args_iter().map(length).sum()
}

fn timed_out() -> io::Error {
    io::ErrorKind::TimedOut.into()
}

trait Socket: AsyncRead + AsyncWrite + Unpin + Send + 'static {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send + 'static> Socket for T {}

async fn connect(address: &ConnectionAddr) -> io::Result<Box<dyn Socket>> {
    let (host, port) = match address {
        ConnectionAddr::Tcp(host, port) | ConnectionAddr::TcpTls { host, port, .. } => {
            (host, *port)
        }
        ConnectionAddr::Unix(path) => return Ok(Box::new(UnixStream::connect(path).await?)),
        _ => return Err(io::ErrorKind::Unsupported.into()),
    };
    let places = lookup_host((host.as_str(), port)).await?;
    let attempts: Vec<_> = places.map(|place| Box::pin(TcpStream::connect(place))).collect();
    if attempts.is_empty() {
        return Err(io::Error::new(io::ErrorKind::NotFound, "the host has no address"));
    }
    let (socket, _) = select_ok(attempts).await?;
    // Otherwise a small request would wait until the server has acknowledged earlier ones.
    socket.set_nodelay(true)?;
    Ok(Box::new(socket))
}

/// Begins TLS if the address asks for it. Each connection reads the trusted authorities again, so a renewal needs no restart.
async fn encrypted(socket: Metered, address: &ConnectionAddr) -> RedisResult<Box<dyn Socket>> {
    let ConnectionAddr::TcpTls { host, insecure, .. } = address else {
        return Ok(Box::new(socket));
    };
    if *insecure {
        let why = "#insecure is not supported; name the server's authority in SSL_CERT_FILE";
        return Err((ErrorKind::InvalidClientConfig, why).into());
    }
    let mut found = rustls_native_certs::load_native_certs();
    if let Some(error) = found.errors.pop() {
        return Err(error.into());
    }
    let mut authorities = RootCertStore::empty();
    authorities.add_parsable_certificates(found.certs);
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let builder =
        ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
    let config = builder.with_root_certificates(authorities).with_no_client_auth();
    let name = ServerName::try_from(host.clone())?;
    Ok(Box::new(TlsConnector::from(Arc::new(config)).connect(name, socket).await?))
}

/// A socket that notes when the bytes of a transfer move.
struct Metered {
    socket: Box<dyn Socket>,
    progress: Progress,
    cluster: Option<&'static Progress>,
    /// Whether the socket has taken no bytes at the last write.
    is_full: bool,
    /// The bytes that have arrived since the last write.
    received: usize,
}

impl Metered {
    fn watchers(&self) -> impl Iterator<Item = &Progress> {
        [&self.progress].into_iter().chain(self.cluster)
    }
}

impl AsyncRead for Metered {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let read = Pin::new(&mut self.socket).poll_read(context, buffer);
        let bytes = buffer.filled().len() - before;
        self.received += bytes;
        self.progress.note_received(bytes);
        // Ordinary replies of the other servers must not keep a request to a dead one waiting.
        if let Some(cluster) = self.cluster.filter(|_| self.received >= TRANSFER_BYTES_MIN) {
            cluster.note_received(bytes);
        }
        read
    }
}

impl AsyncWrite for Metered {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.socket).poll_write(context, bytes);
        self.received = 0;
        // A socket with room takes bytes even if the server is dead. Only the server makes room in a full one.
        let was_full = std::mem::replace(&mut self.is_full, written.is_pending());
        if was_full && !self.is_full {
            self.watchers().for_each(Progress::note);
        }
        written
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(context)
    }
}
