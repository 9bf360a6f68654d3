//! Handles the results of store requests. If the store does not confirm a request, the node repeats it after growing
//! pauses, until the deadline of the client request behind it. The node never gives up a commit.

use super::Transactions;
use super::chains::Fate;
use super::store_continuation::StoreContinuation;
use crate::event::{OpId, StoreResult};
use crate::replication::nanos;
use crate::store_ops::StoreOp;
use crate::{ClientReply, NodeConfig, Refusal, StoreRequest, Turn};
use aft_core::Outcome;
use aft_storage::CommitBatch;
use aft_storage::StorageError;

/// The node gives up a publication after this many failures if more than `PUBLICATIONS_MAX` store requests are open.
/// The next publication of the key, or the next incarnation of this node, replaces the missing one.
const PUBLISH_TRIES: u32 = 5;
const PUBLICATIONS_MAX: usize = 10_000;

impl Transactions {
    pub(crate) fn stored(&mut self, turn: &mut Turn<'_>, id: OpId, result: StoreResult) {
        match result.error().cloned() {
            Some(error) => self.store_failed(turn, id, error),
            None if self.is_left_to_log(id, &result) => {
                if self.has_log_for_token(turn, id) {
                    self.token_served(turn, id);
                } else {
                    self.replication.want_log_scan();
                    self.ask_once_more(turn, id);
                }
            }
            None if self.must_read_log(turn, id, &result) => {
                self.replication.want_log_scan();
                self.ask_once_more(turn, id);
            }
            None => {
                if let Some(op) = self.store_ops.close(turn, id) {
                    self.store_answered(turn, op, result);
                }
            }
        }
    }

    fn store_answered(
        &mut self,
        turn: &mut Turn<'_>,
        op: StoreOp<StoreContinuation>,
        result: StoreResult,
    ) {
        match (op.continuation, op.request, result) {
            (
                StoreContinuation::Commit { attempt },
                StoreRequest::Commit(batch, _),
                StoreResult::Decided(Ok(outcome)),
            ) => self.commit_decided(turn, &attempt, outcome, batch),
            (
                StoreContinuation::Settle { asked, attempt },
                _,
                StoreResult::Decided(Ok(outcome)),
            ) => {
                self.settled(turn, asked, &attempt, &outcome);
            }
            (
                StoreContinuation::Settle { asked, attempt },
                _,
                StoreResult::Outcome(Ok(outcome)),
            ) => {
                self.old_outcome(turn, asked, &attempt, outcome);
            }
            (
                StoreContinuation::Start { asked, base, required },
                _,
                StoreResult::Outcome(Ok(outcome)),
            ) => {
                self.start_outcome(turn, asked, base, required, outcome);
            }
            (
                StoreContinuation::RequiredCommit { attempt, then, token },
                _,
                StoreResult::Outcome(Ok(Some(outcome))),
            ) => self.shown_found(turn, &attempt, &token, then, &outcome),
            (
                StoreContinuation::LookUp { asked, attempt, is_alone },
                _,
                StoreResult::Outcome(Ok(outcome)),
            ) => self.looked_up(turn, asked, &attempt, is_alone, outcome),
            (
                StoreContinuation::LateCommit { attempt, batch },
                _,
                StoreResult::Outcome(Ok(outcome)),
            ) => match outcome {
                Some(outcome) => self.commit_decided(turn, &attempt, outcome, batch),
                None => self.commit_forgotten(turn, &attempt, &batch),
            },
            (
                StoreContinuation::GiveUp { attempt, why, wrote },
                _,
                StoreResult::Decided(Ok(outcome)),
            ) => {
                self.gave_up(turn, &attempt, why, wrote, &outcome);
            }
            (
                StoreContinuation::Session { waiting },
                _,
                StoreResult::Outcome(Ok(Some(outcome))),
            ) => {
                self.session_found(turn, waiting, &outcome);
            }
            (
                StoreContinuation::Draft { attempt, draft },
                StoreRequest::LatestVersions(asked),
                StoreResult::LatestVersions(Ok(latest_versions)),
            ) => self.latest_versions_of_draft(turn, &attempt, draft, &asked, &latest_versions),
            (
                StoreContinuation::Draft { attempt, draft },
                StoreRequest::ReadLatest(asked, _),
                StoreResult::Latest(Ok(found)),
            ) => {
                let latest_versions = self.replication.cache_values(&asked, found);
                self.latest_versions_of_draft(turn, &attempt, draft, &asked, &latest_versions);
            }
            (StoreContinuation::WholeView(waiting), _, StoreResult::Clarified(Ok(answer))) => {
                self.whole_records_found(turn, *waiting, answer);
            }
            (
                StoreContinuation::Verify { asked, attempt, is_empty },
                _,
                StoreResult::Outcome(Ok(outcome)),
            ) => self.verified(turn, asked, &attempt, is_empty, outcome.as_ref()),
            _ => {}
        }
    }

    fn store_failed(&mut self, turn: &mut Turn<'_>, id: OpId, error: StorageError) {
        if matches!(error, StorageError::Conflict(_) | StorageError::Stale(_)) {
            return self.guards_failed(turn, id, error);
        }
        let Some(op) = self.store_ops.get(id) else { return };
        let never_sent = op.failures == 0 && error.is_refusal();
        if let (StoreContinuation::Commit { attempt }, true) = (&op.continuation, never_sent) {
            let attempt = attempt.clone();
            if let Some(StoreOp { request: StoreRequest::Commit(batch, _), .. }) =
                self.store_ops.close(turn, id)
            {
                self.end_in_flight_writes(turn, &batch.commit, Fate::Lost);
            }
            // Another attempt of the id may have committed, and the store may have forgotten that.
            return match error {
                StorageError::Forgotten(_) => self.attempts.end_forgotten(turn, &attempt),
                error => self.commit_refused(turn, &attempt, error),
            };
        }
        if matches!(op.continuation, StoreContinuation::Draft { .. }) {
            return self.latest_versions_unavailable(turn, id, error);
        }
        let is_forgotten = matches!(error, StorageError::Forgotten(_));
        let is_hopeless = is_forgotten || matches!(error, StorageError::Unsuitable(_));
        let is_over = turn.now.elapsed > op.since + self.config.retry_window;
        if let StoreRequest::Commit(batch, _) = &op.request {
            // The store's word counts. A wrong clock may have dated the commit, and then takes it for young.
            let is_late = is_forgotten
                || is_hopeless && is_old(&self.config, self.replication.not_after(turn.now), batch);
            if is_over || is_late {
                return self.look_for_late_commit(turn, id);
            }
        }
        if let StoreContinuation::GiveUp { attempt, .. } = &op.continuation
            && (is_over || is_forgotten)
        {
            // The outcome may be forgotten by now. Settling the id could contradict it.
            let attempt = attempt.clone();
            self.store_ops.close(turn, id);
            return self.attempts.end_forgotten(turn, &attempt);
        }
        if matches!(op.continuation, StoreContinuation::Settle { .. }) && is_forgotten {
            return self.cannot_be_settled(turn, id);
        }
        let is_many = op.failures + 1 >= PUBLISH_TRIES && self.store_ops.len() > PUBLICATIONS_MAX;
        if matches!(op.continuation, StoreContinuation::Publish) && (is_hopeless || is_many) {
            self.store_ops.close(turn, id);
            return;
        }
        if let StoreContinuation::Commit { attempt } | StoreContinuation::GiveUp { attempt, .. } =
            &op.continuation
            && let Some(attempt) = self.attempts.get_mut(attempt)
        {
            attempt.unconfirmed = Some(error.clone());
        }
        self.store_ops.failed(turn, id, Some(error));
    }

    /// Repeats a request that the store did not confirm. After the retry window, the node repeats neither a commit nor
    /// a request that settles the id of a given-up attempt, because the outcome may be forgotten. The window may pass
    /// while the machine sleeps.
    pub(crate) fn ask_again(&mut self, turn: &mut Turn<'_>, id: OpId) {
        let Some(op) = self.store_ops.get(id) else { return };
        let is_over = turn.now.elapsed > op.since + self.config.retry_window;
        match &op.continuation {
            StoreContinuation::Commit { .. } if is_over => self.look_for_late_commit(turn, id),
            StoreContinuation::GiveUp { attempt, .. } if is_over => {
                let attempt = attempt.clone();
                self.store_ops.close(turn, id);
                self.attempts.end_forgotten(turn, &attempt);
            }
            _ => self.store_ops.send_again(turn, id),
        }
    }

    /// Looks up the outcome of a commit that the store calls too old, or that was repeated for longer than the retry window. The
    /// commit is not sent again. Its id may have been settled as ABORTED, and the store may have forgotten that outcome.
    fn look_for_late_commit(&mut self, turn: &mut Turn<'_>, id: OpId) {
        let Some(StoreOp {
            continuation: StoreContinuation::Commit { attempt },
            request: StoreRequest::Commit(batch, _),
            ..
        }) = self.store_ops.close(turn, id)
        else {
            return;
        };
        let request = StoreRequest::Outcome(attempt.transaction_id());
        self.store_ops.send(turn, request, StoreContinuation::LateCommit { attempt, batch }, None);
    }

    /// Answers a request about an id that the store can no longer settle, because it has forgotten the outcome.
    fn cannot_be_settled(&mut self, turn: &mut Turn<'_>, id: OpId) {
        let Some(StoreOp { continuation: StoreContinuation::Settle { asked, attempt }, .. }) =
            self.store_ops.close(turn, id)
        else {
            return;
        };
        let (id, why) = (attempt.to_string(), Refusal::TooOld(self.config.retry_window));
        turn.reply(asked.request_id, ClientReply::Undecided { id, why });
    }

    /// Repeats a request whose result is not the expected one. On a shared store, the next log scan may bring what is
    /// missing, so the request is also repeated after that scan.
    fn ask_once_more(&mut self, turn: &mut Turn<'_>, id: OpId) {
        if self.config.shares_store {
            self.store_ops.wait_for_log(id);
        }
        self.store_ops.failed(turn, id, None);
    }

    /// Whether the result must wait for a log scan. This concerns a committed outcome whose write set is gone: the
    /// store's log then contains newer versions. A client that learns the outcome must find these versions on this
    /// node. So a scan must begin after the first such result.
    fn must_read_log(&mut self, turn: &Turn<'_>, id: OpId, result: &StoreResult) -> bool {
        let (StoreResult::Outcome(Ok(Some(outcome))) | StoreResult::Decided(Ok(outcome))) = result
        else {
            return false;
        };
        let Outcome::Committed(commit) = outcome else { return false };
        let Some(op) = self.store_ops.get_mut(id) else { return false };
        // This node knows its own commits, and looks their keys up again when they are read.
        let is_own = matches!(&op.continuation, StoreContinuation::Commit { attempt } if *attempt == commit.version.writer);
        let follows_log = self.config.shares_store && self.config.mode().hears_of_commits();
        if !follows_log || !commit.keys.is_empty() || is_own {
            return false;
        }
        let told = *op.remains_told.get_or_insert(turn.now.elapsed);
        !self.replication.has_read_log_since(told)
    }

    /// Whether a result is about a session token that no outcome can serve: the token is cumulative, or the store has
    /// lost or forgotten its commit.
    fn is_left_to_log(&self, id: OpId, result: &StoreResult) -> bool {
        let token = self.store_ops.get(id).and_then(|op| op.continuation.token());
        token.is_some_and(|(token, _)| {
            token.is_cumulative() || matches!(result, StoreResult::Outcome(Ok(None)))
        })
    }

    /// Whether this node knows all that the store's log has for such a token.
    fn has_log_for_token(&mut self, turn: &Turn<'_>, id: OpId) -> bool {
        let now_ns = self.replication.not_after(turn.now);
        let Some(op) = self.store_ops.get_mut(id) else { return false };
        let told = *op.remains_told.get_or_insert(turn.now.elapsed);
        let Some((token, asked)) = op.continuation.token() else { return false };
        // A log scan for another request may have served the same token.
        if token.is_cumulative() && self.replication.knows_all_up_to(token) {
            return true;
        }
        // An old commit may have been superseded and forgotten just now. For all other tokens of a request, one scan is
        // enough.
        let is_old = token.at.0.saturating_add(nanos(self.config.retry_window)) < now_ns;
        let since = if is_old && !token.is_cumulative() { told } else { asked.at };
        !self.config.shares_store || self.replication.has_read_log_since(since)
    }

    /// Lets the requests go on whose cumulative tokens gossip has made readable.
    pub(crate) fn serve_cumulative_tokens(&mut self, turn: &mut Turn<'_>) {
        let readable = self.store_ops.matching(|continuation| {
            continuation.token().is_some_and(|(token, _)| {
                token.is_cumulative() && self.replication.knows_all_up_to(token)
            })
        });
        readable.into_iter().for_each(|id| self.token_served(turn, id));
    }

    fn token_served(&mut self, turn: &mut Turn<'_>, id: OpId) {
        match self.store_ops.close(turn, id).map(|op| op.continuation) {
            Some(StoreContinuation::Session { waiting }) => self.session_superseded(turn, waiting),
            Some(StoreContinuation::RequiredCommit { attempt, then, token }) => {
                self.shown_superseded(turn, &attempt, &token, then);
            }
            _ => {}
        }
    }

    /// Handles the deadline of the client request behind a store request.
    pub(crate) fn give_up(&mut self, turn: &mut Turn<'_>, id: OpId) {
        let Some(op) = self.store_ops.close(turn, id) else { return };
        match op.continuation {
            StoreContinuation::Settle { asked, attempt }
            | StoreContinuation::LookUp { asked, attempt, .. }
            | StoreContinuation::Verify { asked, attempt, .. } => {
                let why = op.last_error.map_or(Refusal::Undecided, Refusal::Unconfirmed);
                let id = attempt.to_string();
                turn.reply(asked.request_id, ClientReply::Undecided { id, why });
            }
            StoreContinuation::Start { asked, base, .. } => {
                self.attempts.running.end_opening(&base);
                self.start_failed(turn, asked.request_id, op.last_error);
            }
            StoreContinuation::Session { mut waiting } => {
                self.end_opening_of(&waiting);
                let why = match op.last_error {
                    Some(error) => Refusal::Storage(error),
                    None => Refusal::NotReadable(waiting.after.swap_remove(0).attempt),
                };
                let answer = ClientReply::Undecided { id: String::new(), why };
                turn.reply(waiting.asked.request_id, answer);
            }
            StoreContinuation::RequiredCommit { attempt, then, token } => {
                let why = Refusal::NotReadable(token.attempt);
                self.not_handed_over(turn, &attempt, why, then);
            }
            StoreContinuation::Commit { .. }
            | StoreContinuation::LateCommit { .. }
            | StoreContinuation::Draft { .. }
            | StoreContinuation::GiveUp { .. }
            | StoreContinuation::WholeView(_)
            | StoreContinuation::Publish => {}
        }
    }
}

/// Whether a commit is older than the retry window, so that its outcome may be forgotten.
fn is_old(config: &NodeConfig, now_ns: u64, batch: &CommitBatch) -> bool {
    let window_ns = u64::try_from(config.retry_window.as_nanos()).unwrap_or(u64::MAX);
    batch.commit.version.timestamp.0.saturating_add(window_ns) < now_ns
}
