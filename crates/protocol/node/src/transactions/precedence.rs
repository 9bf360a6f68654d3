//! Precedence: work that has lost several conflicts gets its keys for a short time. Younger commits that write these keys wait,
//! on this node and on all members. No promise depends on this, since the store still checks each guard.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Transactions;
use super::commit::Draft;
use crate::event::Isolation;
use crate::peer::{PeerMessage, Precedence, Reliance};
use crate::{Node, Now, Timer, Turn};
use aft_core::timers::TimerId;
use aft_core::{AttemptId, Key};

/// The longest precedence, and the longest wait of a commit. A put must be answered within 4 s.
pub const PRECEDENCE_MAX: Duration = Duration::from_millis(2_500);
/// The most precedences at a time.
const GRANTED_MAX: usize = 64;
/// The most keys and ranges of one precedence, and their size in bytes. The rest is not protected.
pub const RELIANCE_MAX: usize = 10_000;
const RELIANCE_BYTES_MAX: usize = 1 << 20;

struct Granted {
    precedence: Precedence,
    end: TimerId,
}

struct Held {
    attempt: AttemptId,
    draft: Draft,
    end: TimerId,
}

/// The precedences of all nodes, and the commits that wait for them.
#[derive(Default)]
pub(super) struct Precedences {
    granted: BTreeMap<AttemptId, Granted>,
    held: Vec<Held>,
    has_changed: bool,
}

impl Precedences {
    pub(super) fn has(&self, attempt: &AttemptId) -> bool {
        self.granted.contains_key(attempt)
    }

    pub(super) fn len(&self) -> usize {
        self.granted.len() + self.held.len()
    }

    fn grant(&mut self, turn: &mut Turn<'_>, precedence: Precedence) {
        self.end(turn, &precedence.attempt);
        if !precedence.lasts.is_zero() && self.granted.len() < GRANTED_MAX {
            let until = turn.now.elapsed + precedence.lasts.min(PRECEDENCE_MAX);
            let end = turn.timers.set(until, Timer::Precedence);
            self.granted.insert(precedence.attempt.clone(), Granted { precedence, end });
        }
    }

    fn end(&mut self, turn: &mut Turn<'_>, attempt: &AttemptId) -> Option<Precedence> {
        let Granted { precedence, end } = self.granted.remove(attempt)?;
        turn.timers.cancel(end);
        self.has_changed = true;
        Some(precedence)
    }

    /// Whether older work relies on a key that this commit writes. `since_ns` is the age of a commit without precedence.
    fn hinder<'a>(
        &self,
        attempt: &AttemptId,
        mut written: impl Iterator<Item = &'a Key>,
        since_ns: u64,
    ) -> bool {
        // A later function commits in another attempt than the one that has got the precedence.
        let id = attempt.transaction_id();
        let is_own = |one: &&Precedence| one.attempt.transaction_id() == id;
        let all = self.granted.values().map(|granted| &granted.precedence);
        let own_ns = all.clone().filter(is_own).map(|own| own.since_ns).min();
        let age = (own_ns.unwrap_or(since_ns), attempt);
        let older: Vec<_> =
            all.filter(|one| !is_own(one) && (one.since_ns, &one.attempt) < age).collect();
        !older.is_empty() && written.any(|key| older.iter().any(|one| one.reliance.covers(key)))
    }
}

impl Node {
    /// Whether the work of an attempt has precedence.
    pub fn is_favoured(&self, txn: &AttemptId) -> bool {
        let mut favoured = self.parts.transactions.precedences.granted.keys();
        favoured.any(|attempt| attempt.transaction_id() == txn.transaction_id())
    }

    /// Whether a commit of an attempt's writes would now wait for older work.
    pub fn would_hold(&self, now: Now, txn: &AttemptId) -> bool {
        let Transactions { precedences, attempts, .. } = &self.parts.transactions;
        !precedences.granted.is_empty()
            && attempts
                .get(txn)
                .is_some_and(|attempt| precedences.hinder(txn, attempt.writes.keys(), now.wall_ns))
    }
}

impl Reliance {
    fn covers(&self, key: &Key) -> bool {
        self.keys.binary_search(key).is_ok() || self.ranges.iter().any(|range| range.contains(key))
    }
}

impl Transactions {
    /// What the commit of an attempt would guard at this level.
    pub(crate) fn reliance(&self, txn: &AttemptId, isolation: Isolation) -> Reliance {
        let Some(attempt) = self.attempts.get(txn) else { return Reliance::default() };
        let reads = &attempt.reads;
        let is_all = isolation > Isolation::UpdateAtomic;
        let read = reads.pins().into_iter().map(|(key, _)| key).chain(reads.missing());
        let guarded = read.filter(|key| is_all || attempt.writes.get(key).is_some());
        let (mut entries, mut bytes) = (0, 0);
        let mut fits = |more: usize| {
            (entries, bytes) = (entries + 1, bytes + more);
            entries <= RELIANCE_MAX && bytes <= RELIANCE_BYTES_MAX
        };
        let ranges = reads.listed().iter().filter(|_| is_all).take(GRANTED_MAX);
        let ranges = ranges.filter(|range| fits(3 * range.start().len())).cloned().collect();
        let keys = guarded.chain(attempt.chained.as_ref().map(|(key, _)| key));
        let mut keys: Vec<_> = keys.filter(|key| fits(key.as_str().len())).cloned().collect();
        keys.sort_unstable();
        Reliance { keys, ranges }
    }

    /// Gives an attempt precedence until it ends. If it ends in a token, the later functions have the precedence.
    pub(crate) fn favour(&mut self, turn: &mut Turn<'_>, precedence: Precedence) {
        self.announce(turn, &precedence);
        self.precedences.grant(turn, precedence);
    }

    fn announce(&self, turn: &mut Turn<'_>, precedence: &Precedence) {
        for member in self.replication.gossip.members() {
            turn.send(member.into(), PeerMessage::Precedence(precedence.clone()));
        }
    }

    pub(crate) fn on_precedence(&mut self, turn: &mut Turn<'_>, precedence: Precedence) {
        match self.replication.gossip.is_member(&precedence.node) {
            true => self.precedences.grant(turn, precedence),
            false => self.replication.gossip.count_refused(),
        }
    }

    /// Keeps a commit back if it must wait. Otherwise returns it.
    pub(super) fn hold(
        &mut self,
        turn: &mut Turn<'_>,
        txn: &AttemptId,
        mut draft: Draft,
    ) -> Option<Draft> {
        if self.precedences.granted.is_empty() || self.follows_favoured(txn) {
            return Some(draft);
        }
        let Now { wall_ns, elapsed } = draft.held_since.unwrap_or(turn.now);
        let until = elapsed + PRECEDENCE_MAX.min(self.config.request_timeout * 3 / 4);
        let written = draft.writes.iter().map(|(key, _)| key);
        if turn.now.elapsed >= until || !self.precedences.hinder(txn, written, wall_ns) {
            return Some(draft);
        }
        draft.held_since = Some(Now { wall_ns, elapsed });
        let end = turn.timers.set(until, Timer::Precedence);
        self.precedences.held.push(Held { attempt: txn.clone(), draft, end });
        None
    }

    /// Whether an attempt runs, or has ended in a token whose outcome this node does not know.
    fn goes_on(&self, attempt: &AttemptId) -> bool {
        let outcomes = &self.attempts.outcomes;
        self.attempts.get(attempt).is_some()
            || (outcomes.is_sealed(attempt)
                && outcomes.decided(&attempt.transaction_id()).is_none())
    }

    /// Ends the precedences that are over, and sends the commits that have waited for them. This follows each event.
    pub(crate) fn end_precedences(&mut self, turn: &mut Turn<'_>) {
        if self.precedences.len() == 0 {
            return;
        }
        // The favoured attempt must read the newest commits, and the waiting ones must learn of its commit.
        self.replication.gossip.flush(turn);
        let (now, here) = (turn.now.elapsed, self.config.address.clone());
        let is_over = |Granted { precedence, end }: &&Granted| {
            now >= end.at() || precedence.node == here && !self.goes_on(&precedence.attempt)
        };
        let over = self.precedences.granted.values().filter(is_over);
        for attempt in over.map(|one| one.precedence.attempt.clone()).collect::<Vec<_>>() {
            if let Some(ended) = self.precedences.end(turn, &attempt).filter(|one| one.node == here)
            {
                let (lasts, reliance) = Default::default();
                self.announce(turn, &Precedence { lasts, reliance, ..ended });
            }
        }
        let is_due = self.precedences.held.iter().any(|held| now >= held.end.at());
        if std::mem::take(&mut self.precedences.has_changed) || is_due {
            for Held { attempt, draft, end } in std::mem::take(&mut self.precedences.held) {
                turn.timers.cancel(end);
                self.send_draft(turn, &attempt, Some(draft));
            }
        }
    }
}
