//! Lets an attempt go on after the tokens of earlier functions.

use std::time::Duration;

use super::migration::find_forgotten;
use super::{Beginning, PackedReads, Transactions};
use crate::attempts::Moment;
use crate::replication::Replication;
use crate::{Demands, Isolation, Now, Refusal, SessionToken, Turn};
use aft_core::{AttemptId, Key, ReadSet, Timestamp, Write};

/// What the door has found in the tokens of a function.
#[derive(Debug, Clone, Default)]
pub struct Unpacking {
    /// What the first function has fixed.
    pub beginning: Beginning,
    /// The reads of each token.
    pub branches: Vec<PackedReads>,
    /// The joined writes, as far as the door has their values. They replace those of the attempt.
    pub writes: Vec<(Key, Write)>,
    /// The keys that two branches have written without knowing of each other.
    pub parallel: Vec<Key>,
    /// A key that parallel branches have read and written before an earlier join.
    pub lost: Option<Key>,
    /// What the transaction has asked for.
    pub demands: Demands,
    /// The reads prefer the newest versions up to this time. `None` for the newest ones that fit.
    pub moment: Option<Timestamp>,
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
        let Unpacking { beginning, branches, writes, parallel, lost, demands, moment, session } =
            unpacking;
        let now = turn.now;
        self.attempts.use_attempt(turn, txn)?;
        let age = self.age_of(now, beginning)?;
        let history = self.replication.short_history();
        if history != beginning.history && history != 0 && beginning.history != 0 {
            return Err(Refusal::FailedOver);
        }
        let moment = moment.and_then(|at| self.usable_moment(now, at, &session));
        let attempt = self.attempts.get_mut(txn).ok_or(Refusal::Unknown)?;
        attempt.begun = attempt.begun.min(now.elapsed.saturating_sub(age));
        attempt.as_of = beginning.as_of;
        attempt.reads.judge_at(beginning.as_of);
        attempt.demand(demands);
        attempt.inherited.get_or_insert_default().moment = moment;
        // A branch may need what another one has found out about a key that both have read as missing.
        for (key, version) in branches.iter().flat_map(|branch| &branch.forgotten) {
            attempt.reads.note_forgotten(key.clone(), version);
        }
        let mut own_reads = Vec::new();
        for mut branch in branches {
            own_reads.append(&mut branch.own_reads);
            join(now, &mut self.replication, &mut attempt.reads, &branch)?;
            attempt.check_burden()?;
        }
        attempt.note_join(&own_reads, &parallel, lost);
        if let Some(why) = attempt.lost_update()
            && attempt.isolation > Isolation::ReadAtomic
        {
            return Err(why);
        }
        self.attempts.running.note_reads(txn);
        self.attempts.inherit(txn, writes, true)
    }

    /// `None` if this node has never seen a commit of the session. It could take an older version for the one at the moment.
    fn usable_moment(&self, now: Now, at: Timestamp, session: &[SessionToken]) -> Option<Moment> {
        let is_unseen =
            |token: &SessionToken| !token.is_cumulative() && self.replication.is_superseded(token);
        let ago = Duration::from_nanos(self.replication.best_time(now).saturating_sub(at.0));
        let moment = Moment { at, elapsed: now.elapsed.saturating_sub(ago) };
        (!session.iter().any(is_unseen)).then_some(moment)
    }
}

/// Adds the reads of a branch to a read set, if they fit.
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
