//! PostgreSQL. Its own client writes all values with one `INSERT … ON CONFLICT DO UPDATE`, which is one transaction.
//! Transactions that also read are serializable.

use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use tokio::time::{sleep, timeout};
use tokio_postgres::error::SqlState;
use tokio_postgres::types::Type;
use tokio_postgres::{Client, NoTls, Statement};

use super::{Direct, OwnTransactions, Store, free_port};
use crate::run::{Process, Run, new_name};
use crate::sidecar::StoreArgs;
use crate::{BenchError, cannot};

/// Connections of the client that is compared. Each one runs one statement at a time.
const CONNECTIONS: usize = 8;
const READY_MAX: Duration = Duration::from_secs(30);

/// A table of keys and values, and the statements on it.
struct Table {
    url: String,
    name: String,
    connections: Vec<Connection>,
    next: AtomicUsize,
}

/// A connection with the statements for a write and a read.
type Connection = (Client, Statement, Statement);

pub(super) async fn open(run: &Run, url: Option<&str>) -> Result<Store, BenchError> {
    let (url, server) = match url {
        Some(url) => (url.to_owned(), None),
        None => start(run).map(|(url, server)| (url, Some(server)))?,
    };
    let name = new_name().replace('-', "_");
    let args = [("--postgres-url", &url[..]), ("--postgres-schema", &name), ("--create", "true")];
    Ok(Store {
        direct: Arc::new(create(&url, &name).await?),
        args: StoreArgs::new("postgres", &args),
        is_shared: true,
        _server: server,
    })
}

/// Starts a server with its default settings, so that it waits for the disk at each commit.
fn start(run: &Run) -> Result<(String, Process), BenchError> {
    if rustix::process::getuid().is_root() {
        let why = "PostgreSQL does not run as root; run the benchmark as another user, or name a server with --postgres-url";
        return Err(BenchError::Failed(why.to_owned()));
    }
    let (data, port) = (run.path("postgres"), free_port()?.to_string());
    let mut initdb = Command::new("initdb");
    initdb.args(["--auth=trust", "--username=postgres", "--encoding=UTF8", "--pgdata"]).arg(&data);
    let made = initdb.stdout(Stdio::null()).status().map_err(cannot("start initdb"))?;
    if !made.success() {
        return Err(BenchError::Failed("initdb failed".to_owned()));
    }
    let mut command = Command::new("postgres");
    command.arg("-D").arg(&data).args(["-p", &port, "-c", "unix_socket_directories="]);
    let server = run.spawn("postgres", &mut command)?;
    Ok((format!("postgres://postgres@127.0.0.1:{port}/postgres"), server))
}

/// Connects, and creates the table.
async fn create(url: &str, name: &str) -> Result<Table, BenchError> {
    let first = timeout(READY_MAX, async {
        loop {
            match connect(url).await {
                Ok(client) => return client,
                Err(_) => sleep(Duration::from_millis(50)).await,
            }
        }
    });
    let first = first.await.map_err(cannot("connect to PostgreSQL"))?;
    let table = format!("CREATE TABLE {name} (key text PRIMARY KEY, value bytea NOT NULL)");
    first.batch_execute(&table).await.map_err(cannot("create a table in PostgreSQL"))?;
    let mut connections = Vec::new();
    for _ in 0..CONNECTIONS {
        connections.push(prepare(url, name).await?);
    }
    let (url, name) = (url.to_owned(), name.to_owned());
    Ok(Table { url, name, connections, next: AtomicUsize::new(0) })
}

async fn prepare(url: &str, name: &str) -> Result<Connection, BenchError> {
    let client = connect(url).await.map_err(cannot("connect to PostgreSQL"))?;
    let write = format!(
        "INSERT INTO {name} SELECT * FROM unnest($1, $2) ON CONFLICT (key) DO UPDATE SET value = excluded.value"
    );
    let types = [Type::TEXT_ARRAY, Type::BYTEA_ARRAY];
    let write = client.prepare_typed(&write, &types).await.map_err(cannot("prepare a write"))?;
    let read = format!("SELECT value FROM {name} WHERE key = $1");
    let read = client.prepare(&read).await.map_err(cannot("prepare a read"))?;
    Ok((client, write, read))
}

async fn connect(url: &str) -> Result<Client, tokio_postgres::Error> {
    let (client, connection) = tokio_postgres::connect(url, NoTls).await?;
    tokio::spawn(connection);
    Ok(client)
}

impl Table {
    fn connection(&self) -> &Connection {
        &self.connections[self.next.fetch_add(1, Ordering::Relaxed) % self.connections.len()]
    }
}

#[async_trait]
impl Direct for Table {
    async fn write(&self, values: Vec<(String, Bytes)>) -> Result<(), BenchError> {
        let (client, write, _) = self.connection();
        let keys: Vec<&str> = values.iter().map(|(key, _)| &key[..]).collect();
        let values: Vec<&[u8]> = values.iter().map(|(_, value)| &value[..]).collect();
        let written = client.execute(write, &[&keys, &values]).await;
        written.map(drop).map_err(cannot("write to PostgreSQL"))
    }

    async fn read(&self, name: &str) -> Result<Bytes, BenchError> {
        let (client, _, read) = self.connection();
        let row = client.query_one(read, &[&name]).await.map_err(cannot("read from PostgreSQL"))?;
        Ok(Bytes::copy_from_slice(row.get(0)))
    }
    async fn open_transactions(&self) -> Result<Option<Box<dyn OwnTransactions>>, BenchError> {
        Ok(Some(Box::new(Serializable(prepare(&self.url, &self.name).await?))))
    }
}

/// Serializable transactions on one connection.
struct Serializable(Connection);

#[async_trait]
impl OwnTransactions for Serializable {
    async fn begin(&mut self) -> Result<(), BenchError> {
        let begin = "ROLLBACK; BEGIN ISOLATION LEVEL SERIALIZABLE";
        self.0.0.batch_execute(begin).await.map_err(cannot("begin in PostgreSQL"))
    }

    async fn read(&mut self, name: &str) -> Result<Bytes, BenchError> {
        let (client, _, read) = &self.0;
        let row = client.query_one(read, &[&name]).await.map_err(refused)?;
        Ok(Bytes::copy_from_slice(row.get(0)))
    }

    async fn write(&mut self, name: &str, value: &Bytes) -> Result<(), BenchError> {
        let (client, write, _) = &self.0;
        let written = client.execute(write, &[&vec![name], &vec![&value[..]]]).await;
        written.map(drop).map_err(refused)
    }

    async fn commit(&mut self) -> Result<(), BenchError> {
        self.0.0.batch_execute("COMMIT").await.map_err(refused)
    }
}

/// A transaction that cannot be serialized, or that waits for itself, may run again.
fn refused(error: tokio_postgres::Error) -> BenchError {
    let may_retry = [SqlState::T_R_SERIALIZATION_FAILURE, SqlState::T_R_DEADLOCK_DETECTED];
    match error.code() {
        Some(code) if may_retry.contains(code) => BenchError::Refused(error.to_string()),
        _ => cannot("use PostgreSQL")(error),
    }
}
