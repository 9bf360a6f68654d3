//! Tells a receipt that its consumer has lost from one that the consumer has acknowledged.
//!
//! A program may pass over the first, because another delivery does the work. After the second, no delivery does. A handled message
//! leaves no key that could tell the two apart, so the group notes the rare kind: its lost receipts. A receipt that the group has
//! forgotten counts as acknowledged, which is the error that hides no loss.

use std::collections::BTreeMap;

use xxhash_rust::xxh3::xxh3_64;

use super::access::{Context, Result, read, record_in, value_of};
use super::change::Change;
use super::group::Receipt;
use super::records::Reads;
use crate::failure::{invalid, mismatch};
use crate::records::{GroupState, LostReceipts};
use aft_api::ErrorCode;
use aft_api::v1::Failure;
use aft_core::abbreviated;
use aft_node::NewValue;
use aft_storage::queue::Group;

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
    pub(super) fn lost(&self) -> Failure {
        let id = abbreviated(&self.id);
        let why = format!(
            "the consumer has lost the message {id}: it is taken over, handled or cancelled"
        );
        Failure::new(ErrorCode::PreconditionFailed, MESSAGE_LOST, why)
    }

    fn digest(&self) -> u32 {
        (xxh3_64(format!("{}.{}", self.number, self.id).as_bytes()) >> 32) as u32
    }

    fn lost_key(&self, group: &Group) -> String {
        format!("{}{}", group.lost_prefix(), self.digest() % PARTS)
    }
}

/// Adds lost receipts to the commit of the round that ends their deliveries.
pub(super) async fn note_lost(
    reads: &mut Reads<'_>,
    lost: &[Receipt],
    change: &mut Change,
) -> Result<()> {
    let mut parts: BTreeMap<String, Vec<u32>> = BTreeMap::new();
    for receipt in lost {
        parts.entry(receipt.lost_key(reads.cx.group)).or_default().push(receipt.digest());
    }
    let lifetime = reads.records.lifetime(&reads.cx.task.shared.node);
    let values = reads.tries.read(parts.keys().cloned().collect()).await?;
    for ((key, digests), stored) in parts.into_iter().zip(values) {
        let mut lost: LostReceipts = record_in(stored.value.as_ref());
        lost.digests.extend(digests);
        lost.digests.drain(..lost.digests.len().saturating_sub(PART_MAX));
        change.guard(key.clone(), stored.value);
        change.write(key, NewValue { value: value_of(&lost), lifetime });
    }
    Ok(())
}

impl Context<'_> {
    /// The failure of an Ack with an outdated receipt.
    pub(super) async fn refusal_of(self, receipt: &Receipt) -> Result<Failure> {
        self.check_unacknowledged(std::slice::from_ref(receipt)).await?;
        Ok(receipt.lost())
    }

    /// Fails if a consumer has acknowledged one of these deliveries, and has let it go.
    pub(super) async fn check_unacknowledged(self, receipts: &[Receipt]) -> Result<()> {
        for receipt in receipts {
            if !self.is_acknowledged(receipt).await? {
                continue;
            }
            // This node may not have heard of the round that ended the delivery.
            self.task.refresh().await?;
            if self.is_acknowledged(receipt).await? {
                let id = abbreviated(&receipt.id);
                let why = format!(
                    "the consumer has acknowledged the message {id} already, so the message does not come again. A loop \
                     acknowledges a message when it asks for the next one: for a pool or a batch, turn auto_ack off"
                );
                return Err(invalid(MESSAGE_ACKNOWLEDGED, why));
            }
        }
        Ok(())
    }

    async fn is_acknowledged(self, receipt: &Receipt) -> Result<bool> {
        let (group, id) = (self.group, &receipt.id);
        // One round moves a receipt from its holder to the lost ones. So the holder is read first, and no receipt is missed in both.
        let holder = self.holder_of(id).await?;
        let mut keys = vec![group.state_key(), group.declaration_key(), receipt.lost_key(group)];
        keys.extend([group.acknowledgement_key(id), group.message_key(id)]);
        let values = read(self.task, keys).await?;
        let [state, declared, lost, handled, message] = &values[..] else { return Err(mismatch()) };
        // A group that was removed has lost all its deliveries.
        let is_removed = state.is_none() && declared.is_none();
        if handled.is_none() && message.is_some() || is_removed {
            return Ok(false);
        }
        let state: GroupState = record_in(state.as_ref());
        let is_held = state.consumers.iter().chain(&holder).any(|one| one.holds(receipt));
        let lost: LostReceipts = record_in(lost.as_ref());
        Ok(!is_held && !lost.digests.contains(&receipt.digest()))
    }
}
