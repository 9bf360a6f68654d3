//! Put: writes go into the buffer of the attempt. Other transactions do not see them before the commit.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::Attempts;
use crate::effect::{ClientReply, Effect};
use crate::event::{NewValue, RequestId};
use crate::{Refusal, Turn};
use aft_core::{AttemptId, Key, WriteBuffer};

/// Most keys that one transaction may write. A commit is one step, and other requests wait until it is done.
pub const TXN_KEYS_MAX: usize = 65_536;

/// A dead letter must move also on a node with lower limits than its sender had, or it would stop its group. The door moves
/// large messages one at a time.
fn is_moved(key: &Key) -> bool {
    aft_storage::ready::is_moved_message(key.as_str())
}

impl Attempts {
    pub(crate) fn put(
        &mut self,
        turn: &mut Turn<'_>,
        request_id: RequestId,
        txn: &AttemptId,
        writes: Vec<(Key, NewValue)>,
    ) {
        let answer = match self.use_attempt(turn, txn) {
            Ok(()) => {
                if let Some(attempt) = self.running.get_mut(txn) {
                    attempt.branch_clock.steps += 1;
                    attempt.branch_clock.puts += 1;
                    if attempt.writes.is_empty() {
                        turn.effects.push(Effect::Expect(txn.transaction_id()));
                    }
                }
                ClientReply::Written(self.buffer(turn, txn, writes))
            }
            Err(why) => ClientReply::Refused(why),
        };
        turn.reply(request_id, answer);
    }

    /// Buffers the writes one by one. A write that exceeds a limit is refused; the other writes stay in the buffer.
    pub(crate) fn buffer(
        &mut self,
        turn: &Turn<'_>,
        txn: &AttemptId,
        writes: Vec<(Key, NewValue)>,
    ) -> Vec<Result<(), Refusal>> {
        let mut results = Vec::with_capacity(writes.len());
        for (key, new) in writes {
            let result = self.has_room(txn, &key, &new.value);
            if result.is_ok() {
                let write = new.written_at(self.write_time(turn, txn));
                self.running.write(txn, |buffer| buffer.put(key.clone(), write));
                if let Some(attempt) = self.running.get_mut(txn) {
                    attempt.branch_clock.wrote(&key);
                    attempt.inherited.iter_mut().for_each(|one| _ = one.unchanged.remove(&key));
                    attempt.updates.note_write(&key, turn.branch);
                }
            }
            results.push(result);
        }
        results
    }

    /// The time from which the lifetime of a new value counts, in nanoseconds since the Unix epoch. It is not before the
    /// time of the attempt, even if the clock was set back. So the attempt can read its own value.
    fn write_time(&self, turn: &Turn<'_>, txn: &AttemptId) -> u64 {
        let as_of = self.running.get(txn).map_or(0, |attempt| attempt.as_of.0);
        turn.now.wall_ns.max(as_of)
    }

    /// Whether [`buffer`](Self::buffer) would take all of these writes. `txn` is `None` for an autocommit.
    pub(crate) fn has_room_for_all(
        &self,
        txn: Option<&AttemptId>,
        writes: &[(Key, NewValue)],
    ) -> Result<(), (Key, Refusal)> {
        if writes.iter().any(|(key, _)| is_moved(key)) {
            return Ok(());
        }
        let empty = WriteBuffer::default();
        let buffer = txn.and_then(|txn| self.running.get(txn)).map_or(&empty, |one| &one.writes);
        let (mut bytes, mut keys) = (buffer.bytes(), buffer.key_count());
        let mut sizes = BTreeMap::new();
        for (key, new) in writes {
            let buffered = || buffer.get(key).map(|write| write.value.len());
            match sizes.insert(key, new.value.len()).or_else(buffered) {
                Some(replaced) => bytes -= replaced,
                None => (bytes, keys) = (bytes + key.as_str().len(), keys + 1),
            }
            bytes += new.value.len();
            let refused = |why| (key.clone(), why);
            self.check_value(&new.value).map_err(refused)?;
            if keys > TXN_KEYS_MAX {
                return Err(refused(Refusal::TooManyKeys { max: TXN_KEYS_MAX }));
            }
            self.check_bytes(buffer.bytes(), bytes).map_err(refused)?;
        }
        Ok(())
    }

    pub(crate) fn has_room(
        &self,
        txn: &AttemptId,
        key: &Key,
        value: &Bytes,
    ) -> Result<(), Refusal> {
        if !is_moved(key) {
            self.check_value(value)?;
        }
        let Some(attempt) = self.running.get(txn) else {
            return Err(Refusal::Unknown);
        };
        if attempt.writes.key_count() >= TXN_KEYS_MAX && attempt.writes.get(key).is_none() {
            return Err(Refusal::TooManyKeys { max: TXN_KEYS_MAX });
        }
        match self.check_bytes(attempt.writes.bytes(), attempt.writes.bytes_after(key, value)) {
            Err(_) if is_moved(key) || attempt.writes.keys().any(is_moved) => Ok(()),
            checked => checked,
        }
    }

    /// Whether a value is small enough. The limit also holds for values that come from other nodes.
    pub(crate) fn check_value(&self, value: &Bytes) -> Result<(), Refusal> {
        let (bytes, max) = (value.len(), self.config.value_bytes_max);
        if bytes > max { Err(Refusal::ValueTooLarge { bytes, max }) } else { Ok(()) }
    }

    /// Whether the buffered writes of one transaction may grow from `before` to `after` bytes.
    pub(crate) fn check_bytes(&self, before: usize, after: usize) -> Result<(), Refusal> {
        let (bytes, max) = (after, self.config.txn_bytes_max);
        if bytes > max {
            return Err(Refusal::TransactionTooLarge { bytes, max });
        }
        let (others, max) = (self.running.buffered_bytes() - before, self.config.buffer_bytes_max);
        if others + bytes > max { Err(Refusal::BuffersFull { max }) } else { Ok(()) }
    }
}
