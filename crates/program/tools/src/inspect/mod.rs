//! `aft inspect`: counts the contents of a store and of a node's memory. The counts show whether garbage is bounded.
//!
//! A running node is asked over HTTP, because other processes may not be able to open its store. A store without a
//! running node is opened.

use std::net::SocketAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::offline::{OfflineError, OpenStore};
use aft_config::Config;
use aft_core::Key;
use aft_node::Status;
use aft_ops::clock::Clock;
use aft_storage::{LogPosition, LogScope, Storage, StorageError, Usage};
use aft_store_open::StorageKind;
use aft_transport::http::INSPECT_PATH;

mod table;

const CONNECT_MAX: Duration = Duration::from_secs(5);
/// How long the answer may take. Counting reads the whole store.
const ANSWER_MAX: Duration = Duration::from_secs(600);

/// Why the contents cannot be counted.
#[derive(Debug, thiserror::Error)]
pub enum InspectError {
    /// The store cannot be opened.
    #[error(transparent)]
    Offline(#[from] OfflineError),
    /// The store cannot be read.
    #[error("cannot read the store: {0}")]
    Store(#[from] StorageError),
    /// The running node did not answer the request.
    #[error(
        "the request to {url} failed: {why}. Check that --node is the --admin address of a running sidecar. After the status 401 or 403, give its --token"
    )]
    Node {
        /// The URL of the request.
        url: String,
        /// The error of the request.
        why: Box<ureq::Error>,
    },
}

/// The contents of a store, and the state of a running node.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Inspection {
    /// The kind of the store.
    pub storage: StorageKind,
    /// The contents of the store. `None` if the store cannot count them.
    pub usage: Option<Usage>,
    /// Why the store has not counted its contents. `None` if it has.
    pub uncounted: Option<String>,
    /// Counts from the commit log, for a store that cannot count its contents. `None` if a running node was asked.
    pub log: Option<LogCounts>,
    /// How long the store took to count, in seconds.
    pub seconds: f64,
    /// Facts about the running node, such as its version and address. `None` if no node was asked.
    pub sidecar: Option<serde_json::Value>,
    /// The state of the running node. `None` if no node was asked.
    pub node: Option<Status>,
}

/// Counts from a commit log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogCounts {
    /// Number of commits in the log.
    pub commits: u64,
    /// Number of versions that these commits wrote.
    pub versions: u64,
    /// Number of different keys that these commits wrote.
    pub keys: u64,
}

impl Inspection {
    /// Counts the contents of a store.
    pub async fn of_store(store: &dyn Storage, kind: StorageKind) -> Self {
        let clock = Clock::start();
        let counted = store.usage().await;
        let uncounted = counted.as_ref().err().map(ToString::to_string);
        Self {
            storage: kind,
            usage: counted.ok(),
            uncounted,
            log: None,
            seconds: clock.elapsed().as_secs_f64(),
            sidecar: None,
            node: None,
        }
    }

    /// Adds what a running node says of itself.
    pub fn with_node(self, sidecar: serde_json::Value, node: Status) -> Self {
        Self { sidecar: Some(sidecar), node: Some(node), ..self }
    }

    /// A table for people, with one count per line.
    pub fn render(&self) -> String {
        table::render(self)
    }
}

/// Asks a running node to count. `admin` is the address of its admin endpoint.
pub fn inspect_node(admin: SocketAddr, token: Option<&str>) -> Result<Inspection, InspectError> {
    let url = format!("http://{admin}{INSPECT_PATH}");
    let config = ureq::Agent::config_builder()
        .timeout_connect(Some(CONNECT_MAX))
        .timeout_global(Some(ANSWER_MAX))
        .proxy(None)
        .build();
    let mut request = ureq::Agent::new_with_config(config).get(&url);
    if let Some(token) = token {
        request = request.header("Authorization", format!("Bearer {token}"));
    }
    let answer = request.call();
    let read = |mut answer: ureq::http::Response<ureq::Body>| answer.body_mut().read_json();
    answer.and_then(read).map_err(|why| InspectError::Node { url, why: Box::new(why) })
}

/// Opens a store and counts its contents.
pub fn inspect_store(config: &Config) -> Result<Inspection, InspectError> {
    OpenStore::to_read(config)?.run(async |store| {
        let mut found = Inspection::of_store(store, config.store.kind).await;
        if !store.profile().collects_garbage {
            found.log = Some(LogCounts::read(store).await?);
        }
        Ok(found)
    })
}

impl LogCounts {
    async fn read(store: &dyn Storage) -> Result<Self, StorageError> {
        let (mut found, mut keys) = (Self::default(), std::collections::HashSet::<Key>::new());
        let mut position = LogPosition::default();
        loop {
            let page = store.commits_since(&position, LogScope::All).await?;
            for commit in &page.commits {
                found.commits += 1;
                found.versions += commit.keys.len() as u64;
                keys.extend(commit.keys.iter().map(|written| written.key.clone()));
            }
            position = page.next;
            if page.end {
                found.keys = keys.len() as u64;
                return Ok(found);
            }
        }
    }
}
