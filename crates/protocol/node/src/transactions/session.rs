//! Sessions across nodes: a transaction may have to see a commit that another node made. Such a transaction begins when
//! this node can read the commit.
//!
//! Usually, gossip has already announced the commit. Otherwise, the node asks the store. The store has the commit,
//! because clients learn of a commit only after the store has it. If the store has lost or forgotten the commit, the
//! transaction begins without it after a log scan.
//!
//! A client with a long session sends a *cumulative token* in place of its older tokens.

use super::Transactions;
use super::store_continuation::StoreContinuation;
use crate::attempts::Decided;
use crate::event::{PendingRequest, RequestId};
use crate::peer::{RequiredCommit, SessionToken};
use crate::{StoreRequest, Turn};
use aft_core::{AttemptId, Outcome, Timestamp, TransactionId};

impl SessionToken {
    /// Timestamp in a cumulative token. No commit has this timestamp.
    pub const CUMULATIVE: Timestamp = Timestamp(2);

    /// Whether the token names its commit and all earlier commits of the same incarnation.
    pub fn is_cumulative(&self) -> bool {
        self.at == Self::CUMULATIVE
    }
}

/// A start request that waits for commits of other nodes.
#[derive(Debug)]
pub(crate) struct PendingStart {
    pub(super) asked: PendingRequest,
    pub(super) id: Option<TransactionId>,
    /// The first attempt of the try, if the new attempt goes on after tokens.
    pub(super) resumes: Option<AttemptId>,
    /// Tokens of commits that may not be readable yet. The first one is being looked up.
    pub(super) after: Vec<SessionToken>,
    /// Commits that are readable.
    pub(super) required: Vec<RequiredCommit>,
}

impl Transactions {
    /// Begins a transaction, or a new attempt at the transaction id `id`, when all commits in `after` are readable.
    pub(crate) fn start_after(
        &mut self,
        turn: &mut Turn<'_>,
        request_id: RequestId,
        id: Option<TransactionId>,
        after: Vec<SessionToken>,
    ) {
        let asked = turn.pending(request_id);
        let waiting = PendingStart { asked, id, resumes: None, after, required: Vec::new() };
        self.start_when_readable(turn, waiting);
    }

    pub(super) fn start_when_readable(&mut self, turn: &mut Turn<'_>, mut waiting: PendingStart) {
        let (readable, after) =
            waiting.after.into_iter().partition(|token| self.is_readable(token));
        let readable: Vec<SessionToken> = readable;
        waiting.after = after;
        waiting
            .required
            .extend(readable.into_iter().map(|token| RequiredCommit { token, commit: None }));
        let Some(first) = waiting.after.first() else {
            return match waiting.resumes {
                Some(first) => self.start_resumed(turn, waiting.asked, &first),
                None => self.start(turn, waiting.asked, waiting.id, waiting.required),
            };
        };
        let pause = self.replication.gossip.ask_up_to(turn, first);
        let request = StoreRequest::Outcome(first.attempt.transaction_id());
        if let Some(id) = &waiting.id {
            self.attempts.running.begin_opening(id);
        }
        let spent = turn.now.elapsed.saturating_sub(waiting.asked.at);
        let within = Some(self.config.request_timeout.saturating_sub(spent));
        self.store_ops.send_after(
            turn,
            pause,
            request,
            StoreContinuation::Session { waiting },
            within,
        );
    }

    /// Handles the outcome of a commit that a start request waits for.
    pub(super) fn session_found(
        &mut self,
        turn: &mut Turn<'_>,
        mut waiting: PendingStart,
        outcome: &Outcome,
    ) {
        self.end_opening_of(&waiting);
        let token = waiting.after.remove(0);
        self.note_outcome(turn, &token.attempt.transaction_id(), outcome);
        if let Outcome::Committed(commit) = outcome
            && !commit.keys.is_empty()
        {
            let commit = Some(commit.clone());
            waiting.required.push(RequiredCommit { token: token.clone(), commit });
        }
        self.start_when_readable(turn, waiting);
    }

    /// Handles a token for which a log scan was enough: the token is cumulative, or the store does not have its commit.
    pub(super) fn session_superseded(&mut self, turn: &mut Turn<'_>, mut waiting: PendingStart) {
        self.end_opening_of(&waiting);
        let token = waiting.after.remove(0);
        self.replication.note_superseded(&token);
        if token.is_cumulative() {
            waiting.required.push(RequiredCommit { token, commit: None });
        }
        self.start_when_readable(turn, waiting);
    }

    /// Ends the lookup that a start request waited for.
    pub(super) fn end_opening_of(&mut self, waiting: &PendingStart) {
        if let Some(id) = &waiting.id {
            self.attempts.running.end_opening(id);
        }
    }

    /// Whether the commit of a session token can be read on this node.
    pub(crate) fn is_readable(&self, token: &SessionToken) -> bool {
        // Each read asks the store, which has all acknowledged commits.
        if self.config.mode().looks_up_each_read() {
            return true;
        }
        if token.is_cumulative() {
            return self.replication.knows_all_up_to(token);
        }
        // An attempt that ended here without writes says nothing about other attempts of the id.
        let decided = self.attempts.outcomes.decided(&token.attempt.transaction_id());
        // An id that the store has forgotten can commit again.
        matches!(decided, Some(Decided::Committed(Some(known))) if known.at >= token.at)
            || self.replication.is_readable(token)
    }
}
