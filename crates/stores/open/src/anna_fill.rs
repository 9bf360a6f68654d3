//! Fills the replicas of Anna, for `aft anna-fill`.

use std::time::Duration;

use aft_anna::client::{Client, ClientConfig};
use aft_storage::{StorageError, clock};
use aft_store_anna::{Connection, known_foreign, read_all_names};

use super::anna::{client, routing};
use super::{StorageKind, StoreConfig, StoreError};

/// Most passes through the store. The first one writes, and the next one finds nothing missing as a rule.
const PASSES_MAX: usize = 5;

/// The counts of one pass through the store.
#[derive(Debug, Clone)]
pub struct FillReport {
    /// Number of reads of a name.
    pub read: u64,
    /// How often a replica lacked a name that another one had.
    pub lacking: u64,
    /// The keys of the operator that no replica has.
    pub missing: Vec<String>,
}

/// Writes all names that aft knows, and `keys`, to the replicas that lack them. With `is_check`, only counts these names.
/// A pass that Anna leaves unanswered begins again, until `wait` has passed. `keys` is `None` if the operator has not said
/// which other keys Anna has.
///
/// # Errors
/// The reason why no storage node may restart now.
pub async fn fill_anna(
    config: &StoreConfig<'_>,
    keys: Option<&[String]>,
    is_check: bool,
    wait: Duration,
    report: impl Fn(&FillReport),
) -> Result<(), StoreError> {
    if config.store.kind != StorageKind::Anna {
        return Err(StoreError::Unusable("this command needs --storage anna".into()));
    }
    let defaults = ClientConfig::default();
    let client = client(ClientConfig {
        ip: config.ip,
        routing: routing(&config.store.anna)?,
        repairs: !is_check,
        message_bytes_max: config.message_bytes_max.max(defaults.message_bytes_max),
        ..defaults
    })?;
    let deadline = clock::since_boot() + wait;
    for _ in 0..if is_check { 1 } else { PASSES_MAX } {
        let pass = loop {
            match pass(&client, keys.unwrap_or_default()).await {
                // Anna floods a node that returns, so that node answers late at first.
                Err(StorageError::Unconfirmed(_)) if clock::since_boot() < deadline => {}
                done => break done.map_err(|why| unsafe_because(&why.to_string()))?,
            }
        };
        report(&pass);
        if client.counters().unreplicated_reads > 0 {
            return Err(unsafe_because("Anna keeps only one replica of some names"));
        }
        if pass.lacking == 0 {
            return if keys.is_some() { Ok(()) } else { refuse_unknown_keys(&client).await };
        }
    }
    Err(unsafe_because(match is_check {
        true => "a replica lacks names; run the command without --check",
        false => {
            "a replica lacks new names after each pass; stop the calls, or give the sidecars --anna-durability living or majority"
        }
    }))
}

/// Fails if other programs write to the store. Each of their keys that no call has used would be lost.
async fn refuse_unknown_keys(client: &Client) -> Result<(), StoreError> {
    match known_foreign(&Connection::repairing(client.clone())).await {
        Ok(None) => Ok(()),
        Ok(Some(what)) => Err(unsafe_because(&format!(
            "the store has {what}. Each replica has all that aft knows, but Anna cannot list the keys that no call has used. \
             Name these keys in --keys FILE, or give --no-other-keys if there are none"
        ))),
        Err(why) => Err(unsafe_because(&why.to_string())),
    }
}

async fn pass(client: &Client, keys: &[String]) -> Result<FillReport, StorageError> {
    let before = client.counters();
    let connection = Connection::repairing(client.clone());
    let missing = read_all_names(&connection, clock::wall_ns(), keys).await?;
    let after = client.counters();
    Ok(FillReport {
        read: after.thorough_reads - before.thorough_reads,
        lacking: after.names_lacking - before.names_lacking,
        missing,
    })
}

fn unsafe_because(why: &str) -> StoreError {
    StoreError::Unusable(format!("no storage node may restart now: {why}"))
}
