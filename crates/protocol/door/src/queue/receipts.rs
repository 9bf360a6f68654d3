//! Tells a receipt that its consumer has lost from one that the consumer has acknowledged.
//!
//! A program may pass over the first, because another delivery does the work. After the second, no delivery does. A handled message
//! leaves no key that could tell the two apart, so the group notes the rare kind: its lost receipts. A receipt that the group has
//! forgotten counts as acknowledged, which is the error that hides no loss.

use std::collections::BTreeMap;

use xxhash_rust::xxh3::xxh3_64;

use super::change::{Change, Tries};
use super::group::{GROUP_LIFETIME, Group, Receipt, message_key};
use super::{key, partial_loss, record_in, value_of};
use crate::failure::{invalid, mismatch};
use crate::records::{GroupState, LostReceipts};
use crate::task::Task;
use aft_api::ErrorCode;
use aft_api::v1::Failure;
use aft_core::{Key, abbreviated};
use aft_node::{Lifetime, NewValue};

const MESSAGE_LOST: &str = "message_lost";
const MESSAGE_ACKNOWLEDGED: &str = "message_acknowledged";
/// A group keeps its lost receipts in this number of keys, so that workers that fail at the same time rarely meet.
const PARTS: u32 = 64;
/// The most lost receipts in one of them.
const PART_MAX: usize = 64;

/// Whether a failure says that a receipt is outdated.
pub(crate) fn refuses_receipt(failure: &Failure) -> bool {
    [MESSAGE_LOST, MESSAGE_ACKNOWLEDGED].contains(&failure.reason.as_str())
}

impl Receipt {
    fn digest(&self) -> u32 {
        (xxh3_64(format!("{}.{}", self.number, self.id).as_bytes()) >> 32) as u32
    }

    fn lost_key(&self, group: &Group) -> Result<Key, Failure> {
        key(&[&group.lost_prefix(), &(self.digest() % PARTS).to_string()])
    }

    /// The failure of an Ack with this outdated receipt.
    pub(super) async fn refusal(&self, task: &Task, group: &Group) -> Result<Failure, Failure> {
        check_unacknowledged(task, group, std::slice::from_ref(self)).await?;
        let why = format!(
            "the consumer has lost the message {}: it is taken over, handled or cancelled",
            abbreviated(&self.id)
        );
        Ok(Failure::new(ErrorCode::PreconditionFailed, MESSAGE_LOST, why))
    }
}

/// Adds lost receipts to the commit of the round that ends their deliveries.
pub(super) async fn note_lost(
    task: &Task,
    group: &Group,
    receipts: &[Receipt],
    change: &mut Change,
    tries: &mut Tries,
) -> Result<(), Failure> {
    let mut parts: BTreeMap<Key, Vec<u32>> = BTreeMap::new();
    for receipt in receipts {
        parts.entry(receipt.lost_key(group)?).or_default().push(receipt.digest());
    }
    let reads = tries.read(task, parts.keys().cloned().collect()).await?;
    for ((key, digests), stored) in parts.into_iter().zip(reads) {
        let mut lost: LostReceipts = record_in(stored.value.as_ref());
        lost.digests.extend(digests);
        lost.digests.drain(..lost.digests.len().saturating_sub(PART_MAX));
        change.guard(key.clone(), stored.value);
        let lifetime = Lifetime::For(GROUP_LIFETIME);
        change.write(key, NewValue { value: value_of(&lost), lifetime });
    }
    Ok(())
}

/// Fails if a consumer has acknowledged one of these deliveries, and has let it go.
pub(super) async fn check_unacknowledged(
    task: &Task,
    group: &Group,
    receipts: &[Receipt],
) -> Result<(), Failure> {
    for receipt in receipts {
        if !is_acknowledged(task, group, receipt).await? {
            continue;
        }
        // This node may not have heard of the round that ended the delivery.
        task.refresh().await?;
        if is_acknowledged(task, group, receipt).await? {
            let why = format!(
                "the consumer has acknowledged the message {} already, so the message does not come again. A loop \
                 acknowledges a message when it asks for the next one: for a pool or a batch, turn auto_ack off",
                abbreviated(&receipt.id)
            );
            return Err(invalid(MESSAGE_ACKNOWLEDGED, why));
        }
    }
    Ok(())
}

async fn is_acknowledged(task: &Task, group: &Group, receipt: &Receipt) -> Result<bool, Failure> {
    let id = &receipt.id;
    // One round moves a receipt from its holder to the lost ones. So the holder is read first, and no receipt is missed in both.
    let holder = group.holder_of(task, id).await?;
    let of_group = [group.state_key()?, group.declaration_key()?, receipt.lost_key(group)?];
    let of_message = [group.acknowledgement_key(id)?, message_key(&group.topic, id)?];
    let reads = partial_loss::read(task, [&of_group[..], &of_message].concat()).await?;
    let [state, declared, lost, acknowledgement, message] = &reads[..] else {
        return Err(mismatch());
    };
    let is_open = acknowledgement.value.is_none() && message.value.is_some();
    // A group that was removed has lost all its deliveries.
    let is_removed = state.value.is_none() && declared.value.is_none();
    if is_open || is_removed {
        return Ok(false);
    }
    let state: GroupState = record_in(state.value.as_ref());
    let mut consumers = state.consumers.iter().chain(&holder);
    let is_held = consumers.any(|consumer| consumer.place_of(receipt).is_some());
    let lost: LostReceipts = record_in(lost.value.as_ref());
    Ok(!is_held && !lost.digests.contains(&receipt.digest()))
}
