//! The rights of a caller to topics. The right to write the keys of a topic's messages is the right to emit and to consume.

use crate::Caller;
use crate::failure::invalid;
use aft_api::ids::escaped;
use aft_api::v1::Failure;
use aft_core::key::KEY_BYTES_MAX;
use aft_storage::queue::{Group, messages_of};

/// Two names and an id must fit into a key.
const TOPIC_BYTES_MAX: usize = KEY_BYTES_MAX / 16;

impl Caller {
    /// The escaped topic, if the caller may emit to it.
    pub(crate) fn writable_topic(&self, topic: &str) -> Result<String, Failure> {
        let topic = checked(topic, "topic")?;
        self.may_write(&messages_of(&topic, "")).map(|()| topic)
    }

    pub(crate) fn readable_topic(&self, topic: &str) -> Result<String, Failure> {
        let topic = checked(topic, "topic")?;
        self.may_read(&messages_of(&topic, "")).map(|()| topic)
    }

    pub(crate) fn writable_group(&self, topic: &str, name: &str) -> Result<Group, Failure> {
        Ok(Group::new(&self.writable_topic(topic)?, &checked(name, "group")?))
    }

    pub(crate) fn readable_group(&self, topic: &str, name: &str) -> Result<Group, Failure> {
        Ok(Group::new(&self.readable_topic(topic)?, &checked(name, "group")?))
    }
}

/// Checks the right to a group's dead-letter topic. The caller has not named that topic, so the refusal does not either.
pub(crate) fn hiding_topic(right: Result<(), Failure>) -> Result<(), Failure> {
    let why = "the token gives no right to the dead-letter topic of this group";
    right.map_err(|failure| Failure::new(failure.error_code(), &failure.reason, why))
}

/// Escapes the name of a topic or group.
fn checked(name: &str, what: &str) -> Result<String, Failure> {
    if name.is_empty() || name.len() > TOPIC_BYTES_MAX {
        let why = format!("the {what} must not be empty, and has at most {TOPIC_BYTES_MAX} bytes");
        return Err(invalid(what, why));
    }
    Ok(escaped(name))
}
