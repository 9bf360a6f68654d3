//! Connections to real servers, with the crate `redis`.

use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use redis::aio::ConnectionLike;
use redis::cluster_async::ClusterConnection;
use redis::cluster_routing::{MultipleNodeRoutingInfo, RoutingInfo, SingleNodeRoutingInfo};
use redis::{Cmd, ErrorKind, Pipeline, RedisError, RedisResult, ServerError, Value};

use crate::{Command, Connection, Fault, FaultKind, Reply, Result, Route};
use aft_storage::clock;
use aft_storage::progress::Progress;

mod address;
mod sentinels;
mod watched;

pub use address::{Address, UrlError};
use watched::{CLUSTERS, ClusterNode, Watched};

/// Errors that a cluster client returns only if the server sent them in reply to this request. The client also returns
/// other errors for pending requests, when it could not load the slot table.
const ONLY_REPLIES: [&str; 4] = ["MOVED", "ASK", "TRYAGAIN", "READONLY"];
/// A connection to a cluster is replaced when one of its masters has not answered for this time.
const LACKS_MASTER_MAX: Duration = Duration::from_secs(2);

#[async_trait]
impl Connection for Watched {
    fn progress(&self) -> Option<&Progress> {
        Some(&self.progress)
    }

    async fn send(&self, commands: &[Command]) -> Result<Vec<Reply>> {
        let values = send(&mut self.connection.clone(), commands).await;
        let values = values.map_err(|e| Fault::new(FaultKind::Unanswered, e.to_string()))?;
        Ok(values.into_iter().map(reply_of).collect())
    }
}

/// The connections to the servers of a cluster.
struct Cluster {
    connection: ClusterConnection<ClusterNode>,
    /// Since when all requests to each master have failed.
    lacks_master_since: Mutex<Option<Duration>>,
}

impl Cluster {
    fn new(connection: ClusterConnection<ClusterNode>) -> Self {
        Self { connection, lacks_master_since: Mutex::default() }
    }

    /// The client sends the reads for a dead master to its replica. If that is the new master, no redirection makes the client
    /// load the slot table again. So only a new connection ends the failures of requests to each master.
    fn has_outdated_slots(&self, has_failed: bool) -> bool {
        let (now, mut since) = (clock::since_boot(), self.lacks_master_since.lock());
        *since = has_failed.then(|| since.unwrap_or(now));
        since.is_some_and(|at| now >= at + LACKS_MASTER_MAX)
    }
}

#[async_trait]
impl Connection for Cluster {
    fn progress(&self) -> Option<&Progress> {
        Some(&CLUSTERS)
    }

    async fn send(&self, commands: &[Command]) -> Result<Vec<Reply>> {
        let mut connection = self.connection.clone();
        let to = match commands {
            [Command { route: Route::EachMaster, .. }] => {
                Some(RoutingInfo::MultiNode((MultipleNodeRoutingInfo::AllMasters, None)))
            }
            [Command { route: Route::Master(address), .. }] => {
                let (host, port) = address.rsplit_once(':').unwrap_or((address, ""));
                let (host, port) = (host.to_owned(), port.parse().unwrap_or_default());
                Some(RoutingInfo::SingleNode(SingleNodeRoutingInfo::ByAddress { host, port }))
            }
            _ => None,
        };
        let is_routed = to.is_some();
        let values = match to {
            Some(to) => connection.route_command(cmd_of(&commands[0]), to).await.map(|v| vec![v]),
            None => send(&mut connection, commands).await,
        };
        let is_outdated = matches!(commands, [Command { route: Route::EachMaster, .. }])
            && self.has_outdated_slots(values.is_err());
        let error = match values {
            Ok(values) => return Ok(values.into_iter().map(reply_of).collect()),
            Err(error) => error,
        };
        match server_error(&error) {
            Some(text) if ONLY_REPLIES.iter().any(|code| text.starts_with(code)) => {
                Ok(vec![Reply::Error(text)])
            }
            Some(text) => Err(Fault::new(FaultKind::Transient, text)),
            // If one master does not answer, the connection still leads to the others.
            None if is_routed && !is_outdated => {
                Err(Fault::new(FaultKind::Transient, error.to_string()))
            }
            None => Err(Fault::new(FaultKind::Unanswered, error.to_string())),
        }
    }
}

/// Sends commands in order. A single command goes without a pipeline, which costs less.
async fn send(
    connection: &mut impl ConnectionLike,
    commands: &[Command],
) -> RedisResult<Vec<Value>> {
    if let [command] = commands {
        return connection.req_packed_command(&cmd_of(command)).await.map(|value| vec![value]);
    }
    let mut pipeline = Pipeline::with_capacity(commands.len());
    for command in commands {
        pipeline.add_command(cmd_of(command));
    }
    connection.req_packed_commands(&pipeline, 0, commands.len()).await
}

fn cmd_of(command: &Command) -> Cmd {
    let mut cmd = Cmd::with_capacity(command.words().count(), command.size());
    for word in command.words() {
        cmd.arg(word);
    }
    cmd
}

fn reply_of(value: Value) -> Reply {
    match value {
        Value::Nil | Value::Boolean(false) => Reply::Nil,
        Value::Int(number) => Reply::Int(number),
        Value::BulkString(bytes) => Reply::Bytes(bytes.into()),
        Value::VerbatimString { text, .. } => Reply::Bytes(text.into()),
        Value::SimpleString(text) => Reply::Status(text),
        Value::Okay => Reply::Status("OK".to_owned()),
        Value::Array(values) => Reply::List(values.into_iter().map(reply_of).collect()),
        // The reply of each master.
        Value::Map(values) => {
            let pairs =
                values.into_iter().map(|(a, b)| Reply::List(vec![reply_of(a), reply_of(b)]));
            Reply::List(pairs.collect())
        }
        Value::ServerError(error) => Reply::Error(text_of(&error)),
        other => Reply::Status(format!("{other:?}")),
    }
}

/// Stands for the server's answer to a login, which can repeat the password. Programs match this text.
const LOGIN_REFUSED: &str = "Password authentication failed - AuthenticationFailed";

/// The error as the server sent it.
fn text_of(error: &ServerError) -> String {
    [error.code(), error.details().unwrap_or_default()].join(" ").trim_end().to_owned()
}

/// The server's error inside an error of the client.
fn server_error(error: &RedisError) -> Option<String> {
    let errors = error.clone().into_server_errors()?;
    errors.first().map(|(_, error)| text_of(error))
}

/// What an error means that came while connecting.
fn fault_of(error: &RedisError) -> Fault {
    match (server_error(error), error.kind()) {
        (Some(text), _) => Fault::of_reply(&text),
        (None, ErrorKind::AuthenticationFailed) => Fault::new(FaultKind::Refused, LOGIN_REFUSED),
        (None, ErrorKind::InvalidClientConfig) => Fault::new(FaultKind::Refused, error.to_string()),
        (None, _) => Fault::new(FaultKind::Unanswered, error.to_string()),
    }
}
