//! Retries at the end of a run. After the faults have stopped, a transaction id is not refused for ever, and
//! a client that asks for an outcome gets it.

use std::time::Duration;

use super::Flaw;
use super::clients::{self, Reply};
use super::clock::RIGHT_TO;
use super::world::World;
use aft_core::{AttemptId, TransactionId};
use aft_node::{ClientReply, Refusal};

const NOT_FOR_EVER: &str = "a retry is not refused for ever";
/// Number of attempts that are retried or asked for.
const ATTEMPTS: usize = 3;
/// Number of tries. Together they take longer than nodes remember a wrong clock.
const TRIES: usize = 50;
const PAUSE: Duration = Duration::from_secs(3);
/// Longer than the promised time of any answer.
const PATIENCE: Duration = Duration::from_secs(11);

impl World<'_> {
    /// Retries some of the attempts under their transaction ids, and asks for the outcomes of others.
    pub(super) fn try_again(&mut self) {
        let named = self.history.attempts.iter().filter_map(|attempt| attempt.id.clone());
        let named: Vec<AttemptId> = named.collect();
        for _ in 0..ATTEMPTS {
            let Some(attempt) = self.rng.choice(&named).cloned() else { return };
            let retries = self.rng.bool();
            self.report.counts.note(if retries {
                "client: retry in the end"
            } else {
                "client: question in the end"
            });
            let mut last = None;
            let is_done = (0..TRIES).any(|_| {
                let site = self.living_site();
                last = match retries {
                    true => self.retry(site, &attempt),
                    false => self.ask_how(site, &attempt),
                };
                let is_final = |reply: &Reply| self.is_final(&attempt, retries, reply);
                let is_done = last.as_ref().is_some_and(is_final);
                if !is_done {
                    self.advance(PAUSE);
                }
                is_done
            });
            if !is_done {
                self.broken(NOT_FOR_EVER, format!("{attempt}: the last answer was {last:?}"));
            }
        }
    }

    /// Retries an attempt's transaction id, with a write. Returns the last reply.
    pub(super) fn retry(&mut self, site: usize, attempt: &AttemptId) -> Option<Reply> {
        let actor = clients::begin_again(self, site, attempt.transaction_id());
        let reply = self.reply_to(actor)?;
        let Reply::Started(place) = reply else { return Some(reply) };
        let actor = clients::write_again(self, site, place);
        self.reply_to(actor)?;
        let actor = clients::commit_again(self, site, place);
        self.reply_to(actor)
    }

    /// Asks for the outcome of an attempt.
    fn ask_how(&mut self, site: usize, attempt: &AttemptId) -> Option<Reply> {
        let place = self.history.attempts.iter().position(|a| a.id.as_ref() == Some(attempt))?;
        let actor = clients::commit_again(self, site, place);
        self.reply_to(actor)
    }

    fn reply_to(&mut self, one_shot: usize) -> Option<Reply> {
        let end = self.elapsed + PATIENCE;
        while self.elapsed < end && self.clients.is_waiting(one_shot) {
            self.advance(Duration::from_millis(50));
        }
        self.clients.take_reply(one_shot)
    }

    /// Whether a reply makes further tries unnecessary.
    fn is_final(&self, attempt: &AttemptId, is_retry: bool, reply: &Reply) -> bool {
        match reply {
            Reply::Committed | Reply::Aborted(Some(Refusal::SettledAborted)) => true,
            // A retry goes on after such an answer, because only this attempt was aborted.
            Reply::Aborted(why) => {
                !is_retry || why.as_ref().is_some_and(|why| self.is_lasting(why))
            }
            Reply::Started(_) | Reply::Done => false,
            Reply::Refused(Refusal::NothingKnown) => true,
            Reply::Refused(Refusal::TooOld(_)) => self.is_old(&attempt.transaction_id()),
            Reply::Refused(why) => self.is_lasting(why),
        }
    }

    /// Whether the reason of a refusal lasts.
    fn is_lasting(&self, why: &Refusal) -> bool {
        match why {
            // A commit whose clock was ahead can be overwritten only when the right time has reached its timestamp.
            Refusal::AheadOfTime(_) => self.is_anything_ahead(),
            // No node knows what the commit of an unreadable log entry wrote. On Anna, a transaction id whose
            // outcome was forgotten is not used again.
            Refusal::Storage(_) | Refusal::NotStored(_) => {
                self.is_unreadable || self.faults.short_window
            }
            _ => false,
        }
    }

    /// Whether a transaction id is older than the retry window, or may be.
    fn is_old(&self, id: &TransactionId) -> bool {
        let window = self.shortest_window().saturating_sub(RIGHT_TO);
        let window_ns = u64::try_from(window.as_nanos()).unwrap_or(u64::MAX);
        id.created_ns().map_or(self.faults.short_window, |made| {
            made.saturating_add(window_ns) < self.right_ns()
        })
    }

    fn living_site(&mut self) -> usize {
        let living = self.remaining_sites();
        self.rng.choice(living).unwrap_or_default()
    }

    /// With the flaw `Obstinate`, no transaction begins at the end of a run.
    pub(super) fn spoil_retry(&self, answer: ClientReply) -> ClientReply {
        let spoils = self.options.flaw == Some(Flaw::Obstinate) && self.clients.are_stopped();
        match answer {
            ClientReply::Started(_) if spoils => {
                ClientReply::Undecided { id: String::new(), why: Refusal::Superseded }
            }
            answer => answer,
        }
    }
}
