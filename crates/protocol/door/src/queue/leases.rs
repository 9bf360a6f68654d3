//! Who holds a message of a shared group, on a store with ready lists.
//!
//! There, each consumer has a record of its own, so consumers on different nodes change no common key. A *lease record* names the
//! consumer that has a message, or its ordering key. It exists exactly while that consumer's record has the delivery,
//! because one commit changes both.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::group::Group;
use super::source::has_lease_records;
use super::{MESSAGES_MAX, ids, key, record_in};
use crate::records::Consumer;
use crate::task::Task;
use aft_api::ids::escaped;
use aft_api::reserved::GROUPS;
use aft_api::v1::Failure;
use aft_core::{Key, KeyRange};
use aft_storage::ready::{LANE_HOLD, MESSAGE_HOLD, STATES};

/// Begins the name of a consumer's record.
const CONSUMER: &str = "c/";
/// A listing of records ends after this number of pages.
const PAGES_MAX: usize = 8;

impl Group {
    /// The prefix of the records of consumers and leases.
    pub(super) fn holders_prefix(&self) -> String {
        [GROUPS, STATES, &self.topic, "/", &self.name, "/"].concat()
    }

    pub(super) fn consumer_key(&self, name: &str) -> Result<Key, Failure> {
        key(&[&self.holders_prefix(), CONSUMER, &escaped(name)])
    }

    /// All messages with one key have one lease record. So no consumer gets a message that commits late, while a later one is held.
    pub(super) fn lease_key(&self, id: &str) -> Result<Key, Failure> {
        let (kind, name) = ids::ordering_key(id).map_or((MESSAGE_HOLD, id), |key| (LANE_HOLD, key));
        key(&[&self.holders_prefix(), kind, name])
    }

    /// The lease records that these consumers have, each with the consumer's name and the message.
    pub(super) fn leases_of<'a>(
        &self,
        consumers: &'a [Consumer],
    ) -> Result<BTreeMap<Key, (&'a str, &'a str)>, Failure> {
        let mut leases = BTreeMap::new();
        for consumer in consumers {
            for held in &consumer.held {
                let id = held.message_id.as_str();
                leases.insert(self.lease_key(id)?, (consumer.name.as_str(), id));
            }
        }
        Ok(leases)
    }

    /// The consumer with a record of its own that holds a message, or its ordering key.
    pub(super) async fn holder_of(
        &self,
        task: &Task,
        id: &str,
    ) -> Result<Option<Consumer>, Failure> {
        if !has_lease_records(task) {
            return Ok(None);
        }
        let lease = task.get_one(None, self.lease_key(id)?).await?;
        let Some(name) = lease.value.as_ref().map(holder_in) else { return Ok(None) };
        let record = task.get_one(None, self.consumer_key(&name)?).await?;
        Ok(record.value.map(|value| record_in(Some(&value))))
    }

    /// The consumers that have records of their own.
    pub(super) async fn holders(&self, task: &Task) -> Result<Vec<Consumer>, Failure> {
        let mut consumers = Vec::new();
        if !has_lease_records(task) {
            return Ok(consumers);
        }
        let mut range =
            KeyRange { prefix: self.holders_prefix() + CONSUMER, ..KeyRange::default() };
        for _ in 0..PAGES_MAX {
            let (page, next) = task.scan(None, range.clone(), MESSAGES_MAX, true).await?;
            consumers
                .extend(page.iter().map(|(_, read)| record_in::<Consumer>(read.value.as_ref())));
            range.after = next;
            if range.after.is_none() {
                break;
            }
        }
        Ok(consumers)
    }
}

/// The name of the consumer in the value of a lease record.
pub(super) fn holder_in(lease: &Bytes) -> String {
    String::from_utf8_lossy(lease).into_owned()
}
