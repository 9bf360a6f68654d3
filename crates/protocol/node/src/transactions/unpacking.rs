//! Lets an attempt go on after the tokens of earlier functions.

use std::collections::BTreeSet;
use std::time::Duration;

use super::migration::find_forgotten;
use super::{Beginning, PackedReads, Transactions};
use crate::attempts::Moment;
use crate::replication::Replication;
use crate::{Demands, Now, Refusal, SessionToken, Turn};
use aft_core::{AttemptId, Key, ReadSet, Timestamp, Write};

/// What the door has found in the tokens of a function.
#[derive(Debug, Clone, Default)]
pub struct Unpacking {
    /// What the first function has fixed.
    pub beginning: Beginning,
    /// The reads of all earlier functions.
    pub reads: PackedReads,
    /// Whether these reads come from several branches, which no node has checked against each other.
    pub is_join: bool,
    /// The joined writes, as far as the door has their values. They replace those of the attempt.
    pub writes: Vec<(Key, Write)>,
    /// What the transaction has asked for.
    pub demands: Demands,
    /// The reads prefer the newest versions up to this time. `None` for the newest ones that fit.
    pub moment: Option<Timestamp>,
    /// Whether a get misses a key whose first version came after the moment. A scan always does.
    pub hides_later_keys: bool,
    /// The commits that the attempt must read.
    pub session: Vec<SessionToken>,
}

impl Transactions {
    /// The age of a transaction in a token. Refuses one that may not go on.
    pub(crate) fn age_of(&self, now: Now, beginning: Beginning) -> Result<Duration, Refusal> {
        let now_ns = self.replication.best_time(now);
        let age = Duration::from_nanos(now_ns.saturating_sub(beginning.at.0));
        // A token from a clock that is far ahead would never grow old.
        let ahead = Duration::from_nanos(beginning.at.0.saturating_sub(now_ns));
        if age >= self.config.lifetime_max || ahead > self.config.clock_bound * 2 {
            let skew = self.replication.clock_off(now).map(Refusal::ClockSkew);
            return Err(skew.unwrap_or(Refusal::Lifetime(self.config.lifetime_max)));
        }
        Ok(age)
    }

    /// See [`TokenRequest::Unpack`](super::TokenRequest::Unpack).
    pub(super) fn unpack(
        &mut self,
        turn: &Turn<'_>,
        txn: &AttemptId,
        unpacking: Unpacking,
    ) -> Result<(), Refusal> {
        let Unpacking {
            beginning,
            reads,
            is_join,
            writes,
            demands,
            moment,
            hides_later_keys,
            session,
        } = unpacking;
        let now = turn.now;
        self.attempts.use_attempt(turn, txn)?;
        let age = self.age_of(now, beginning)?;
        let history = self.replication.short_history();
        if history != beginning.history && history != 0 && beginning.history != 0 {
            return Err(Refusal::FailedOver);
        }
        let moment = moment.and_then(|at| self.usable_moment(now, at, hides_later_keys, &session));
        let attempt = self.attempts.get_mut(txn).ok_or(Refusal::Unknown)?;
        attempt.begun = attempt.begun.min(now.elapsed.saturating_sub(age));
        attempt.as_of = beginning.as_of;
        attempt.reads.judge_at(beginning.as_of);
        attempt.demand(demands);
        attempt.inherited.get_or_insert_default().moment = moment;
        // A branch may need what another one has found out about a key that both have read as missing.
        for (key, version) in &reads.forgotten {
            attempt.reads.note_forgotten(key.clone(), version);
        }
        join(now, &mut self.replication, &mut attempt.reads, &reads)?;
        attempt.check_burden()?;
        if is_join {
            check_fit(now, &mut self.replication, &mut attempt.reads, &reads)?;
        }
        self.attempts.running.note_reads(txn);
        self.attempts.inherit(txn, writes, true)
    }

    /// `None` if this node has never seen a commit of the session. It could take an older version for the one at the moment.
    fn usable_moment(
        &self,
        now: Now,
        at: Timestamp,
        hides_later_keys: bool,
        session: &[SessionToken],
    ) -> Option<Moment> {
        let is_unseen =
            |token: &SessionToken| !token.is_cumulative() && self.replication.is_superseded(token);
        let ago = Duration::from_nanos(self.replication.best_time(now).saturating_sub(at.0));
        let moment = Moment { at, elapsed: now.elapsed.saturating_sub(ago), hides_later_keys };
        (!session.iter().any(is_unseen)).then_some(moment)
    }
}

/// Refuses branches that have together read a part of a commit.
fn check_fit(
    now: Now,
    replication: &mut Replication,
    reads: &mut ReadSet,
    joined: &PackedReads,
) -> Result<(), Refusal> {
    let torn_key = |reads: &ReadSet| {
        let mut checked = BTreeSet::new();
        let commits = joined.pins.iter().filter_map(|(_, pinned)| pinned.commit());
        commits
            .filter(|commit| checked.insert(&commit.version))
            .find_map(|commit| reads.torn_by(commit))
    };
    if torn_key(reads).is_none() {
        return Ok(());
    }
    // One branch may have missed a key because the store has forgotten its deletion.
    find_forgotten(now, replication, reads, (&[], &[], &[]));
    torn_key(reads).map_or(Ok(()), |key| Err(Refusal::Fractured(key)))
}

/// Adds the reads of tokens to a read set, if they fit.
fn join(
    now: Now,
    replication: &mut Replication,
    reads: &mut ReadSet,
    branch: &PackedReads,
) -> Result<(), Refusal> {
    let add = |reads: &mut ReadSet| {
        reads.join(branch.pins.clone(), branch.missing.clone(), branch.listed.clone())
    };
    if add(reads).is_err() {
        find_forgotten(now, replication, reads, (&branch.pins, &branch.missing, &branch.listed));
        add(reads).map_err(Refusal::Fractured)?;
    }
    branch.appeared.iter().for_each(|key| reads.note_was_absent(key));
    Ok(())
}
