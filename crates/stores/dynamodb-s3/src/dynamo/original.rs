//! Reads the table of an original AFT. Its items have the string `DataKey` as their partition key, and the bytes of a
//! value in `Value`.

use std::time::Duration;

use async_trait::async_trait;
use aws_sdk_dynamodb::Client;
use aws_sdk_dynamodb::types::{
    AttributeValue, KeyType, ReturnConsumedCapacity, ScalarAttributeType, TableDescription,
};
use bytes::Bytes;
use futures_util::future::try_join_all;
use tokio::sync::OnceCell;

use super::item::{self, Item};
use super::response;
use crate::errors::error_chain;
use crate::time_limit::within;
use aft_core::Key;
use aft_storage::original::{Newest, RECORDS};
use aft_storage::{PlainValue, StorageError};
use aft_store_objects::PlainSource;

/// Longest wait for an answer.
const ANSWER_MAX: Duration = Duration::from_secs(2);
const NAME: &str = "DataKey";
const VALUE: &str = "Value";

/// The table of the original AFT. The newest version of each key is looked up on first use, and then kept.
#[derive(Debug)]
pub(super) struct Original {
    client: Client,
    table: String,
    newest: OnceCell<Newest>,
}

impl Original {
    pub fn new(client: Client, table: String) -> Self {
        Self { client, table, newest: OnceCell::new() }
    }

    async fn read(&self, name: String) -> Result<Option<Bytes>, StorageError> {
        let request = self
            .client
            .get_item()
            .table_name(&self.table)
            .key(NAME, item::text(&name))
            .return_consumed_capacity(ReturnConsumedCapacity::Total);
        let done = answered(request.send()).await?;
        response::is_about(&self.table, done.consumed_capacity()).map_err(unread)?;
        let is_asked = |item: &Item| item.get(NAME) == Some(&item::text(&name));
        match done.item {
            Some(item) if !is_asked(&item) => Err(unread("an item that was not requested")),
            item => Ok(item.and_then(value_of)),
        }
    }

    /// Finds the newest version of each key. This needs a scan of the whole table, because the table has no index of
    /// its records.
    async fn read_records(&self) -> Result<Newest, StorageError> {
        let mut newest = Newest::default();
        let mut behind = None;
        loop {
            let request = self
                .client
                .scan()
                .table_name(&self.table)
                .filter_expression(format!("begins_with({NAME}, :records)"))
                .expression_attribute_values(":records", item::text(RECORDS))
                .set_exclusive_start_key(behind.clone())
                .return_consumed_capacity(ReturnConsumedCapacity::Total);
            let done = answered(request.send()).await?;
            response::is_about(&self.table, done.consumed_capacity()).map_err(unread)?;
            response::is_whole(done.count(), done.items().len()).map_err(unread)?;
            if behind.is_some() && done.last_evaluated_key == behind {
                return Err(unread("its next page begins at the same place"));
            }
            let records = done.items.unwrap_or_default().into_iter().filter_map(value_of);
            records.for_each(|stored| newest.note(&stored));
            behind = done.last_evaluated_key;
            if behind.is_none() {
                tracing::info!(
                    event = "store.original_data_found",
                    keys = newest.len(),
                    "found keys of the original AFT"
                );
                return Ok(newest);
            }
        }
    }
}

#[async_trait]
impl PlainSource for Original {
    async fn values(&self, keys: &[Key]) -> Result<Vec<Option<PlainValue>>, StorageError> {
        let newest = self.newest.get_or_try_init(|| self.read_records()).await?;
        try_join_all(keys.iter().map(|key| newest.read(key, |name| self.read(name)))).await
    }
}

/// Waits for the answer to a read. The node repeats a read that fails.
async fn answered<T, E: std::error::Error + 'static>(
    answer: impl Future<Output = Result<T, E>>,
) -> Result<T, StorageError> {
    let answer = within(ANSWER_MAX, 1 << 20, answer).await.map_err(unread)?;
    answer.map_err(|error| unread(error_chain(&error)))
}

fn unread(why: impl std::fmt::Display) -> StorageError {
    StorageError::Unconfirmed(format!("the table of the original AFT cannot be read: {why}"))
}

fn value_of(mut item: Item) -> Option<Bytes> {
    match item.remove(VALUE) {
        Some(AttributeValue::B(blob)) => Some(blob.into_inner().into()),
        _ => None,
    }
}

/// Whether the keys of a table are those of a table of the original AFT.
pub(super) fn is_its(table: &TableDescription) -> bool {
    let mut schema = table.key_schema().iter().map(|key| (key.attribute_name(), key.key_type()));
    let is_string = table.attribute_definitions().iter().any(|attribute| {
        attribute.attribute_name() == NAME && *attribute.attribute_type() == ScalarAttributeType::S
    });
    schema.next() == Some((NAME, &KeyType::Hash)) && schema.next().is_none() && is_string
}
