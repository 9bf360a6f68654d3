//! Lets look-ups go on while the [questions](super::questions) for a dead storage node fill their share.
//!
//! To *vet* a key, the client reads the key's replication factor itself. That queues nothing in Anna. If the read is answered,
//! the factor's thread lives, and the key's look-up is safe. So only those new keys fail whose factors are on the dead node.
//!
//! An *audit* repeats one overdue question after its key was vetted. That frees the shares if Anna will never answer by itself:
//! a message was lost, the dead node has left the cluster, or the routing thread has restarted.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use foldhash::fast::FixedState;

use super::op::{Operation, ReadPolicy};
use super::{Core, Effect, OpId};
use crate::metadata::{factor_name, is_metadata, key_of_factor};

/// The operations that vet keys have ids from this one on. Drivers count theirs from 0.
const FIRST_ID: OpId = 1 << 63;
/// The pause between two audits of a routing thread doubles up to this many try time-outs.
const AUDIT_PAUSE_TRIES_MAX: u32 = 8;

/// The keys that are vetted now, and the audits.
pub(super) struct Vetting {
    keys: HashSet<Arc<str>, FixedState>,
    /// By the number of the routing endpoint.
    audits: Vec<Audit>,
}

#[derive(Default, Clone)]
struct Audit {
    /// The key of the last audit, until the routing thread has answered for it.
    key: Option<Arc<str>>,
    /// Whether `key` is being vetted.
    awaits_vetting: bool,
    /// Earliest time of the next audit.
    next_at: Duration,
    /// The last pause, in try time-outs. 0 after a success.
    pause_tries: u32,
}

impl Vetting {
    pub(super) fn new(endpoints: usize) -> Self {
        Self { keys: HashSet::default(), audits: vec![Audit::default(); endpoints] }
    }

    /// Whether the client waits for the replication factor of a key.
    pub(super) fn has(&self, key: &str) -> bool {
        self.keys.contains(key)
    }
}

/// Whether an operation vets a key. No caller waits for such an operation.
pub(super) fn is_vetting(id: OpId) -> bool {
    id >= FIRST_ID
}

impl Core {
    /// Reads the replication factor of a key, unless such a read is running.
    pub(super) fn vet(&mut self, now: Duration, key: &Arc<str>, effects: &mut Vec<Effect>) {
        if is_metadata(key) || self.vetting.has(key) {
            return;
        }
        let id = FIRST_ID + self.next_number();
        self.vetting.keys.insert(key.clone());
        let read = Operation::Get { policy: ReadPolicy::Any };
        self.start(now, id, factor_name(key).into(), read, effects);
    }

    /// Notes that the read of a factor has ended. [`Core::flush`] goes on with a key that has passed.
    pub(super) fn vetting_ended(&mut self, factor: &str, has_passed: bool) {
        let ended = key_of_factor(factor).and_then(|key| self.vetting.keys.take(key));
        self.vetted.extend(ended.filter(|_| has_passed));
    }

    /// Sends the look-ups and the audits whose keys have just passed.
    pub(super) fn ask_for_vetted(&mut self, now: Duration, effects: &mut Vec<Effect>) {
        for key in std::mem::take(&mut self.vetted) {
            for endpoint in 0..self.vetting.audits.len() {
                let audit = self.vetting.audits.get_mut(endpoint);
                let audit = audit.filter(|audit| audit.key.as_ref() == Some(&key));
                if audit.is_some_and(|audit| std::mem::take(&mut audit.awaits_vetting)) {
                    self.ask_again(now, endpoint, &key, effects);
                }
            }
            if let Some(lookup) = self.lookups.get_mut(&key) {
                lookup.is_vetted = true;
                self.ask_routing(now, key, effects);
            }
        }
    }

    /// Audits a routing thread, if that is due.
    pub(super) fn audit(&mut self, now: Duration, endpoint: usize, effects: &mut Vec<Effect>) {
        let audit = self.vetting.audits.get_mut(endpoint);
        let Some(audit) = audit.filter(|audit| now >= audit.next_at) else { return };
        audit.key = self.questions.next_overdue(now, endpoint);
        let Some(key) = audit.key.clone() else { return };
        audit.pause_tries = (2 * audit.pause_tries).clamp(1, AUDIT_PAUSE_TRIES_MAX);
        audit.next_at = now + self.try_timeout * audit.pause_tries;
        audit.awaits_vetting = !is_metadata(&key);
        match audit.awaits_vetting {
            true => self.vet(now, &key, effects),
            false => self.ask_again(now, endpoint, &key, effects),
        }
    }

    /// Goes on with the next overdue question at once if an answer is that of an audit.
    pub(super) fn audit_next(
        &mut self,
        now: Duration,
        endpoint: usize,
        answered: &str,
        effects: &mut Vec<Effect>,
    ) {
        let audit = self.vetting.audits.get_mut(endpoint);
        if let Some(audit) = audit.filter(|audit| audit.key.as_deref() == Some(answered)) {
            *audit = Audit::default();
            self.audit(now, endpoint, effects);
        }
    }

    /// Repeats a question that is counted already.
    fn ask_again(&mut self, now: Duration, endpoint: usize, key: &str, effects: &mut Vec<Effect>) {
        let number = self.next_number();
        self.send_lookup(now, (number, endpoint), key, now + self.try_timeout, effects);
    }
}
