//! Tells a receipt that its consumer has lost from one that the consumer has acknowledged.
//!
//! A program may pass over the first, because another delivery does the work. After the second, no delivery does. A handled message
//! leaves no key that could tell the two apart, so the group notes the rare kind: its lost receipts. A receipt that the group has
//! forgotten counts as acknowledged, which is the error that hides no loss.

use xxhash_rust::xxh3::xxh3_64;

use super::change::Change;
use super::group::{GROUP_LIFETIME, Group, Receipt, message_key};
use super::{partial_loss, record_in, value_of};
use crate::failure::{invalid, mismatch};
use crate::records::{GroupState, LostReceipts};
use crate::task::Task;
use aft_api::ErrorCode;
use aft_api::v1::Failure;
use aft_core::abbreviated;
use aft_node::{Lifetime, NewValue};

const MESSAGE_LOST: &str = "message_lost";
const MESSAGE_ACKNOWLEDGED: &str = "message_acknowledged";
/// The most lost receipts that a group remembers.
const LOST_MAX: usize = 2_048;

/// Whether a failure says that a receipt is outdated.
pub(crate) fn refuses_receipt(failure: &Failure) -> bool {
    [MESSAGE_LOST, MESSAGE_ACKNOWLEDGED].contains(&failure.reason.as_str())
}

impl Receipt {
    fn digest(&self) -> u32 {
        (xxh3_64(format!("{}.{}", self.number, self.id).as_bytes()) >> 32) as u32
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
) -> Result<(), Failure> {
    if receipts.is_empty() {
        return Ok(());
    }
    let stored =
        partial_loss::read(task, vec![group.lost_key()?]).await?.pop().and_then(|read| read.value);
    let mut lost: LostReceipts = record_in(stored.as_ref());
    lost.digests.extend(receipts.iter().map(Receipt::digest));
    lost.digests.drain(..lost.digests.len().saturating_sub(LOST_MAX));
    change.guard(group.lost_key()?, stored);
    let lifetime = Lifetime::For(GROUP_LIFETIME);
    change.write(group.lost_key()?, NewValue { value: value_of(&lost), lifetime });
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
    let of_group = [group.state_key()?, group.lost_key()?];
    let of_message = [group.acknowledgement_key(id)?, message_key(&group.topic, id)?];
    let reads = partial_loss::read(task, [of_group, of_message].concat()).await?;
    let [state, lost, acknowledgement, message] = &reads[..] else { return Err(mismatch()) };
    let is_open = acknowledgement.value.is_none() && message.value.is_some();
    // A group that was removed has lost all its deliveries.
    if is_open || state.value.is_none() {
        return Ok(false);
    }
    let state: GroupState = record_in(state.value.as_ref());
    let is_held = state.consumers.iter().any(|consumer| consumer.place_of(receipt).is_some());
    let lost: LostReceipts = record_in(lost.value.as_ref());
    Ok(!is_held && !lost.digests.contains(&receipt.digest()))
}
