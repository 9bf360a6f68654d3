//! The number of the table's format, in an item of its own.
//!
//! The first sidecar on a table creates the item. A table of the format 1 may lack it. Such a table has a list of logs in
//! the partition `logs` or `closed`.
//!
//! While a table of the format 1 is converted (`convert/mod.rs`), the attribute `converting` has the number of the stage.

use async_trait::async_trait;
use aws_sdk_dynamodb::Client;
use aws_sdk_dynamodb::error::ProvideErrorMetadata;
use aws_sdk_dynamodb::types::ReturnConsumedCapacity;

use super::connect::{AwaitWithin, ConnectOptions};
use super::item::{self, Item, ItemKey};
use super::response::{self, ErrorClass};
use crate::OpenError;
use aft_core::refuse_newer;
use aft_storage::StorageError;
use aft_store_objects::FormatSource;

/// Number of the format that this store writes and reads.
const FORMAT: u64 = 2;
/// Number of the same format in a table whose commits claim their keys. A sidecar that does not know claims must not write there.
const FORMAT_WITH_CLAIMS: u64 = 3;
/// Partitions that only tables of the format 1 have: the lists of open and of closed logs.
pub(super) const OPEN_LOGS: &str = "logs";
const CLOSED_LOGS: &str = "closed";
const CONVERTING: &str = "converting";

/// The state of a table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Format {
    /// The table has the current format.
    Current,
    /// The table has the current format, and all commits claim their keys.
    WithClaims,
    /// The table is new.
    New,
    /// The table has the format 1.
    Older,
    /// Commits of the format 1 are being copied.
    Copying,
    /// All commits were copied. Items of the format 1 are being deleted.
    Deleting,
}

impl Format {
    /// Value of the attribute `converting`.
    fn stage(self) -> Option<u64> {
        match self {
            Self::Copying => Some(1),
            Self::Deleting => Some(2),
            Self::Current | Self::WithClaims | Self::New | Self::Older => None,
        }
    }

    /// Whether the table needs no conversion.
    pub(super) fn is_current(self) -> bool {
        matches!(self, Self::Current | Self::WithClaims)
    }
}

/// The format of a table that is open.
#[derive(Debug)]
pub(super) struct OpenFormat {
    pub connection: ConnectOptions,
    pub client: Client,
    /// Whether the commits of this process claim their keys.
    pub has_claims: bool,
}

#[async_trait]
impl FormatSource for OpenFormat {
    async fn check(&self) -> Result<(), StorageError> {
        match self.connection.check_format(&self.client).await {
            // A commit without claims would break the guarantees of all others.
            Ok(Format::WithClaims) if !self.has_claims => {
                Ok(refuse_newer(FORMAT_WITH_CLAIMS, FORMAT, || self.connection.place())?)
            }
            Ok(_) => Ok(()),
            Err(OpenError::Newer(newer)) => Err(newer.into()),
            Err(error) => Err(StorageError::Unconfirmed(error.to_string())),
        }
    }
}

impl ConnectOptions {
    fn place(&self) -> String {
        format!("the DynamoDB table {:?}", self.table)
    }

    /// Refuses a table that has no isolation levels, and can no longer get them.
    pub(super) fn require_levels(&self, format: Format) -> Result<(), OpenError> {
        if matches!(format, Format::WithClaims | Format::New) {
            return Ok(());
        }
        Err(OpenError::Unusable(format!(
            "{} was created without isolation levels, so concurrent updates of one key can be lost. Nothing was changed. To \
             keep the table, with read-atomic transactions only, pass --dynamodb-isolation=false. To get the levels, copy the \
             data to a new table or another store with aft export and aft import",
            self.place()
        )))
    }

    /// Refuses a table of a newer format. Returns the state of the table.
    pub(super) async fn check_format(&self, client: &Client) -> Result<Format, OpenError> {
        let request = client
            .get_item()
            .table_name(&self.table)
            .set_key(Some(ItemKey::new("format", "format").item()))
            .consistent_read(true)
            .return_consumed_capacity(ReturnConsumedCapacity::Total);
        let what = format!("read the format of the table {:?}", self.table);
        let answer = self.answered(request.send().await_within().await)?;
        let done = answer.map_err(|(status, error)| self.why(&what, status, &error))?;
        response::is_about(&self.table, done.consumed_capacity()).map_err(|why| self.away(why))?;
        let Some(item) = done.item else { return self.format_without_number(client).await };
        let found = item::number_of(&item, item::FORMAT).ok_or_else(|| {
            let why = "the item \"format\" does not hold the number of a format";
            OpenError::Damaged(StorageError::Damaged(why.into()))
        })?;
        refuse_newer(found, FORMAT_WITH_CLAIMS, || self.place())?;
        match found {
            FORMAT_WITH_CLAIMS => return Ok(Format::WithClaims),
            FORMAT => {}
            _ => return Ok(Format::Older),
        }
        let stage = item::number_of(&item, CONVERTING);
        let is_it = |format: &Format| format.stage() == stage;
        Ok([Format::Copying, Format::Deleting].into_iter().find(is_it).unwrap_or(Format::Current))
    }

    async fn format_without_number(&self, client: &Client) -> Result<Format, OpenError> {
        for partition in [OPEN_LOGS, CLOSED_LOGS] {
            if !self.partition(client, partition).await?.is_empty() {
                return Ok(Format::Older);
            }
        }
        Ok(Format::New)
    }

    /// Reads the first page of a partition.
    pub(super) async fn partition(
        &self,
        client: &Client,
        pk: &str,
    ) -> Result<Vec<Item>, OpenError> {
        let request = client
            .query()
            .table_name(&self.table)
            .key_condition_expression("pk = :pk")
            .expression_attribute_values(":pk", item::text(pk))
            .consistent_read(true)
            .return_consumed_capacity(ReturnConsumedCapacity::Total);
        let what = format!("read the table {:?}", self.table);
        let answer = self.answered(request.send().await_within().await)?;
        let done = answer.map_err(|(status, error)| self.why(&what, status, &error))?;
        response::is_about(&self.table, done.consumed_capacity())
            .and_then(|()| response::is_whole(done.count(), done.items().len()))
            .map_err(|why| self.away(why))?;
        Ok(done.items.unwrap_or_default())
    }

    /// Moves the table from the state `from` to the state `to`. Changes nothing if another sidecar has moved it on already,
    /// so the caller reads the state again.
    pub(super) async fn move_format(
        &self,
        client: &Client,
        from: Format,
        to: Format,
    ) -> Result<(), OpenError> {
        let mut item: Item = ItemKey::new("format", "format").item();
        let number = if to == Format::WithClaims { FORMAT_WITH_CLAIMS } else { FORMAT };
        item.insert(item::FORMAT.to_owned(), item::number(number));
        if let Some(stage) = to.stage() {
            item.insert(CONVERTING.to_owned(), item::number(stage));
        }
        let request = client.put_item().table_name(&self.table).set_item(Some(item));
        let request = match from.stage() {
            Some(stage) => request
                .condition_expression("converting = :stage")
                .expression_attribute_values(":stage", item::number(stage)),
            // "format" is a reserved word.
            None => request
                .condition_expression("attribute_not_exists(pk) OR #format < :format")
                .expression_attribute_names("#format", item::FORMAT)
                .expression_attribute_values(":format", item::number(FORMAT)),
        };
        let what = format!("store the format of the table {:?}", self.table);
        match self.answered(request.send().await_within().await)? {
            Ok(_) => Ok(()),
            Err((status, error))
                if ErrorClass::of(status, error.code()) == ErrorClass::ConditionFailed =>
            {
                Ok(())
            }
            Err((status, error)) => Err(self.why(&what, status, &error)),
        }
    }
}
