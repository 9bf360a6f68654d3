//! Counts reads that were refused although a readable version existed. Such a refusal breaks no promise, because the
//! transaction is retried. It should be rare, and garbage collection should not make it more frequent.
//!
//! Cloudburst's own executors cannot retry. So on a store with plain keys, a get is refused only after a fault.

use super::view::{Certainty, View};
use super::{Judge, Seen, name};
use crate::history::{Attempt, History, Operation, OperationKind, Refused};

/// The reads that were refused although the store had a committed version that fits what clients saw.
pub fn refused_in_vain(history: &History) -> Vec<&Refused> {
    let judge = Judge::new(history);
    history.refused.iter().filter(|refused| judge.had_a_choice(refused)).collect()
}

/// Whether an attempt has listed keys, which the six sockets cannot do.
fn has_listed(attempt: &Attempt) -> bool {
    let is_listing = |operation: &Operation| {
        matches!(operation.what, OperationKind::Read { is_listing: true, .. })
    };
    attempt.operations.iter().any(is_listing)
}

impl<'a> Judge<'a> {
    /// In a fair run, each get finds a version, the key's foreign value, or that the key had none.
    pub(super) fn aborted_gets(&mut self) {
        let history = self.history;
        // A node that evicts keys here has room for only a few, so the needed version may have left its index.
        for refused in history.refused.iter().filter(|refused| !refused.forgot) {
            let attempt = history.attempts.get(refused.attempt);
            if let Some(attempt) = attempt.filter(|attempt| !has_listed(attempt)) {
                let what = format!("{} was aborted at its read of {}", name(attempt), refused.key);
                self.broken("a get needs no retry", what);
            }
        }
    }

    fn had_a_choice(&self, refused: &'a Refused) -> bool {
        let attempt = self.history.attempts.get(refused.attempt);
        let Some(attempt) = attempt else { return false };
        let Some(operation) = attempt.operations.get(refused.operation) else { return false };
        let view = View::before(attempt, operation);
        let possible = View::of(attempt, operation.site, operation.asked, Certainty::Possible);
        let mut known = self.known(attempt, &view, &possible);
        // A missing key no longer counts as missing when this read asks for it again.
        if let OperationKind::Read { seen, .. } = &operation.what {
            for (key, _) in seen {
                let all = known.entry(key).or_default();
                all.retain(|(_, seen)| !matches!(seen, Seen::Missing));
            }
        }
        let landed = self.history.landed.iter().filter(|landed| landed.at <= refused.at);
        let mut landed = landed.filter(|landed| landed.commit.written(&refused.key).is_some());
        landed.any(|landed| self.fits_with(&known, operation, &refused.key, landed))
    }
}
