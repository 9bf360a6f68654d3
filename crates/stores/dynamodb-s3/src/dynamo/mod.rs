//! A store in one table of Amazon DynamoDB. Any number of sidecars share the table. `aft_store_objects` explains how the
//! store works, and `item.rs` how objects are stored as items.
//!
//! DynamoDB counts a write unit for each started kilobyte of an item, and half a read unit for each started 4 KB; a
//! strongly consistent read costs twice as much. For a transaction of *n* small values:
//!
//! | | write units | sequential round trips |
//! | --- | --- | --- |
//! | outcome with the values, and the log segment at the same time (this store) | 1 for each KB, and a share of 1 for the segment | 1 |
//! | an item for each version with the log entry, then the outcome | n + 2 | 2 |
//! | all in one `TransactWriteItems` (up to 100 items, 4 MB) | 2n + 4 | 1 |
//!
//! All segments of a process go to one partition, which takes 1000 write units a second. Commits share segments under load,
//! so this limits the bytes of the commit records and not the number of commits. Processes do not share the limit.
//!
//! Following the logs costs each process one unit a second for the list of logs (4 KB hold about 30 logs), and one unit a
//! second for each other process that has committed within the last minutes.

mod connect;
mod convert;
mod fence;
mod format;
mod https;
mod interceptor;
mod item;
mod keys;
mod original;
mod response;
mod service;

use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;

pub use self::connect::{ConnectOptions, Credentials};
use self::convert::Conversion;
use self::format::{Format, OpenFormat};
pub use self::https::https_client;
use self::original::Original;
use self::service::Table;
use crate::OpenError;
use aft_storage::GuardSupport;
use aft_storage::runtime::TokioRuntime;
use aft_store_objects::{ObjectStore, PlainSource};

/// Options for opening a store.
#[derive(Debug, Clone)]
pub struct DynamoOptions {
    /// Name of the table, and how to reach DynamoDB.
    pub connection: ConnectOptions,
    /// Address of this node. The name of its log shows it to people; no code reads it.
    pub node: String,
    /// Number of this run of the process. No other process has or had the same number.
    pub incarnation: u64,
    /// Name of a table of the original AFT. The store serves the values in it as plain values. `None`: there is no
    /// such table.
    pub original: Option<String>,
    /// Whether transactions need the isolation levels above read-atomic. Only a new table can get them, and it keeps them.
    /// With `None`, a new table gets them, and any other table is used as it is.
    pub isolation: Option<bool>,
}

/// Opens the table.
///
/// # Errors
/// Returns an [`OpenError`]. Only [`OpenError::Away`] may disappear without a change by the operator.
pub fn open(options: DynamoOptions) -> BoxFuture<'static, Result<ObjectStore, OpenError>> {
    Box::pin(open_table(options, true))
}

/// Opens the table for a command that only reads. Stores no format and no fence, and converts nothing.
///
/// # Errors
/// As for [`open`]. A table of the format 1 is refused.
pub fn open_to_read(options: DynamoOptions) -> BoxFuture<'static, Result<ObjectStore, OpenError>> {
    Box::pin(open_table(options, false))
}

async fn open_table(options: DynamoOptions, may_write: bool) -> Result<ObjectStore, OpenError> {
    let DynamoOptions { connection, node, incarnation, original, isolation } = options;
    let clock = Arc::default();
    let (client, keys) = connection.connect(&clock).await?;
    let plain = match original {
        Some(table) => {
            connection.check_original(&client, &table).await?;
            Some(Arc::new(Original::new(client.clone(), table)) as Arc<dyn PlainSource>)
        }
        None => None,
    };
    let table = Arc::new(Table::new(client.clone(), keys, connection.table.clone(), clock));
    let store = ObjectStore::new(table, Arc::new(TokioRuntime), incarnation, &node);
    let mut format = connection.check_format(&client).await?;
    // Another sidecar may have set up a new table meanwhile. Its fence looks like a log of the format 1, but it has stored
    // its format first.
    if format == Format::Older {
        format = connection.check_format(&client).await?;
    }
    if !may_write {
        return match format.is_current() || format == Format::New {
            true => Ok(store.with_guards(guards_of(format)).with_plain_values(plain)),
            false => Err(OpenError::Unusable(format!(
                "the DynamoDB table {:?} has the format of release 0.1.0, and this command changes nothing. Start a sidecar \
                 first, which converts the table",
                connection.table
            ))),
        };
    }
    if format == Format::New {
        let first = if isolation == Some(false) { Format::Current } else { Format::WithClaims };
        connection.move_format(&client, Format::New, first).await?;
        // Another sidecar may have been the first one.
        format = connection.check_format(&client).await?;
    }
    if isolation == Some(true) {
        connection.require_levels(format)?;
    }
    if !format.is_current() {
        Conversion::new(&connection, &client, &store).run().boxed().await?;
    }
    connection.ensure_fence(&client).await?;
    let store = store.with_guards(guards_of(format)).with_plain_values(plain);
    let format = OpenFormat { connection, client, has_claims: format == Format::WithClaims };
    Ok(store.with_format_source(Arc::new(format)))
}

fn guards_of(format: Format) -> GuardSupport {
    match format {
        Format::WithClaims => GuardSupport::Keys,
        _ => GuardSupport::Nothing(
            "its DynamoDB table was created without isolation levels (--dynamodb-isolation)",
        ),
    }
}
