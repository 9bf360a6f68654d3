//! Reads, lists and writes the queue's keys. Elsewhere they are texts, so only a request to the node can fail.

use bytes::Bytes;
use parking_lot::{MappedMutexGuard, MutexGuard};
use prost::Message;

use super::registry::Queue;
use super::{MESSAGES_MAX, partial_loss};
use crate::failure::invalid;
use crate::task::Task;
use aft_api::v1::Failure;
use aft_core::{AttemptId, Key, KeyRange};
use aft_node::NewValue;
use aft_storage::queue::Group;

pub(super) type Result<T, E = Failure> = std::result::Result<T, E>;

/// One page of the keys below a prefix, without the prefix, and the text after which the next page begins.
pub(super) type Listed = (Vec<String>, Option<String>);

/// Ids whose keys have values, and the others.
pub(super) type Split = (Vec<String>, Vec<String>);

/// A task, and the group that it serves.
#[derive(Clone, Copy)]
pub(super) struct Context<'a> {
    pub(super) task: &'a Task,
    pub(super) group: &'a Group,
}

impl<'a> Context<'a> {
    pub(super) fn queue(self) -> MappedMutexGuard<'a, Queue> {
        MutexGuard::map(self.task.state(), |state| state.queues.of(self.group))
    }
}

pub(super) fn key(text: &str) -> Result<Key> {
    Key::parse(text).map_err(|why| invalid("key", why))
}

pub(super) fn keys(texts: &[String]) -> Result<Vec<Key>> {
    texts.iter().map(|text| key(text)).collect()
}

pub(super) fn value_of(record: &impl Message) -> Bytes {
    record.encode_to_vec().into()
}

/// A record, or its defaults if the key has no value.
pub(super) fn record_in<T: Message + Default>(value: Option<&Bytes>) -> T {
    value.and_then(|bytes| T::decode(bytes.clone()).ok()).unwrap_or_default()
}

pub(super) async fn read(task: &Task, texts: Vec<String>) -> Result<Vec<Option<Bytes>>> {
    Ok(partial_loss::read(task, keys(&texts)?).await?.into_iter().map(|read| read.value).collect())
}

pub(super) async fn split_by_value(
    task: &Task,
    ids: Vec<String>,
    key_of: impl Fn(&str) -> String,
) -> Result<Split> {
    let mut values = read(task, ids.iter().map(|id| key_of(id)).collect()).await?.into_iter();
    Ok(ids.into_iter().partition(|_| values.next().flatten().is_some()))
}

pub(super) async fn list(
    task: &Task,
    prefix: &str,
    (after, up_to): (&str, Option<&str>),
    keys_max: usize,
) -> Result<Listed> {
    if up_to.is_some_and(|up_to| up_to <= after) {
        return Ok((Vec::new(), None));
    }
    let after = (!after.is_empty()).then(|| key(&[prefix, after].concat())).transpose()?;
    let up_to = up_to.map(|up_to| key(&[prefix, up_to].concat())).transpose()?;
    let range = KeyRange { prefix: prefix.to_owned(), after, up_to };
    let (keys, next) = task.scan(None, range, keys_max, false).await?;
    let rest = |key: &Key| key.as_str().strip_prefix(prefix).unwrap_or_default().to_owned();
    Ok((keys.iter().map(|(key, _)| rest(key)).collect(), next.as_ref().map(rest)))
}

/// Lists the page behind `after`, and moves `after` on. It is `None` behind the last page.
pub(super) async fn next_page(
    task: &Task,
    prefix: &str,
    after: &mut Option<String>,
) -> Result<Vec<String>> {
    let (page, next) =
        list(task, prefix, (&after.take().unwrap_or_default(), None), MESSAGES_MAX).await?;
    *after = next;
    Ok(page)
}

pub(super) async fn put(
    task: &Task,
    txn: Option<&AttemptId>,
    writes: Vec<(String, NewValue)>,
) -> Result<()> {
    let writes = writes.into_iter().map(|(text, value)| Ok((key(&text)?, value)));
    task.put(txn, writes.collect::<Result<_>>()?).await.map(drop)
}

pub(super) async fn delete(task: &Task, keys: Vec<String>) -> Result<()> {
    put(task, None, keys.into_iter().map(|key| (key, NewValue::DELETION)).collect()).await
}
