//! The steps of the queue that are parts of transactions: emit, cancel and ack.

use bytes::Bytes;

use super::NS_PER_MS;
use super::access::{Context, Result, delete, key, keys};
use super::cancel::{Cancel, is_cancelled, mark_of};
use super::group::Receipt;
use super::ids::{self, Tags};
use crate::Caller;
use crate::failure::{invalid, mismatch, refused, require_guards};
use crate::records::History;
use crate::task::Task;
use aft_api::v1::{self, StepResult};
use aft_core::{AttemptId, Key};
use aft_node::{Demands, NewValue, ReadValue, Refusal, ValueSource};
use aft_storage::GuardSupport;
use aft_storage::queue::{Group, causes_key, message_key, messages_of};

const EMIT_KEY_BYTES_MAX: usize = 128;
const DELAY_MS_MAX: u64 = 366 * 86_400_000;

pub(crate) enum Step {
    /// The topic is escaped, and the key is encoded.
    Emit(v1::Emit),
    Cancel(Cancel),
    Ack(Ack),
}

pub(crate) struct Ack {
    group: Group,
    receipt: Receipt,
}

impl Step {
    pub(crate) fn emit(emit: v1::Emit, caller: &Caller) -> Result<Self> {
        let topic = caller.writable_topic(&emit.topic)?;
        if emit.key.len() > EMIT_KEY_BYTES_MAX {
            let why = format!("the key of a message has at most {EMIT_KEY_BYTES_MAX} bytes");
            return Err(invalid("key", why));
        }
        if emit.delay_ms > 0 && emit.at_ms > 0 {
            return Err(invalid("delay", "a message has delay_ms or at_ms, and not both"));
        }
        check_delay(emit.delay_ms)?;
        Ok(Self::Emit(v1::Emit { topic, key: ids::encoded_key(&emit.key), ..emit }))
    }

    pub(crate) fn cancel(cancel: &v1::Cancel, caller: &Caller) -> Result<Self> {
        Cancel::checked(cancel, caller).map(Self::Cancel)
    }

    pub(crate) fn ack(ack: &v1::Ack, caller: &Caller, guards: GuardSupport) -> Result<Self> {
        let group = caller.writable_group(&ack.topic, &ack.group)?;
        require_guards(guards, "an ack in a transaction")?;
        Ok(Self::Ack(Ack { receipt: Receipt::parse(&group, &ack.receipt)?, group }))
    }

    /// Whether the step only writes. Otherwise the commit must be update-atomic.
    pub(crate) fn is_blind(&self) -> bool {
        !matches!(self, Self::Ack(_))
    }

    /// A few words that name the step in a refusal, and the text that they are about.
    pub(crate) fn summary(&self) -> (&'static str, String) {
        match self {
            Self::Emit(emit) => ("a message below", messages_of(&emit.topic, "")),
            Self::Cancel(cancel) => ("the cancellation of", cancel.key.to_string()),
            Self::Ack(ack) => ("the acknowledgement of", ack.receipt.id.clone()),
        }
    }

    /// Takes the step, and adds what it writes to `writes`.
    pub(crate) async fn take(
        &self,
        task: &Task,
        txn: Option<&AttemptId>,
        writes: &mut Vec<(Key, NewValue)>,
    ) -> Result<StepResult> {
        let mut result = StepResult::default();
        match self {
            Self::Emit(emit) => {
                let ordering_key = Some(emit.key.as_str()).filter(|key| !key.is_empty());
                let tags =
                    Tags { due_ns: due_ns(task, emit).await?, ordering_key, ..Tags::default() };
                result.message_id = ids::new_id(task, &tags).await;
                let key = key(&message_key(&emit.topic, &result.message_id))?;
                let new = key.clone();
                task.consult(move |_, node| node.note_new_key(new)).await;
                writes.push((key, emit.payload.clone().into()));
            }
            Self::Cancel(cancel) => writes.extend(Box::pin(cancel.writes(task, txn)).await?),
            Self::Ack(ack) => {
                writes.extend(Box::pin(ack.take(task, txn.ok_or_else(mismatch)?)).await?);
            }
        }
        Ok(result)
    }
}

fn check_delay(delay_ms: u64) -> Result<()> {
    if delay_ms > DELAY_MS_MAX {
        let why = format!("the message is due in {delay_ms} ms; at most 366 days are allowed");
        return Err(invalid("delay", why));
    }
    Ok(())
}

/// `None` for a message without a delay.
async fn due_ns(task: &Task, emit: &v1::Emit) -> Result<Option<u64>> {
    if emit.delay_ms == 0 && emit.at_ms == 0 {
        return Ok(None);
    }
    let now_ns = task.time().await?;
    check_delay(emit.at_ms.saturating_sub(now_ns / NS_PER_MS))?;
    let delayed_ns = now_ns.saturating_add(emit.delay_ms * NS_PER_MS);
    Ok(Some(emit.at_ms.saturating_mul(NS_PER_MS).max(delayed_ns)))
}

impl Ack {
    /// Reads and writes the acknowledgement and the history, so the commit guards both. Each other end of the delivery writes one
    /// of them. A renewal of the lease writes neither.
    async fn take(&self, task: &Task, txn: &AttemptId) -> Result<[(Key, NewValue); 2]> {
        let (group, id) = (&self.group, &self.receipt.id);
        let keys =
            keys(&[group.acknowledgement_key(id), group.history_key(id), group.message_key(id)])?;
        let [acknowledgement, history, message] =
            keys.clone().try_into().map_err(|_| mismatch())?;
        let reads = task.get(Some(txn), keys.clone()).await?;
        if !self.is_held(&reads) {
            // Another node may have made the delivery, or earlier reads may bind the attempt to older versions.
            task.refresh().await?;
            return Err(match self.is_held(&task.get(None, keys).await?) {
                true if reads.last().is_some_and(|read| read.source == ValueSource::OwnWrite) => {
                    invalid(
                        "receipt",
                        "this transaction has cancelled the message: call ack before cancel",
                    )
                }
                true => refused(&Refusal::Conflict(message)),
                false => Context { task, group }.refusal_of(&self.receipt).await?,
            });
        }
        // A cancellation writes only the message. And once a handled message has left the store, the other two keys are missing again.
        let guarded = std::iter::once(message).chain(self.missing_mark(task, txn).await?).collect();
        let txn = txn.clone();
        let demands = Demands { guarded, ..Demands::default() };
        task.consult(move |_, node| drop(node.demand(&txn, demands))).await;
        Ok([(acknowledgement, Bytes::new().into()), (history, NewValue::DELETION)])
    }

    /// The key of the mark that the cancellation of a moved message would write. Fails if another transaction has written it.
    async fn missing_mark(&self, task: &Task, txn: &AttemptId) -> Result<Option<Key>> {
        let Some(mark) = mark_of(&self.receipt.id) else { return Ok(None) };
        let mark = key(&mark)?;
        match task.get_one(Some(txn), mark.clone()).await? {
            ReadValue { source: ValueSource::OwnWrite, .. }
                if !is_cancelled(task, &self.receipt.id).await? =>
            {
                Ok(None)
            }
            ReadValue { value: None, .. } => Ok(Some(mark)),
            _ => {
                // The copy would come again, and hold up the later messages of its key.
                let id = &self.receipt.id;
                delete(task, vec![self.group.message_key(id), causes_key(&self.group.topic, id)])
                    .await?;
                Err(self.receipt.lost())
            }
        }
    }

    fn is_held(&self, reads: &[ReadValue]) -> bool {
        let [acknowledgement, history, message] = reads else { return false };
        if acknowledgement.value.is_some() {
            return acknowledgement.source == ValueSource::OwnWrite;
        }
        // The job of a moved message may cancel the message itself. That step has read the key, so the commit guards it.
        let is_own_cancel =
            message.source == ValueSource::OwnWrite && !ids::is_delayed(&self.receipt.id);
        (message.value.is_some() || is_own_cancel)
            && History::of(history.value.as_ref()).ended == self.receipt.number
    }
}
