//! The outbox: messages that transactions emit, and the groups that consume them.
//!
//! Everything is a key, so a message exists if and only if its transaction has committed:
//!
//! | key | value |
//! | --- | --- |
//! | `_aft.messages/TOPIC/ID` | the payload. Ids sort by the time of the emit |
//! | `_aft.groups/TOPIC/GROUP` | none; the group exists while the key does |
//! | `_aft.groups/TOPIC.declared/GROUP` | the [`Declaration`] |
//! | `_aft.acknowledged/TOPIC/ID/GROUP` | none; the group has handled the message |
//! | `_aft.acknowledged/TOPIC/ID/GROUP.deliveries` | how often the group got the message, if it has a limit |
//!
//! Topics and groups are escaped, so they have neither a dot nor a slash. `receive` hands messages out, `removal` deletes those
//! that all groups have handled, and `topics` lets both wait.

mod receive;
mod removal;
mod topics;

use std::time::Duration;

use prost::Message;

use crate::failure::{invalid, too_large};
use crate::records::Declaration;
use crate::task::Task;
use crate::{Caller, plan};
use aft_api::ids::escaped;
use aft_api::reserved::{ACKNOWLEDGED, GROUPS, MESSAGES};
use aft_api::v1::step::Step as Sent;
use aft_api::v1::{self, Failure, StepResult};
use aft_core::key::KEY_BYTES_MAX;
use aft_core::{Key, KeyRange};
use aft_node::NewValue;

pub(crate) use removal::tidy;
pub(crate) use topics::Topics;

/// The most messages in one request or result.
const MESSAGES_MAX: usize = 1_000;

/// A request of a consumer that is valid and allowed.
pub(crate) struct Request {
    group: Group,
    asked: Asked,
}

enum Asked {
    Receive { acknowledge: Vec<String>, limit: usize, start_after: String, wait: Duration },
    Declare(Declaration),
    Remove,
}

/// A group of a topic, with both names escaped.
struct Group {
    topic: String,
    name: String,
}

impl Request {
    /// Takes the step of a consumer out of a request, if it has one.
    pub(crate) fn take(
        steps: &mut Vec<v1::Step>,
        caller: &Caller,
    ) -> Result<Option<Self>, Failure> {
        let is_consumer =
            |step: &v1::Step| matches!(step.step, Some(Sent::Receive(_) | Sent::Declare(_)));
        if !steps.iter().any(is_consumer) {
            return Ok(None);
        }
        match steps.pop().filter(|_| steps.is_empty()).and_then(|step| step.step) {
            Some(Sent::Receive(receive)) => Self::receive(receive, caller).map(Some),
            Some(Sent::Declare(declare)) => Self::declare(&declare, caller).map(Some),
            _ => Err(invalid("request", "receive and declare are the only step of their request")),
        }
    }

    fn receive(receive: v1::Receive, caller: &Caller) -> Result<Self, Failure> {
        let v1::Receive { topic, group, acknowledge, limit, start_after, wait_ms } = receive;
        let limit = usize::try_from(limit).unwrap_or(usize::MAX);
        if limit.max(acknowledge.len()) > MESSAGES_MAX {
            let why = format!("a request takes or acknowledges at most {MESSAGES_MAX} messages");
            return Err(too_large("too_many_messages", why));
        }
        if acknowledge.iter().any(|id| id.is_empty() || id.contains('/')) {
            return Err(invalid("message_id", "acknowledge takes the ids of received messages"));
        }
        let asked = Asked::Receive { acknowledge, limit, start_after, wait: plan::wait(wait_ms)? };
        Ok(Self { group: Group::of(&topic, &group, caller)?, asked })
    }

    fn declare(declare: &v1::Declare, caller: &Caller) -> Result<Self, Failure> {
        let group = Group::of(&declare.topic, &declare.group, caller)?;
        let (deliveries_max, dead) = (declare.deliveries_max, &declare.dead_letter_topic);
        let refused = |why| Err(invalid("dead_letter", why));
        let asked = match (deliveries_max, dead.is_empty(), declare.removes) {
            (0, true, true) => Asked::Remove,
            (0, true, false) => Asked::Declare(Declaration::default()),
            (_, _, true) => return refused("the removal of a group takes no settings"),
            (0, ..) | (_, true, _) => {
                return refused("a limit of deliveries and a dead-letter topic need each other");
            }
            _ if *dead == declare.topic => {
                return refused("a topic is not its own dead-letter topic");
            }
            _ => {
                messages_of(dead, caller)?;
                Asked::Declare(Declaration { deliveries_max, dead_letter_topic: escaped(dead) })
            }
        };
        Ok(Self { group, asked })
    }
}

impl Group {
    fn of(topic: &str, name: &str, caller: &Caller) -> Result<Self, Failure> {
        messages_of(topic, caller)?;
        Ok(Self { topic: escaped(topic), name: checked(name, "group")? })
    }

    fn key(&self) -> Result<Key, Failure> {
        key(&[GROUPS, &self.topic, "/", &self.name])
    }

    fn declaration_key(&self) -> Result<Key, Failure> {
        key(&[GROUPS, &self.topic, ".declared/", &self.name])
    }

    fn deliveries_key(&self, id: &str) -> Result<Key, Failure> {
        key(&[ACKNOWLEDGED, &self.topic, "/", id, "/", &self.name, ".deliveries"])
    }
}

fn message_key(topic: &str, id: &str) -> Result<Key, Failure> {
    key(&[MESSAGES, topic, "/", id])
}

fn acknowledgement_key(topic: &str, id: &str, group: &str) -> Result<Key, Failure> {
    key(&[ACKNOWLEDGED, topic, "/", id, "/", group])
}

pub(crate) fn key(parts: &[&str]) -> Result<Key, Failure> {
    Key::parse(&parts.concat()).map_err(|why| invalid("key", why))
}

/// The prefix of a topic's messages. The right to write these keys is the right to emit and to consume.
pub(crate) fn messages_of(topic: &str, caller: &Caller) -> Result<String, Failure> {
    let prefix = format!("{MESSAGES}{}/", checked(topic, "topic")?);
    caller.may_write(&prefix).map(|()| prefix)
}

/// Escapes the name of a topic or group. Two names and an id must fit into a key.
fn checked(name: &str, what: &str) -> Result<String, Failure> {
    const BYTES_MAX: usize = KEY_BYTES_MAX / 16;
    if name.is_empty() || name.len() > BYTES_MAX {
        let why = format!("the {what} must not be empty, and has at most {BYTES_MAX} bytes");
        return Err(invalid(what, why));
    }
    Ok(escaped(name))
}

pub(crate) async fn serve(task: &mut Task, request: &Request) -> Result<StepResult, Failure> {
    let group = &request.group;
    let (own, declared) = (group.key()?, group.declaration_key()?);
    match &request.asked {
        Asked::Receive { acknowledge, limit, start_after, wait } => {
            let consumer = receive::Consumer::join(task, group).await?;
            consumer.acknowledge(task, acknowledge).await?;
            return consumer.receive(task, *limit, start_after, *wait).await;
        }
        Asked::Declare(declaration) => {
            removal::look_for_leftovers(task, &group.topic).await?;
            let declaration = bytes::Bytes::from(declaration.encode_to_vec());
            task.put(None, vec![(own, bytes::Bytes::new().into()), (declared, declaration.into())])
                .await?;
        }
        Asked::Remove => {
            task.put(None, vec![(own, NewValue::DELETION), (declared, NewValue::DELETION)]).await?;
            removal::forget_group(task, group).await?;
        }
    }
    Ok(StepResult::default())
}

/// One page of the keys below a prefix, without the prefix, and the text after which the next page begins.
async fn list(
    task: &Task,
    prefix: &str,
    after: &str,
    keys_max: usize,
) -> Result<(Vec<String>, Option<String>), Failure> {
    let after = (!after.is_empty()).then(|| key(&[prefix, after])).transpose()?;
    let range = KeyRange { prefix: prefix.to_owned(), after, up_to: None };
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
    let mut reads = task.get(None, keys).await?.into_iter();
    Ok(ids.into_iter().partition(|_| reads.next().is_some_and(|read| read.value.is_some())))
}
