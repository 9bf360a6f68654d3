//! Redis. Its own client sends `MULTI`, all writes and `EXEC` together on one connection. In transactions that also read, it
//! watches each key that it reads.

use std::collections::BTreeMap;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use redis::aio::MultiplexedConnection;
use redis::io::tcp::TcpSettings;
use redis::{AsyncCommands, AsyncConnectionConfig, Client, IntoConnectionInfo};

use super::{Direct, OwnTransactions, Store, free_port};
use crate::run::{Process, Run, new_name};
use crate::sidecar::StoreArgs;
use crate::{BenchError, cannot};

/// Longer than all time limits of a sidecar.
const REPLY_MAX: Duration = Duration::from_secs(15);

struct Redis {
    client: Client,
    connection: MultiplexedConnection,
}

pub(super) async fn open(run: &Run, url: Option<&str>) -> Result<Store, BenchError> {
    let (url, server) = match url {
        Some(url) => (url.to_owned(), None),
        None => start(run).map(|(url, server)| (url, Some(server)))?,
    };
    // The sidecar's client does the same. Delayed packets would slow pipelines down.
    let tcp = TcpSettings::default().set_nodelay(true);
    let info = url.as_str().into_connection_info().map_err(cannot("read the URL of Redis"))?;
    let client = Client::open(info.set_tcp_settings(tcp)).map_err(cannot("open a Redis client"))?;
    let connection = connect(&client).await?;
    let prefix = format!("{}:", new_name());
    let options = [
        ("--redis-url", url.as_str()),
        ("--redis-prefix", prefix.as_str()),
        // Nobody needs the keys of a benchmark after a crash, so the server may run without persistence.
        ("--redis-accept-risk", "true"),
    ];
    Ok(Store {
        direct: Arc::new(Redis { client, connection }),
        args: StoreArgs::new("redis", &options),
        is_shared: true,
        _server: server,
    })
}

async fn connect(client: &Client) -> Result<MultiplexedConnection, BenchError> {
    // By default, the client gives up after half a second. Many clients on a busy machine wait longer.
    let config = AsyncConnectionConfig::new().set_response_timeout(Some(REPLY_MAX));
    let connection = client.get_multiplexed_async_connection_with_config(&config).await;
    connection.map_err(cannot("connect to Redis"))
}

/// Starts a Redis without persistence.
fn start(run: &Run) -> Result<(String, Process), BenchError> {
    let port = free_port()?.to_string();
    let mut command = Command::new("redis-server");
    command.args(["--port", &port, "--bind", "127.0.0.1", "--save", "", "--appendonly", "no"]);
    let server = run.spawn("redis", command.arg("--dir").arg(run.path("")))?;
    server.wait_for("Ready to accept connections")?;
    Ok((format!("redis://127.0.0.1:{port}"), server))
}

#[async_trait]
impl Direct for Redis {
    async fn write(&self, values: Vec<(String, Bytes)>) -> Result<(), BenchError> {
        let mut pipeline = redis::pipe();
        pipeline.atomic();
        for (name, value) in &values {
            pipeline.set(name, &value[..]).ignore();
        }
        pipeline.query_async(&mut self.connection.clone()).await.map_err(cannot("write to Redis"))
    }

    async fn read(&self, name: &str) -> Result<Bytes, BenchError> {
        read(&mut self.connection.clone(), name).await
    }

    async fn open_transactions(&self) -> Result<Option<Box<dyn OwnTransactions>>, BenchError> {
        // Redis watches keys for a connection.
        let connection = connect(&self.client).await?;
        Ok(Some(Box::new(WatchedTransaction { connection, writes: BTreeMap::new() })))
    }
}

async fn read(connection: &mut MultiplexedConnection, name: &str) -> Result<Bytes, BenchError> {
    let found: Vec<u8> = connection.get(name).await.map_err(cannot("read from Redis"))?;
    Ok(found.into())
}

/// `WATCH` for each key that is read, and `EXEC` at the end.
struct WatchedTransaction {
    connection: MultiplexedConnection,
    writes: BTreeMap<String, Bytes>,
}

#[async_trait]
impl OwnTransactions for WatchedTransaction {
    async fn begin(&mut self) -> Result<(), BenchError> {
        self.writes.clear();
        let unwatch = redis::cmd("UNWATCH");
        unwatch.exec_async(&mut self.connection).await.map_err(cannot("use Redis"))
    }

    async fn read(&mut self, name: &str) -> Result<Bytes, BenchError> {
        if let Some(written) = self.writes.get(name) {
            return Ok(written.clone());
        }
        let mut watch = redis::cmd("WATCH");
        watch.arg(name).exec_async(&mut self.connection).await.map_err(cannot("watch a key"))?;
        read(&mut self.connection, name).await
    }

    async fn write(&mut self, name: &str, value: &Bytes) -> Result<(), BenchError> {
        self.writes.insert(name.to_owned(), value.clone());
        Ok(())
    }

    async fn commit(&mut self) -> Result<(), BenchError> {
        let mut pipeline = redis::pipe();
        pipeline.atomic();
        for (name, value) in &self.writes {
            pipeline.set(name, &value[..]).ignore();
        }
        // Redis answers nothing if a watched key has changed.
        let done: Option<()> =
            pipeline.query_async(&mut self.connection).await.map_err(cannot("write to Redis"))?;
        done.ok_or_else(|| BenchError::Refused("a watched key has changed".to_owned()))
    }
}
