//! Judges the answers about outcomes.

use std::time::Duration;

use super::{Judge, name};
use crate::history::{Attempt, DurableCommit, OperationKind, ReportedVerdict, Verdict};
use aft_core::{AttemptId, TransactionId};

const LOST: &str = "nothing lost";
const AGREE: &str = "answers agree";

impl Judge<'_> {
    /// The answers about an attempt are true and agree with each other. This holds for a commit without writes, too,
    /// unless its outcome was never stored: to run such an attempt again does no harm.
    pub(super) fn verdicts(&mut self, attempt: &Attempt) {
        let name = name(attempt);
        let own = self.commit_of(attempt);
        let base = attempt.id.as_ref().map(AttemptId::transaction_id);
        let is_empty = attempt.id.as_ref().is_some_and(|id| self.history.empty.contains(id));
        let wrote =
            attempt.operations.iter().any(|op| matches!(op.what, OperationKind::Write { .. }));
        let says_committed = |told: &ReportedVerdict| told.verdict == Verdict::Committed;
        let without = base.as_ref().and_then(|base| self.history.without_effect.get(base));
        let since = own.map(|own| self.protects_from(own)).or(without.map(|one| one.protects_from));
        let may_be_forgotten = |told: &ReportedVerdict| {
            let since = since.zip(base.as_ref());
            since.is_some_and(|(at, base)| self.history.may_be_forgotten(base, at, told.at))
        };
        // An attempt id can end without writes on one node although the transaction wrote on another.
        let is_stored = without.is_some_and(|without| without.is_stored);
        let was_told =
            is_empty && !wrote && is_stored && attempt.verdicts.iter().any(says_committed);
        let is_taken_back =
            |told: &ReportedVerdict| was_told && !says_committed(told) && !may_be_forgotten(told);
        for told in &attempt.verdicts {
            match told.verdict {
                Verdict::Committed => self.is_committed(&name, base.as_ref(), own, told),
                // A stored outcome that a client received is never taken back.
                _ if is_taken_back(told) => {
                    let what = format!(
                        "{name} wrote nothing, and was reported both as COMMITTED and as ABORTED"
                    );
                    self.broken(AGREE, what);
                }
                Verdict::Aborted if own.is_some() && !may_be_forgotten(told) => {
                    self.broken(
                        AGREE,
                        format!("{name} was reported as ABORTED, but it has committed"),
                    );
                }
                Verdict::Aborted => {}
                Verdict::SettledAborted => self.is_aborted(&name, base.as_ref(), own, told),
            }
        }
    }

    /// Checks the outcomes that starts were answered with, in the same way.
    pub(super) fn id_verdicts(&mut self) {
        let history = self.history;
        for (id, told) in &history.id_verdicts {
            if self.excused.contains(id) {
                continue;
            }
            match told.verdict {
                Verdict::Committed => self.is_committed(id.as_str(), Some(id), None, told),
                // "No new attempt may begin" says nothing about an outcome that was not stored.
                _ => self.is_aborted(id.as_str(), Some(id), None, told),
            }
        }
    }

    /// A commit was durable when a client received COMMITTED.
    fn is_committed(
        &mut self,
        name: &str,
        id: Option<&TransactionId>,
        own: Option<&DurableCommit>,
        told: &ReportedVerdict,
    ) {
        let of_id = own.or_else(|| self.by_base.get(id?).copied());
        let without_effect = id.and_then(|id| self.history.without_effect.get(id));
        let since = of_id.map(|landed| landed.at).into_iter();
        let since = since.chain(without_effect.map(|without| without.at)).min();
        match since {
            None => self
                .broken(LOST, format!("{name} was reported as COMMITTED, but there is no commit")),
            Some(since) if since > told.at => {
                self.broken(
                    LOST,
                    format!("{name} was reported as COMMITTED before it was durable"),
                );
            }
            Some(_) => {}
        }
    }

    /// If a client was told that a transaction id is settled as aborted, no attempt of the id takes effect. Only an id that
    /// does not say when it was made may be used again, when its outcome was forgotten.
    fn is_aborted(
        &mut self,
        name: &str,
        id: Option<&TransactionId>,
        own: Option<&DurableCommit>,
        told: &ReportedVerdict,
    ) {
        let of_id = own.or_else(|| self.by_base.get(id?).copied());
        let without_effect = id.and_then(|id| self.history.without_effect.get(id));
        let stored = without_effect.filter(|without| without.is_stored);
        let times = of_id.map(|landed| (self.protects_from(landed), landed.at));
        let times = times.or(stored.map(|without| (without.protects_from, without.at)));
        let Some(((protects_from, durable_at), id)) = times.zip(id) else { return };
        // Only a commit that has landed can be forgotten.
        let is_forgotten =
            durable_at <= told.at && self.history.may_be_forgotten(id, protects_from, told.at);
        if !is_forgotten && !self.history.may_be_forgotten(id, told.at, durable_at) {
            self.broken(AGREE, format!("{name} was reported as ABORTED, but its id has committed"));
        }
    }

    pub(super) fn protects_from(&self, landed: &DurableCommit) -> Duration {
        self.history.protects_from(&landed.commit.version.writer, landed.at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::History;
    use crate::judge::judge;

    /// Whether the judge objects to these seconds: a client asks for a commit, the commit lands, and its id is reported as ABORTED.
    fn objects(id: &str, [asked, landed, told]: [u64; 3]) -> bool {
        let at = Duration::from_secs;
        let attempt = AttemptId::parse(&format!("{id}.1")).unwrap();
        let mut history = History { retry_window: at(50), ..History::default() };
        history.commit_asked.insert(attempt.clone(), at(asked));
        history.note_empty(&attempt, at(landed), true);
        let verdict = ReportedVerdict { verdict: Verdict::SettledAborted, at: at(told) };
        history.id_verdicts.push((attempt.transaction_id(), verdict));
        !judge(&history).is_empty()
    }

    #[test]
    fn a_commit_that_lands_late_does_not_extend_the_retry_window() {
        assert!(!objects("order", [36, 226, 242]));
        assert!(objects("order", [200, 226, 242]));
        assert!(objects("order", [36, 226, 200]), "ABORTED protects the id for a window, too");
        assert!(
            objects("01a0c451-2c11-75ad-884d-8f705e0dcbc6", [36, 226, 242]),
            "it tells its age"
        );
    }
}
