//! Binds a transaction to a lock: its commit guards the key that each grant and each release writes.

use super::{FENCE, Name, change, check_store, lost};
use crate::Caller;
use crate::failure::{invalid, mismatch, too_large};
use crate::records::Lock;
use crate::task::Task;
use aft_api::ErrorCode;
use aft_api::reserved::LOCKS;
use aft_api::v1::{self, Failure};
use aft_core::{AttemptId, Key};
use aft_node::{Demands, NewValue, ValueSource};
use aft_storage::GuardSupport;

/// The most locks that fence one transaction.
const FENCES_MAX: usize = 64;

pub(crate) struct Fence {
    name: Name,
    token: u64,
}

impl Fence {
    pub(crate) fn new(
        fence: v1::Fence,
        caller: &Caller,
        guards: GuardSupport,
    ) -> Result<Self, Failure> {
        let name = Name::of(fence.name)?;
        caller.may_read(&name.text)?;
        if fence.token == 0 {
            return Err(invalid("lock", "a fence needs the token of a lease"));
        }
        check_store(guards)?;
        Ok(Self { name, token: fence.token })
    }

    pub(crate) fn name(&self) -> &str {
        &self.name.text
    }

    /// Takes the step in an attempt whose node is up to date. Returns what the attempt must write for it.
    pub(crate) async fn take(
        &self,
        task: &Task,
        txn: Option<&AttemptId>,
    ) -> Result<Option<(Key, NewValue)>, Failure> {
        let (txn, key) = (txn.ok_or_else(mismatch)?.clone(), self.name.fence.clone());
        let read = task.get_one(Some(&txn), key.clone()).await?;
        match (&read.value, &read.source) {
            (Some(_), ValueSource::Committed(grant)) if grant.timestamp.0 == self.token => {}
            (Some(_), _) => return Err(lost(self.name())),
            (None, _) => self.check_record(task).await?,
        }
        let has_room = task.consult(move |_, node| {
            let mut guarded = node.demands(&txn).guarded;
            guarded.insert(key);
            let has_room = guarded.len() <= FENCES_MAX;
            if has_room {
                node.demand(&txn, Demands { guarded, reads_fresh: true, ..Demands::default() });
            }
            has_room
        });
        if !has_room.await {
            let why = format!("at most {FENCES_MAX} locks can fence one transaction");
            return Err(too_large("too_many_fences", why));
        }
        let claims = needs_claim(task) && !task.caller.is_read_only();
        Ok(claims.then(|| (self.name.used.clone(), NewValue::DELETION)))
    }

    /// A holder can outlast the lifetime of the fence key. The guard then says that the key has stayed without a value, and
    /// the record says who the holder is. The attempt does not read the record, because renewals change it.
    async fn check_record(&self, task: &Task) -> Result<(), Failure> {
        // By a clock that is far ahead, the record has expired as well.
        change::time(task).await?;
        let lock = Lock::of(&task.get_one(None, self.name.record.clone()).await?);
        if lock.token == self.token { Ok(()) } else { Err(lost(self.name())) }
    }
}

/// Whether the store checks guards before it decides a commit, and not in the same step. A fenced commit could then take effect
/// after the next grant. So it writes a key that the grant guards, and the grant waits for its outcome.
pub(super) fn needs_claim(task: &Task) -> bool {
    task.shared.node.guards == GuardSupport::Keys
}

/// The failure as LOCK_LOST, if it says that a lock is lost.
pub(crate) fn as_lost(failure: &Failure) -> Option<Failure> {
    match failure.error_code() {
        ErrorCode::LockLost => Some(failure.clone()),
        ErrorCode::Conflict => Some(lost(failure.key.strip_prefix(LOCKS)?.strip_prefix(FENCE)?)),
        _ => None,
    }
}
