//! Reads and deletes the items of the format 1.
//!
//! | partition (`pk`) | sort key (`sk`) | item |
//! | --- | --- | --- |
//! | `o=<transaction id>` | `outcome` | the outcome of a transaction id |
//! | `o=<transaction id>` | `record/<version>/<n>` | a part of a commit record that is too large for the outcome |
//! | `v=<key>` or `v~<hash>` | `<version>` | a version of a user key |
//! | `c=<key>` or `c~<hash>` | `<version>/<n>` | a part of a value that is too large for one item |
//! | `l=<log>` | `<number>` | an entry in the commit log of one process |
//! | `logs`, `closed` | `<log>` | the open and the closed logs |
//!
//! A version is written as its timestamp in 16 hexadecimal digits, `-`, and its writer. The SHA-256 of a user key replaces a
//! key of more than 2000 bytes. The content is in the attribute `b`, or in as many parts as the attribute `n` says. The
//! attribute `v` of an outcome is the version that the commit wrote.
//!
//! A transaction was committed when its outcome existed. So the conversion needs no logs.

use aws_sdk_dynamodb::types::{AttributeValue, ReturnConsumedCapacity};
use bytes::{Bytes, BytesMut};
use futures_util::stream::{self, StreamExt, TryStreamExt};
use sha2::{Digest, Sha256};

use super::Conversion;
use crate::OpenError;
use crate::dynamo::connect::AwaitWithin;
use crate::dynamo::format::Format;
use crate::dynamo::item::{self, Item, ItemKey};
use crate::dynamo::response;
use aft_core::{Commit, Key, Outcome, TransactionId, Version};
use aft_storage::{StorageError, codec};

const OUTCOME: &str = "outcome";
/// Length of the longest user key that is a part of a partition key, in bytes.
const PLAIN_BYTES_MAX: usize = 2000;
/// Number of versions of one commit that are read at the same time.
const PARALLEL_MAX: usize = 8;

/// Whether an item of the format 1 has this partition key.
pub(super) fn is_old(pk: &str) -> bool {
    matches!(pk, "logs" | "closed")
        || matches!(pk.as_bytes(), [b'o' | b'l', b'=', ..] | [b'v' | b'c', b'=' | b'~', ..])
}

/// Transaction id of an outcome. `None`: the item is no outcome.
pub(super) fn id_of(item: &Item) -> Option<TransactionId> {
    let ItemKey { pk, sk } = ItemKey::read(item).ok()?;
    let id = pk.strip_prefix("o=").filter(|_| sk == OUTCOME)?;
    TransactionId::parse(id).ok()
}

/// A text attribute. Empty if it is missing.
pub(super) fn text_of(item: &Item, attribute: &str) -> String {
    match item.get(attribute) {
        Some(AttributeValue::S(text)) => text.clone(),
        _ => String::new(),
    }
}

/// The second character and the rest of the partition keys that belong to a user key.
fn suffix(key: &Key) -> String {
    let text = key.as_str();
    if text.len() <= PLAIN_BYTES_MAX {
        return format!("={text}");
    }
    let hash = Sha256::digest(text.as_bytes());
    hash.iter().fold("~".to_owned(), |name, byte| format!("{name}{byte:02x}"))
}

fn stamp(version: &Version) -> String {
    format!("{:016x}-{}", version.timestamp.0, version.writer)
}

fn damaged(key: &ItemKey, why: &str) -> OpenError {
    OpenError::Damaged(StorageError::Damaged(format!("item {:?} {:?}: {why}", key.pk, key.sk)))
}

impl Conversion<'_> {
    /// Reads an outcome. `None`: other sidecars have copied it.
    pub(super) async fn outcome(
        &self,
        id: &TransactionId,
        item: Item,
    ) -> Result<Option<Outcome>, OpenError> {
        let (pk, version) = (format!("o={id}"), text_of(&item, "v"));
        let part = |number| ItemKey::new(&pk, &format!("record/{version}/{number:06}"));
        match self.content(item, part).await {
            Err(OpenError::Damaged(_)) if self.is_copied().await? => Ok(None),
            record => codec::decode_outcome(id, record?).map(Some).map_err(OpenError::Damaged),
        }
    }

    /// Reads the values of a commit. A value is `None` if the older aft has deleted it. The result is `None` if other
    /// sidecars have copied the commit.
    pub(super) async fn values(
        &self,
        commit: &Commit,
    ) -> Result<Option<Vec<Option<Bytes>>>, OpenError> {
        let keys = commit.keys.iter().map(|written| self.value(&written.key, &commit.version));
        let keys: Vec<_> = keys.collect();
        let found: Vec<_> = stream::iter(keys).buffered(PARALLEL_MAX).try_collect().await?;
        let is_whole = found.iter().all(|value| matches!(value, Ok(Some(_))));
        if !is_whole && self.is_copied().await? {
            return Ok(None);
        }
        let value = |found: Result<_, StorageError>| {
            found.inspect_err(|why| self.note_damage(why)).ok().flatten()
        };
        Ok(Some(found.into_iter().map(value).collect()))
    }

    /// Reads a value. The inner error says that the value is damaged.
    async fn value(
        &self,
        key: &Key,
        version: &Version,
    ) -> Result<Result<Option<Bytes>, StorageError>, OpenError> {
        let (suffix, stamp) = (suffix(key), stamp(version));
        let Some(item) = self.get(&ItemKey::new(&format!("v{suffix}"), &stamp)).await? else {
            return Ok(Ok(None));
        };
        let part = |number| ItemKey::new(&format!("c{suffix}"), &format!("{stamp}/{number:06}"));
        match self.content(item, part).await {
            Ok(stored) => Ok(codec::decode_version(key, version, stored).map(Some)),
            Err(OpenError::Damaged(why)) => Ok(Err(why)),
            Err(error) => Err(error),
        }
    }

    /// Whether all outcomes are copied, so that items of the format 1 may be missing.
    async fn is_copied(&self) -> Result<bool, OpenError> {
        Ok(self.format().await? != Format::Copying)
    }

    /// The content of an item, or of its parts.
    async fn content(
        &self,
        mut item: Item,
        part: impl Fn(u64) -> ItemKey,
    ) -> Result<Bytes, OpenError> {
        let key = ItemKey::read(&item).unwrap_or_else(|_| part(0));
        if let Some(AttributeValue::B(bytes)) = item.remove(item::BYTES) {
            return Ok(bytes.into_inner().into());
        }
        let parts = item::number_of(&item, "n").filter(|parts| *parts > 0);
        let parts = parts.ok_or_else(|| damaged(&key, "it has no content"))?;
        let mut whole = BytesMut::new();
        for number in 0..parts {
            match self.get(&part(number)).await?.and_then(|mut part| part.remove(item::BYTES)) {
                Some(AttributeValue::B(bytes)) => whole.extend_from_slice(bytes.as_ref()),
                _ => return Err(damaged(&key, "a part of it is missing")),
            }
        }
        Ok(whole.freeze())
    }

    async fn get(&self, key: &ItemKey) -> Result<Option<Item>, OpenError> {
        let (connection, table) = (self.connection, &self.connection.table);
        self.patiently(|| async {
            let request = self
                .client
                .get_item()
                .table_name(table)
                .set_key(Some(key.item()))
                .consistent_read(true)
                .return_consumed_capacity(ReturnConsumedCapacity::Total);
            let done = connection.answered(request.send().await_within().await)?;
            let done =
                done.map_err(|(status, error)| connection.why("read an item", status, &error))?;
            response::is_about(table, done.consumed_capacity())
                .map_err(|why| connection.away(why))?;
            Ok(done.item)
        })
        .await
    }

    pub(super) async fn delete(&self, key: &ItemKey) -> Result<(), OpenError> {
        let connection = self.connection;
        self.patiently(|| async {
            let request =
                self.client.delete_item().table_name(&connection.table).set_key(Some(key.item()));
            let done = connection.answered(request.send().await_within().await)?;
            done.map(drop)
                .map_err(|(status, error)| connection.why("delete an item", status, &error))
        })
        .await
    }

    /// Reads a page of all outcomes, or of the keys of all items. Also returns where the next page begins.
    pub(super) async fn scan(
        &self,
        stage: Format,
        after: Option<Item>,
    ) -> Result<(Vec<Item>, Option<Item>), OpenError> {
        let (connection, table) = (self.connection, &self.connection.table);
        self.patiently(|| async {
            let request = self
                .client
                .scan()
                .table_name(table)
                .consistent_read(true)
                .set_exclusive_start_key(after.clone())
                .return_consumed_capacity(ReturnConsumedCapacity::Total);
            let request = match stage {
                Format::Copying => request
                    .filter_expression("sk = :outcome")
                    .expression_attribute_values(":outcome", item::text(OUTCOME)),
                _ => request.projection_expression("pk, sk"),
            };
            let done = connection.answered(request.send().await_within().await)?;
            let done =
                done.map_err(|(status, error)| connection.why("read the table", status, &error))?;
            response::is_about(table, done.consumed_capacity())
                .and_then(|()| response::is_whole(done.count(), done.items().len()))
                .map_err(|why| connection.away(why))?;
            if after.is_some() && done.last_evaluated_key == after {
                return Err(connection.away("the next page begins at the same place"));
            }
            Ok((done.items.unwrap_or_default(), done.last_evaluated_key))
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use aft_core::{AttemptId, Timestamp};

    use super::*;

    #[test]
    fn items_of_the_current_format_are_not_old() {
        for pk in ["o=id", "v=k", "v~00", "c=k", "c~00", "l=log", "logs", "closed"] {
            assert!(is_old(pk), "{pk}");
        }
        for pk in ["o/1f/id", "v/00/a.1/7.2", "l/log", "n", "h/00", "format", "probe/1", "other"] {
            assert!(!is_old(pk), "{pk}");
        }
    }

    #[test]
    fn names_are_those_of_the_format_1() {
        let writer = AttemptId::parse("a-b.17").unwrap();
        let version = Version { timestamp: Timestamp(0xab), writer };
        assert_eq!(stamp(&version), "00000000000000ab-a-b.17");
        assert_eq!(suffix(&Key::parse("x/y").unwrap()), "=x/y");
        let long = Key::parse(&"k".repeat(PLAIN_BYTES_MAX + 1)).unwrap();
        assert_eq!((suffix(&long).len(), &suffix(&long)[..1]), (65, "~"));
    }
}
