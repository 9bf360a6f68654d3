//! Judges works: at most one try of a work takes effect, as a whole, and each reply says the truth about it.

use aft_api::ErrorCode;
use aft_api::v1::{Once, ResultFormat, State, TransactResponse};
use aft_core::TransactionId;

use super::{Effect, Judge};
use crate::door::record::{Change, Exchange, Try, own_key, result_of, second_key};

const TRUE_REPLIES: &str = "replies tell the outcome";
const REPLAYS: &str = "a replay repeats the result";
const SAME_WORK: &str = "once means this operation";

impl Judge<'_> {
    pub(super) fn work(&mut self, work: usize) {
        let winners = self.winners(work);
        if winners.len() > 1 {
            return self.broken("once", format!("the tries {winners:?} of one work took effect"));
        }
        for (number, one) in self.record.tries_of(work) {
            self.marks(number, one);
            self.denials(number, one);
            for exchange in &one.exchanges {
                self.reply(number, one, exchange);
            }
        }
        self.record.works[work].questions.iter().for_each(|asked| self.outcome(work, asked));
    }

    /// Whether a request that is the whole work waited at a frozen node until the retry window was over. If its id does not tell
    /// its age, no node can tell the request from a new one, and it may take effect again.
    pub(super) fn has_late_copy(&self, work: usize) -> bool {
        let named = &self.record.works[work];
        let end = named.began + self.circumstances.retry_window;
        let frozen = self.circumstances.freezes.iter().filter(|(_, time)| time.contains(&end));
        let waits_at = |site: usize| {
            let whole = self.record.tries_of(work).filter(|(_, one)| one.is_whole);
            let mut sent = whole.flat_map(|(_, one)| &one.exchanges);
            sent.any(|exchange| exchange.site == site && exchange.reply.is_none())
        };
        frozen.map(|(site, _)| *site).any(waits_at) && !has_age(&named.once)
    }

    /// Checks that the keys of a try have one version, and stay.
    fn marks(&mut self, number: usize, one: &Try) {
        let versions = |key: String| self.versions.get(key.as_str());
        let (own, second) = (versions(own_key(number)), versions(second_key(number)));
        let last = self.last_read(&own_key(number));
        let (promise, what) = if own.is_some_and(|own| own.len() > 1) {
            ("once", "took effect twice")
        } else if own.is_some() && last.is_some_and(|entry| entry.value.is_none()) {
            ("nothing lost", "was read, and is gone")
        } else if one.change == Change::Put && last.is_some() && own != second {
            ("all or nothing", "wrote only one of its keys")
        } else if own.is_some() && !one.exchanges.iter().any(Exchange::commits) {
            ("all or nothing", "took effect without a commit")
        } else {
            return;
        };
        self.broken(promise, format!("try {number} {what}"));
    }

    /// Checks the replies which say that a try has no effect, or that this request was the first to commit it.
    fn denials(&mut self, number: usize, one: &Try) {
        let denies = |exchange: &Exchange| {
            let is_refused =
                |code: ErrorCode| code.is_retryable() || code == ErrorCode::Unsupported;
            exchange.state() == State::Aborted
                || exchange.state() == State::None && exchange.code().is_some_and(is_refused)
        };
        // Each copy of a whole try is an attempt of its own.
        let is_denied = match one.is_whole {
            true => one.exchanges.iter().all(denies),
            false => one.exchanges.iter().any(|exchange| denies(exchange) || exchange.is_replay()),
        };
        if is_denied && self.effects[number] == Effect::Taken {
            self.broken(TRUE_REPLIES, format!("try {number} was said to fail, and took effect"));
        }
        if one.is_whole && one.exchanges.iter().filter(|one| is_first_commit(one)).count() > 1 {
            self.broken("once", format!("two requests of try {number} were said to commit"));
        }
    }

    fn reply(&mut self, number: usize, one: &Try, exchange: &Exchange) {
        let Some(response) = exchange.response() else { return };
        let code = exchange.code();
        if code == Some(ErrorCode::Internal) {
            self.broken("the door has no fault", format!("try {number}: {:?}", response.error));
        }
        if is_first_commit(exchange) && self.effects[number] == Effect::None {
            return self.broken(TRUE_REPLIES, format!("try {number} committed without effect"));
        }
        let is_used = matches!(code, Some(ErrorCode::AlreadyCommitted | ErrorCode::IdReused));
        if !is_used && response.state() != State::Committed {
            return;
        }
        let Some(winner) = self.winner_of(one.work, response) else { return };
        let is_same = self.is_same_work(number, winner);
        if code == Some(ErrorCode::IdReused) && is_same {
            self.broken(SAME_WORK, format!("try {number} was refused as other work than {winner}"));
        }
        // The reply to an abort has no result.
        if exchange.is_replay() && (exchange.commits() || exchange.request.begin.is_some()) {
            self.replay(number, winner, exchange, response);
        }
    }

    /// The try that has taken effect, for a reply which says that one has.
    fn winner_of(&mut self, work: usize, response: &TransactResponse) -> Option<usize> {
        let mut tries = self.record.tries_of(work);
        if tries.all(|(number, _)| self.effects[number] == Effect::None) {
            let id = &self.record.works[work].once;
            self.broken(TRUE_REPLIES, format!("{id:?} was said to be used, and has no effect"));
        }
        let winner = self.winners(work).pop()?;
        let told = response.timestamp_ns;
        if told != 0 && self.version_of(winner).is_some_and(|version| version != told) {
            self.broken("once", format!("try {winner} was also said to commit at {told}"));
        }
        Some(winner)
    }

    fn is_same_work(&self, one: usize, other: usize) -> bool {
        let tries = &self.record.tries;
        let names =
            |number: usize| (&tries[number].once.operation, &tries[number].once.fingerprint);
        one == other || !tries[one].is_whole && names(one) == names(other)
    }

    fn replay(&mut self, number: usize, winner: usize, asked: &Exchange, told: &TransactResponse) {
        let first = &self.record.tries[winner];
        let result = told.result.clone().unwrap_or_default();
        let has_nothing = matches!(result.format(), ResultFormat::Gone | ResultFormat::None);
        if has_nothing && self.circumstances.had_wild_clock {
            return;
        }
        if asked.request.once.is_some() && !self.is_same_work(number, winner) {
            return self.broken(SAME_WORK, format!("try {number} got the replay of {winner}"));
        }
        let is_expected = match first.change {
            Change::Add { is_bare: true, .. } => {
                told.results.first().is_some_and(|sum| result.value == sum.total)
            }
            _ if first.has_late_result && result == result_of(winner, ResultFormat::Json) => true,
            _ => result == result_of(winner, first.format),
        };
        if !is_expected {
            self.broken(REPLAYS, format!("the result of try {winner} was replayed as {result:?}"));
        }
        if !first.is_whole {
            return;
        }
        let has_all = told.results.len() == asked.request.steps.len()
            && told.results.first().is_some_and(|result| match first.change {
                Change::Add { .. } => !result.total.is_empty(),
                Change::Emit => !result.message_id.is_empty(),
                Change::Put | Change::Swap { .. } => true,
            });
        let original = first.exchanges.iter().find(|one| is_first_commit(one));
        let original = original.and_then(Exchange::response);
        if !has_all || original.is_some_and(|original| original.results != told.results) {
            let what = format!("the steps of try {winner} were replayed as {:?}", told.results);
            self.broken(REPLAYS, what);
        }
    }

    /// Checks the reply to a request for the outcome of a work.
    fn outcome(&mut self, work: usize, asked: &Exchange) {
        let Some(reply) = asked.reply.as_ref().filter(|_| asked.success().is_some()) else {
            return;
        };
        if asked.state() == State::Committed {
            self.winner_of(work, &reply.response);
            return;
        }
        let named = &self.record.works[work];
        if !has_age(&named.once) && reply.at > named.began + self.circumstances.retry_window {
            return;
        }
        for winner in self.winners(work) {
            let mut before = self.record.tries[winner].exchanges.iter().filter(|exchange| {
                exchange.reply.as_ref().is_some_and(|reply| reply.at < asked.sent)
            });
            let refutes = |exchange: &Exchange| {
                exchange.state() == State::Committed
                    || asked.settles() && exchange.state() == State::Running
            };
            if before.any(refutes) {
                let what = format!("try {winner} took effect, and its id was {:?}", asked.state());
                self.broken(TRUE_REPLIES, what);
            }
        }
    }
}

/// Whether an id says when it was made.
fn has_age(once: &Once) -> bool {
    once.scope.is_empty() && TransactionId::of(&once.id).is_ok_and(|id| id.created_ns().is_some())
}

/// Whether a reply says that its own attempt has committed.
pub(super) fn is_first_commit(exchange: &Exchange) -> bool {
    exchange.success().is_some_and(|one| one.state() == State::Committed && !one.replayed)
}
