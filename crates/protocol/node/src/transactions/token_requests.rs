//! The requests of transactions that travel in tokens. ALGORITHM.md has the argument in "Transactions in tokens".
//!
//! Each function runs in an attempt of its own, which begins with the reads and writes of its tokens. The attempt ends in a
//! new token, or commits as a transaction of one node.

use super::attempt_probe::SettleReason;
use super::session::PendingStart;
use super::{Transactions, Unpacking};
use crate::attempts::FastBallotRight;
use crate::event::PendingRequest;
use crate::{ClientReply, Refusal, RequestId, SessionToken, Turn};
use aft_core::{AttemptId, TransactionId};

/// A request about a transaction that travels in tokens.
#[derive(Debug)]
pub enum TokenRequest {
    /// Begins the attempt of a later function. The reply has the form of the reply to a start. The store is not asked for the
    /// outcome of the id, because it decides at the commit.
    Begin {
        /// The attempt of the first function.
        first: AttemptId,
        /// Session tokens of commits that the attempt must be able to read.
        after: Vec<SessionToken>,
    },
    /// Hands the contents of tokens to an attempt. The reply has the form of the reply to a continuation. After a refusal, the
    /// attempt has ended.
    Unpack {
        /// The running attempt.
        txn: AttemptId,
        /// What the tokens have.
        unpacking: Box<Unpacking>,
    },
    /// Ends an attempt. The reply is [`ClientReply::Packed`].
    Pack {
        /// The running attempt.
        txn: AttemptId,
        /// The attempt of the first function.
        first: AttemptId,
    },
    /// Makes ABORTED the outcome of an id, although attempts of it may run: they may be siblings of the one that has failed. The
    /// reply has the form of the reply to a commit.
    Abort(TransactionId),
    /// Looks for the outcome of an id, and leaves an id without one open. The reply is then undecided, with
    /// [`Refusal::Superseded`]. Unlike a client's question for an outcome, this probes no other node.
    LookUp(TransactionId),
}

impl Transactions {
    pub(crate) fn serve_token(
        &mut self,
        turn: &mut Turn<'_>,
        request_id: RequestId,
        request: TokenRequest,
    ) {
        let asked = turn.pending(request_id);
        match request {
            TokenRequest::Begin { first, after } => {
                let resumes = Some(first);
                let waiting =
                    PendingStart { asked, id: None, resumes, after, required: Vec::new() };
                self.start_when_readable(turn, waiting);
            }
            TokenRequest::Unpack { txn, unpacking } => {
                let unpacked = self.unpack(turn, &txn, *unpacking);
                if let Err(why) = &unpacked {
                    self.attempts.end_aborted(turn, &txn, why.clone());
                }
                let answer =
                    unpacked.map_or_else(ClientReply::Refused, |()| ClientReply::Continued);
                turn.reply(request_id, answer);
            }
            TokenRequest::Pack { txn, first } => {
                let answer = self.pack(turn, &txn, &first).unwrap_or_else(ClientReply::Refused);
                turn.reply(request_id, answer);
            }
            TokenRequest::Abort(id) => {
                let question = AttemptId::question(&id, false);
                match self.attempts.outcomes.decided(&id).is_some() || self.is_too_old(turn, &id) {
                    true => self.commit_again(turn, asked, &question),
                    false => self.settle_now(turn, question, SettleReason::Request(asked)),
                }
            }
            TokenRequest::LookUp(id) => {
                let question = AttemptId::question(&id, true);
                match self.attempts.outcomes.decided(&id) {
                    Some(_) => self.commit_again(turn, asked, &question),
                    None => self.look_up(turn, asked, question),
                }
            }
        }
    }

    /// Begins the attempt of a later function. It fences no other attempt, since those may be its siblings.
    pub(super) fn start_resumed(
        &mut self,
        turn: &mut Turn<'_>,
        asked: PendingRequest,
        first: &AttemptId,
    ) {
        let base = first.transaction_id();
        if self.attempts.answer_decided_start(turn, asked.request_id, &base) {
            return;
        }
        let refusal = match self.is_too_old(turn, &base) {
            true => Some(Refusal::TooOld(self.config.retry_window)),
            false => self.attempts.may_begin().err(),
        };
        if let Some(why) = refusal {
            return turn.reply(asked.request_id, ClientReply::Refused(why));
        }
        let txn = self.ids.resumed(first);
        // A token may be used twice, so it cannot pass the right to the fast ballot on.
        self.begin_here(turn, txn.clone(), FastBallotRight::No, Vec::new());
        if let Some(attempt) = self.attempts.get_mut(&txn) {
            attempt.inherited = Some(Box::default());
        }
        turn.reply(asked.request_id, ClientReply::Started(txn));
    }
}
