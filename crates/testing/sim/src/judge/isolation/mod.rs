//! Judges the isolation levels by their definitions.
//!
//! The input is every answer that a committed transaction got to a get or a scan: a value, or "no value". No answer
//! replaces another one. The judge does not use the node's read sets, its guards, or the version that it names for a
//! missing key. From the store it takes only which transactions committed, what they wrote, and their order.

mod branches;
mod coverage;
mod cycles;
mod places;
#[cfg(test)]
mod tests;
mod versions;

use self::versions::{Rank, Source, Versions};
use super::{Judge, Violation, name};
use crate::history::{Attempt, DurableCommit, Observation, Operation, OperationKind};
use aft_node::Isolation;

pub(crate) use coverage::count_rereads;

/// A committed transaction.
struct Transaction<'a> {
    name: String,
    level: Isolation,
    /// The rank of its commit. `None` for a transaction without writes.
    rank: Option<Rank>,
    /// What the transaction was shown of other transactions' writes.
    observations: Vec<&'a Observation>,
}

/// An observation that the transaction's level protects.
struct Protected<'a> {
    observation: &'a Observation,
    /// The states of the key that explain the observation.
    sources: Vec<Source>,
}

impl<'a> Transaction<'a> {
    /// The observations that must still be true where the transaction takes effect.
    fn protected(&self, versions: &Versions<'_>) -> Vec<Protected<'a>> {
        let is_protected = |observation: &&&Observation| match self.level {
            Isolation::ReadAtomic => false,
            Isolation::UpdateAtomic => {
                self.rank.is_some_and(|rank| versions.writes(rank, &observation.key))
            }
            Isolation::SerializableIfWriting | Isolation::Serializable => true,
        };
        let explained = |observation: &&'a Observation| {
            Some(Protected { observation, sources: versions.sources(observation, self.rank)? })
        };
        self.observations.iter().filter(is_protected).filter_map(explained).collect()
    }
}

impl<'a> Judge<'a> {
    /// Checks all committed transactions against their isolation levels.
    pub(super) fn isolation(&mut self) {
        let history = self.history;
        let versions = Versions::new(history);
        let mut transactions = Vec::new();
        for attempt in &history.attempts {
            let Some(id) = &attempt.id else { continue };
            let commit = self.commit_of(attempt);
            if commit.is_none() && !history.empty.contains(id) {
                continue;
            }
            let (name, level) = (name(attempt), level_of(attempt));
            let operations = self.committed_operations(attempt, commit, level);
            let (level, observations) = in_effect(level, commit, &operations);
            if let Some(commit) = commit {
                self.rests_on_survivors(attempt, commit, level, &observations);
            }
            // One server loses only its last commits, so those that stay are a whole history.
            if self.is_excused(attempt) && (commit.is_none() || history.has_lost_parts) {
                continue;
            }
            if level > Isolation::ReadAtomic {
                self.branches(attempt, &operations);
            }
            let rank = commit.and_then(|commit| versions.rank_of(commit));
            transactions.push(Transaction { name, level, rank, observations });
        }
        self.violations.extend(violations(&versions, &transactions));
    }

    /// Checks that a guarded commit which the store has kept relies on no commit that the store has lost.
    fn rests_on_survivors(
        &mut self,
        attempt: &Attempt,
        landed: &DurableCommit,
        level: Isolation,
        observations: &[&'a Observation],
    ) {
        let is_commit = |one: &&Operation| matches!(one.what, OperationKind::Commit { .. });
        let asked = attempt.operations.iter().filter(is_commit).map(|one| one.asked).min();
        for seen in observations {
            let is_guarded = level > Isolation::UpdateAtomic
                || (level == Isolation::UpdateAtomic && landed.commit.written(&seen.key).is_some());
            let value = seen.value.filter(|value| is_guarded && !self.by_value.contains_key(value));
            let Some((lost, _)) = value.and_then(|value| self.lost_by_value.get(&value)) else {
                continue;
            };
            // The failover of one master can take what a commit on another master has checked before.
            let lost_at = self.history.lost_at.get(&lost.commit.version).copied();
            if !self.history.has_lost_parts || lost_at < asked {
                let what = format!("{} ({level:?}) saw {seen}, which is lost", name(attempt));
                self.broken("guarded commits rest on what survives", what);
            }
        }
    }

    fn branches(&mut self, attempt: &'a Attempt, operations: &[&'a Operation]) {
        let found = [
            (branches::parallel_update(attempt, operations), "on two nodes"),
            (branches::overwritten_update(attempt, operations), "on one node"),
        ];
        for (key, how) in found.into_iter().filter_map(|(key, how)| Some((key?, how))) {
            let what = format!("two branches of {} updated {key} {how}", name(attempt));
            self.broken("branches lose no update", what);
        }
    }
}

/// The level that a commit must have, and the observations that count.
///
/// By default, a transaction that writes is serializable. But if a get has missed a key, and another one has found it, only the
/// second one counts, unless the transaction writes that key.
fn in_effect<'a>(
    level: Isolation,
    landed: Option<&DurableCommit>,
    operations: &[&'a Operation],
) -> (Isolation, Vec<&'a Observation>) {
    let all: Vec<_> = operations.iter().copied().flat_map(observations).collect();
    if level != Isolation::SerializableIfWriting {
        return (level, all);
    }
    let commit = landed.map(|landed| &landed.commit);
    let Some(commit) =
        commit.filter(|commit| commit.keys.iter().any(|written| written.key.is_users()))
    else {
        return (Isolation::ReadAtomic, all);
    };
    let is_poll = |seen: &Observation| {
        seen.value.is_none()
            && commit.written(&seen.key).is_none()
            && all.iter().any(|other| other.key == seen.key && other.value.is_some())
    };
    let counted = operations.iter().copied().flat_map(|operation| {
        let is_listing = matches!(operation.what, OperationKind::Read { is_listing: true, .. });
        let counts = move |seen: &&Observation| is_listing || !is_poll(seen);
        observations(operation).iter().filter(counts)
    });
    (level, counted.filter(|seen| seen.key.is_users()).collect())
}

fn violations(versions: &Versions<'_>, transactions: &[Transaction<'_>]) -> Vec<Violation> {
    let misplaced = transactions.iter().filter_map(|one| places::check(versions, one));
    let misplaced = misplaced.map(|what| Violation { promise: "guarded commits", what });
    let cycle = cycles::find(versions, transactions);
    misplaced.chain(cycle.map(|what| Violation { promise: "serializable", what })).collect()
}

/// The level that every commit request of the attempt has asked for.
fn level_of(attempt: &Attempt) -> Isolation {
    let asked = attempt.operations.iter().filter_map(|operation| match operation.what {
        OperationKind::Commit { isolation, .. } => Some(isolation),
        _ => None,
    });
    asked.min().unwrap_or_default()
}

fn observations(operation: &Operation) -> &[Observation] {
    match &operation.what {
        OperationKind::Read { observations, .. } => observations,
        _ => &[],
    }
}
