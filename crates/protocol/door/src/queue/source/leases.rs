//! Who holds a message of a shared group, on a store with ready lists.
//!
//! There, each consumer has a record of its own, so consumers on different nodes change no common key. A *lease record* names the
//! consumer that has a message, or its ordering key. It exists exactly while that consumer's record has the delivery,
//! because one commit changes both.

use bytes::Bytes;

use crate::queue::MESSAGES_MAX;
use crate::queue::access::{Context, Result, key, record_in};
use crate::records::Consumer;
use aft_api::ids::escaped;
use aft_core::KeyRange;
use aft_storage::queue::{CONSUMER, Group};

/// A listing of records ends after this number of pages.
const PAGES_MAX: usize = 8;

pub(in crate::queue) fn consumer_key(group: &Group, name: &str) -> String {
    group.hold_key(CONSUMER) + &escaped(name)
}

impl Context<'_> {
    /// The consumer with a record of its own that holds a message, or its ordering key.
    pub(in crate::queue) async fn holder_of(self, id: &str) -> Result<Option<Consumer>> {
        if !self.task.shared.node.has_ready_lists() {
            return Ok(None);
        }
        let lease = self.task.get_one(None, key(&self.group.lease_key(id))?).await?;
        let Some(name) = lease.value.as_ref().map(holder_in) else { return Ok(None) };
        let record = self.task.get_one(None, key(&consumer_key(self.group, &name))?).await?;
        Ok(record.value.map(|value| record_in(Some(&value))))
    }

    /// The consumers that have records of their own.
    pub(in crate::queue) async fn holders(self) -> Result<Vec<Consumer>> {
        let mut consumers: Vec<Consumer> = Vec::new();
        let mut range = KeyRange { prefix: self.group.hold_key(CONSUMER), ..KeyRange::default() };
        for _ in (0..PAGES_MAX).filter(|_| self.task.shared.node.has_ready_lists()) {
            let (page, next) = self.task.scan(None, range.clone(), MESSAGES_MAX, true).await?;
            consumers.extend(page.iter().map(|(_, it)| record_in::<Consumer>(it.value.as_ref())));
            let Some(next) = next else { break };
            range.after = Some(next);
        }
        Ok(consumers)
    }
}

/// The name of the consumer in the value of a lease record.
pub(in crate::queue) fn holder_in(lease: &Bytes) -> String {
    String::from_utf8_lossy(lease).into_owned()
}
