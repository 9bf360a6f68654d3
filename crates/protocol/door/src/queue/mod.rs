//! The queue: messages that transactions emit, and the groups that consume them as queues.
//!
//! Everything is a key, so a message exists if and only if its transaction has committed:
//!
//! | key | value |
//! | --- | --- |
//! | `_aft.messages/TOPIC/ID` | the payload. [Ids](ids) sort by the time at which the message is due |
//! | `_aft.groups/TOPIC/GROUP` | none; the group exists while the key does |
//! | `_aft.groups/TOPIC.declared/GROUP` | the [`Declaration`](crate::records::Declaration) |
//! | `_aft.groups/.state/TOPIC/GROUP` | the [`GroupState`](crate::records::GroupState): consumers, and the messages that they hold |
//! | `_aft.groups/.state/TOPIC/GROUP/c/NAME` | a [`Consumer`](crate::records::Consumer) with a [record of its own](leases) |
//! | `_aft.groups/.state/TOPIC/GROUP/m/ID`, `…/k/KEY` | a lease record: the name of such a consumer |
//! | `_aft.groups/.state/TOPIC.paused/GROUP` | none; the group is paused while the key exists |
//! | `_aft.groups/.lost/TOPIC/GROUP/NUMBER` | a part of the [`LostReceipts`](crate::records::LostReceipts) |
//! | `_aft.acknowledged/TOPIC/ID/GROUP` | none; the group has handled the message |
//! | `_aft.acknowledged/TOPIC/ID/GROUP.deliveries` | the [`History`](crate::records::History) of a message that has come back |
//! | `_aft.acknowledged/TOPIC/ID/.deliveries` | the history that a dead letter has brought along |
//!
//! Topics and groups are escaped, so they have neither a dot nor a slash. The keys of a delayed message have `TOPIC.delayed` in
//! place of `TOPIC`.
//!
//! - `request` checks the steps of consumers and operators. `steps` has those of transactions.
//! - The requests of consumers wait in the `registry`. One `dispatcher` for each group serves a `batch` of them in a `round`.
//! - The round reads `records`, and takes candidates from the group's `source`. The `rules` decide, and the round commits one guarded
//!   `change`. `idle` spares the rounds of consumers that only wait, and the `keeper` renews leases for local processes.
//! - `removal` deletes the messages that all groups have handled. `partial_loss` has what a Redis cluster needs beyond that.
//! - `receipts` tells why a receipt is outdated.
//! - `inspection`, `topics`, `manage` and `dead_letters` serve operators.

mod batch;
mod change;
mod dead_letters;
mod dispatcher;
mod group;
mod idle;
mod ids;
mod inspection;
mod keeper;
mod leases;
mod manage;
mod partial_loss;
mod receipts;
mod records;
mod registry;
mod removal;
mod request;
mod round;
mod rules;
mod source;
mod steps;
mod topics;

use bytes::Bytes;
use prost::Message;

use crate::failure::{invalid, refused};
use crate::task::Task;
use aft_api::v1::{Failure, StepResult};
use aft_core::{Key, KeyRange};
use aft_node::NewValue;

use registry::Job;

pub(crate) use receipts::refuses_receipt;
pub(crate) use registry::Queues;
pub(crate) use request::Request;
pub(crate) use steps::Step;

/// The most messages in one request or result.
const MESSAGES_MAX: usize = 1_000;
const NS_PER_MS: u64 = 1_000_000;

pub(crate) async fn serve(task: &mut Task, request: &Request) -> Result<StepResult, Failure> {
    match request {
        Request::Consume(group, call) => {
            keeper::note_request(task, group, call);
            let result = dispatcher::ask(task, group, call).await?;
            if call.is_by_receipt() {
                task.restart_deadline();
                receipts::check_unacknowledged(task, group, &call.reports.failed).await?;
            }
            return Ok(result);
        }
        Request::Ungrouped { topic, start_after } => {
            return topics::without_group(task, topic, start_after).await;
        }
        Request::Groups { topic, start_after } => {
            return inspection::groups(task, topic, start_after).await;
        }
        Request::Peek(group, peek) => return inspection::peek(task, group, peek).await,
        Request::Redrive(group, redrive) => {
            return dead_letters::redrive(task, group, redrive).await;
        }
        Request::Manage(group, manage) => return manage::serve(task, group, manage).await,
        Request::Declare(group, declaration) => {
            let own = (group.key()?, Bytes::new().into());
            let declared = (group.declaration_key()?, value_of(declaration).into());
            task.put(None, vec![own, declared]).await?;
            task.state().queues.untidy.walk(&group.topic);
        }
        Request::Remove(group) => {
            let keys =
                [group.key()?, group.declaration_key()?, group.state_key()?, group.pause_key()?];
            task.put(None, keys.map(|key| (key, NewValue::DELETION)).into()).await?;
            removal::forget_group(task, group).await?;
        }
    }
    Ok(StepResult::default())
}

/// Does background work.
pub(crate) async fn run(task: Task, job: Job) {
    match job {
        Job::Dispatch(group) => dispatcher::run(task, group).await,
        Job::Tidy(topic) => removal::tidy(task, topic).await,
        Job::Keep(group, consumer) => keeper::run(task, group, consumer).await,
    }
}

fn key(parts: &[&str]) -> Result<Key, Failure> {
    Key::parse(&parts.concat()).map_err(|why| invalid("key", why))
}

fn value_of(record: &impl Message) -> Bytes {
    record.encode_to_vec().into()
}

/// A record, or its defaults if the key has no value.
fn record_in<T: Message + Default>(value: Option<&Bytes>) -> T {
    value.and_then(|bytes| T::decode(bytes.clone()).ok()).unwrap_or_default()
}

/// The time by which leases, pauses and delays end, in nanoseconds since the Unix epoch.
async fn time(task: &Task) -> Result<u64, Failure> {
    task.consult(|now, node| node.agreed_time(now)).await.map_err(|why| refused(&why))
}

/// One page of the keys below a prefix, without the prefix, and the text after which the next page begins.
async fn list(
    task: &Task,
    prefix: &str,
    after: &str,
    keys_max: usize,
) -> Result<(Vec<String>, Option<String>), Failure> {
    list_up_to(task, prefix, after, None, keys_max).await
}

async fn list_up_to(
    task: &Task,
    prefix: &str,
    after: &str,
    up_to: Option<&str>,
    keys_max: usize,
) -> Result<(Vec<String>, Option<String>), Failure> {
    if up_to.is_some_and(|up_to| up_to <= after) {
        return Ok((Vec::new(), None));
    }
    let after = (!after.is_empty()).then(|| key(&[prefix, after])).transpose()?;
    let up_to = up_to.map(|up_to| key(&[prefix, up_to])).transpose()?;
    let range = KeyRange { prefix: prefix.to_owned(), after, up_to };
    let (keys, next) = task.scan(None, range, keys_max, false).await?;
    let rest = |key: &Key| key.as_str().strip_prefix(prefix).unwrap_or_default().to_owned();
    Ok((keys.iter().map(|(key, _)| rest(key)).collect(), next.as_ref().map(rest)))
}

/// Splits ids into those whose key has a value, and the others.
async fn split_by_value(
    task: &Task,
    ids: Vec<String>,
    key_of: impl Fn(&str) -> Result<Key, Failure>,
) -> Result<(Vec<String>, Vec<String>), Failure> {
    let keys = ids.iter().map(|id| key_of(id)).collect::<Result<_, _>>()?;
    let mut reads = partial_loss::read(task, keys).await?.into_iter();
    Ok(ids.into_iter().partition(|_| reads.next().is_some_and(|read| read.value.is_some())))
}
