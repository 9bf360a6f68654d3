//! Overdue jobs: those that are known to run, although their deliveries have ended.
//!
//! A time-out, a drop or an ended lease takes the message from a consumer, and cannot stop its job. The job is overdue until the
//! consumer's requests no longer name it, or the consumer's lease ends. Until then:
//!
//! - It keeps its place in the group's limit.
//! - The other messages of its key wait.
//! - Its own message may come again, but at most [`COPIES_MAX`] copies run at once.
//! - A try that cannot begin because of these copies, or because all threads hang, times out, so the message still becomes a dead letter.
//!
//! When the job ends, its message gets these blocked attempts back, also if it has become a dead letter that nobody has taken.
//!
//! A consumer with an overdue job lies in the group's state, which each round reads and guards.

use std::collections::BTreeSet;

use super::Rules;
use super::messages::{End, LEASE_LOST};
use crate::queue::access::value_of;
use crate::queue::group::Receipt;
use crate::queue::records::Need;
use crate::queue::request::Call;
use crate::queue::{NS_PER_MS, ids};
use crate::records::{Consumer, Declaration, Delivery, History};
use aft_api::v1::PastDelivery;

/// The second copy cures a job that hangs by chance. Further ones would only fill the workers.
const COPIES_MAX: usize = 2;
/// The most tries of one message that time out in one round.
const BLOCKED_TRIES_MAX: usize = 100;
const BLOCKED: &str = "the try has timed out before it began, because earlier ones still run";

/// A job that a decision has made overdue, for the log.
pub(in crate::queue) struct OverdueJob {
    pub(in crate::queue) id: String,
    pub(in crate::queue) host: String,
}

impl Consumer {
    /// Whether the consumer's requests tell when its jobs end. A loop asks again only after its job.
    fn tells_ends_of_jobs(&self) -> bool {
        self.counts_overdue || !self.is_pool && !self.is_receive
    }

    /// Whether the time-out of a delivery counts only after the consumer's next request. A silent worker may have been killed by
    /// another job, and that must make no dead letter.
    pub(super) fn must_confirm(&self, held: &Delivery, declaration: &Declaration) -> bool {
        let may_be_dead =
            self.is_worker && !self.skips_timeout_pause && self.seen_ns < held.ends_ns;
        may_be_dead && !held.runs_alone && declaration.is_last_retry(held.count)
    }

    fn keep_overdue(&mut self, delivery: Delivery) -> OverdueJob {
        let id = ids::origin(&delivery.message_id);
        self.overdue.push(delivery);
        OverdueJob { id, host: self.host.clone() }
    }
}

impl Delivery {
    /// `None` if the delivery has no time-out.
    fn timeout_ns(&self) -> Option<u64> {
        self.ends_ns.checked_sub(self.began_ms.saturating_mul(NS_PER_MS)).filter(|ns| *ns > 0)
    }
}

impl Rules<'_> {
    /// Ends up to `room` deliveries that have timed out, and returns their number. An empty name stands for all consumers.
    pub(super) fn time_out(&mut self, name: &str, room: usize) -> Result<usize, Need> {
        let super::Input { now_ns, grace_end_ns, .. } = *self.input;
        let declaration = &self.input.records.declaration;
        let mut ended = Vec::new();
        for consumer in
            self.made.state.consumers.iter_mut().filter(|consumer| consumer.is_meant_by(name))
        {
            let is_late = |held: &&Delivery| {
                consumer.is_late(held, now_ns, grace_end_ns)
                    && !consumer.must_confirm(held, declaration)
            };
            let late: Vec<_> =
                consumer.held.iter().filter(is_late).take(room - ended.len()).cloned().collect();
            consumer.held.retain(|held| !late.contains(held));
            if consumer.counts_overdue {
                let jobs = late.iter().map(|delivery| consumer.keep_overdue(delivery.clone()));
                self.made.overdue.extend(jobs);
            }
            ended.extend(late);
        }
        let count = ended.len();
        let ids: Vec<_> = ended.iter().map(|delivery| delivery.message_id.clone()).collect();
        self.end_all(ended, End::Expired)?;
        ids.iter().try_for_each(|id| self.fail_blocked_tries(id))?;
        Ok(count)
    }

    /// Takes in which jobs a consumer still runs. If all workers hang, such renewals are the only requests of the group.
    pub(super) fn note_running_jobs(&mut self, call: &Call) -> Result<(), Need> {
        let holding = &call.reports.holding;
        if !self.input.records.declaration.shared || holding.is_empty() {
            return Ok(());
        }
        if call.is_worker {
            self.time_out(&call.consumer, holding.len())?;
        }
        for receipt in holding {
            self.readmit(call, receipt)?;
            self.fail_blocked_tries(&receipt.id)?;
            self.fail_untaken_try(&receipt.id)?;
        }
        Ok(())
    }

    /// Makes a job overdue whose loop was taken for dead, and now renews it.
    fn readmit(&mut self, call: &Call, receipt: &Receipt) -> Result<(), Need> {
        let is_renewal_of_loop = call.held_max == 0 && call.limit == 0 && !call.closes;
        if !is_renewal_of_loop || self.consumer(&call.consumer).is_some() {
            return Ok(());
        }
        // After any other end, this renewal is only late, and its job is over.
        let history = self.history_of(&receipt.id)?;
        if history.ended != receipt.number.wrapping_add(1) || history.last_error() != LEASE_LOST {
            return Ok(());
        }
        let mut consumer = Consumer {
            name: call.consumer.clone(),
            host: call.host.clone(),
            ..Consumer::default()
        };
        let delivery = Delivery {
            message_id: receipt.id.clone(),
            number: receipt.number,
            ..Delivery::default()
        };
        self.made.overdue.push(consumer.keep_overdue(delivery));
        self.made.state.consumers.push(consumer);
        self.renew(call);
        Ok(())
    }

    /// Keeps the places of the jobs whose messages an operator drops.
    pub(super) fn keep_jobs_of(&mut self, dropped: &BTreeSet<String>) {
        if !self.input.records.declaration.shared {
            return;
        }
        for consumer in
            self.made.state.consumers.iter_mut().filter(|consumer| consumer.tells_ends_of_jobs())
        {
            let running = consumer.held.iter().filter(|held| dropped.contains(&held.message_id));
            for delivery in running.cloned().collect::<Vec<_>>() {
                self.made.overdue.push(consumer.keep_overdue(delivery));
            }
        }
    }

    /// Whether a message must wait for the end of an overdue job.
    pub(super) fn waits_for_overdue(&self, id: &str) -> bool {
        let key = ids::ordering_key(id);
        let has_key = |job: &Delivery| key.is_some() && ids::ordering_key(&job.message_id) == key;
        let is_behind_key =
            self.overdue_jobs().any(|(_, job)| has_key(job) && !is_copy_of(job, id));
        is_behind_key
            || self.overdue_jobs().filter(|(_, job)| is_copy_of(job, id)).count() >= COPIES_MAX
    }

    fn overdue_jobs(&self) -> impl Iterator<Item = (&Consumer, &Delivery)> {
        let consumers = self.made.state.consumers.iter();
        consumers.flat_map(|consumer| consumer.overdue.iter().map(move |job| (consumer, job)))
    }

    /// The jobs that were overdue when the round began, and have ended since.
    pub(super) fn ended_overdue_jobs(&self) -> impl Iterator<Item = &Delivery> {
        let earlier = self.input.records.state.consumers.iter().flat_map(|one| &one.overdue);
        earlier.filter(|job| {
            let receipt = Receipt::of(job);
            !self.overdue_jobs().any(|(_, running)| receipt.names(running))
        })
    }

    /// Gives the messages of the overdue jobs that have ended their blocked attempts back.
    pub(super) fn return_blocked_attempts(&mut self) -> Result<(), Need> {
        if self.input.records.declaration.deliveries_max == 0 {
            return Ok(());
        }
        let (dead, waiting): (Vec<_>, Vec<_>) =
            self.ended_overdue_jobs().cloned().partition(|job| !job.dead_letter_id.is_empty());
        self.made.recalled_letters.extend(dead.into_iter().map(|job| job.dead_letter_id));
        self.need_progress(waiting.iter().map(|job| &job.message_id))?;
        for Delivery { message_id: id, .. } in waiting {
            let mut history = self.history_of(&id)?;
            // A delivery has left the blocked attempts out of its own count.
            if history.blocked == 0 || self.is_held(&id) || self.is_handled(&id)? {
                continue;
            }
            history.count = history.count.saturating_sub(history.blocked);
            history.blocked = 0;
            self.rely_on(&id)?;
            self.put(self.input.group.history_key(&id), Some(value_of(&history)));
            self.histories.insert(id, history);
        }
        Ok(())
    }

    /// Lets the overdue jobs of a message find its dead letter, if that has blocked attempts. Returns the letter's id then.
    pub(super) fn note_letter_in_jobs(
        &mut self,
        id: &str,
        history: &History,
    ) -> Result<Option<String>, Need> {
        if history.blocked == 0 {
            return Ok(None);
        }
        let known = self.input.records.letter_ids.get(id);
        let letter_id = known.ok_or_else(|| Need::LetterId(id.to_owned(), history.count))?;
        let jobs = self.made.state.consumers.iter_mut().flat_map(|one| &mut one.overdue);
        for job in jobs.filter(|job| is_copy_of(job, id)) {
            job.dead_letter_id.clone_from(letter_id);
        }
        Ok(Some(letter_id.clone()))
    }

    /// Counts the tries that a message's own copies have kept from beginning. Each takes its pause and its time-out, as if it hung.
    fn fail_blocked_tries(&mut self, id: &str) -> Result<(), Need> {
        let Some(timeout_ns) = self.blocked_try_ns(id) else { return Ok(()) };
        for _ in 0..BLOCKED_TRIES_MAX {
            let Some(history) = self.history_of_late_try(id, timeout_ns)? else { break };
            let ended_ns = history.pause_end_ns().saturating_add(timeout_ns);
            self.fail_try(id, history, ended_ns)?;
        }
        Ok(())
    }

    /// Counts the try of a hanging message that no thread has taken, because all threads hang.
    ///
    /// Behind a backlog, a try waits as long, but then other jobs run. The rules see only the present jobs, so they count one try, which ends now.
    fn fail_untaken_try(&mut self, id: &str) -> Result<(), Need> {
        // The free threads of a drain ask only between its jobs, so their silence does not mean that they hang.
        let copies = self.overdue_jobs().filter(|(consumer, job)| {
            consumer.is_worker && !consumer.skips_timeout_pause && job.message_id == id
        });
        let Some(timeout_ns) = copies.filter_map(|(_, job)| job.timeout_ns()).max() else {
            return Ok(());
        };
        match self.history_of_late_try(id, timeout_ns)? {
            Some(history) if !self.has_working_consumer()? => {
                self.fail_try(id, history, self.input.now_ns)
            }
            _ => Ok(()),
        }
    }

    /// Whether a consumer asks for a message, or has a job that is not overdue.
    fn has_working_consumer(&self) -> Result<bool, Need> {
        let super::Input { batch, records, now_ns, grace_end_ns, .. } = *self.input;
        let works = |consumer: &Consumer| {
            !consumer.held.is_empty() && consumer.lease_end_with(grace_end_ns) > now_ns
        };
        if batch.has_taker() || self.made.state.consumers.iter().any(works) {
            return Ok(true);
        }
        Ok(records.holders.as_ref().ok_or(Need::Holders)?.iter().any(works))
    }

    /// The history of a message whose next try has been due for a whole time-out, if the group counts that try.
    fn history_of_late_try(&self, id: &str, timeout_ns: u64) -> Result<Option<History>, Need> {
        let super::Input { records, now_ns, .. } = *self.input;
        if records.declaration.deliveries_max == 0 || records.pause.is_some() || self.is_held(id) {
            return Ok(None);
        }
        let history = self.history_of(id)?;
        // A handled message has no history.
        let has_tries =
            history.failed_ns > 0 && !records.declaration.is_exhausted_by(history.count);
        let is_late = history.pause_end_ns().saturating_add(timeout_ns) <= now_ns;
        Ok((has_tries && is_late && self.open_payload(id)?.is_some()).then_some(history))
    }

    /// Ends a try that has never begun.
    fn fail_try(&mut self, id: &str, mut history: History, ended_ns: u64) -> Result<(), Need> {
        let began_ns = history.pause_end_ns();
        history.count += 1;
        history.blocked += 1;
        history.failed_ns = ended_ns;
        // In a drain, neither a try nor its pause takes time.
        history.pause_ms = match ended_ns == began_ns {
            true => 0,
            false => self.input.records.declaration.pause_ms_after(history.count),
        };
        // One entry stands for all such tries, so the history keeps the hosts of the copies.
        history.past.pop_if(|last| last.error == BLOCKED);
        history.add(PastDelivery {
            host: String::new(),
            began_ms: began_ns / NS_PER_MS,
            ended_ms: ended_ns / NS_PER_MS,
            error: BLOCKED.to_owned(),
        });
        self.rely_on_lease(id);
        self.retry_or_give_up(id, history)
    }

    /// How long a try lasts that the message's own copies keep from beginning. `None` if they leave room for it.
    fn blocked_try_ns(&self, id: &str) -> Option<u64> {
        let of_loops = self.overdue_jobs().filter(|(consumer, _)| !consumer.is_pool);
        let copies: Vec<_> = of_loops.filter(|(_, job)| is_copy_of(job, id)).collect();
        // A message that has come back from the dead letters waits with its attempts, until it has begun one of them.
        if copies.iter().all(|(_, job)| job.message_id != id) {
            return None;
        }
        let has_all_copies = copies.len() >= COPIES_MAX;
        // The copies of several messages can fill the limit together.
        let limit = self.input.records.declaration.limit as usize;
        let fills_limit = (1..=self.overdue_jobs().count()).contains(&limit);
        if !has_all_copies && !fills_limit {
            return None;
        }
        if has_all_copies && copies.iter().all(|(consumer, _)| consumer.skips_timeout_pause) {
            return Some(0);
        }
        copies.iter().filter_map(|(_, job)| job.timeout_ns()).max()
    }
}

/// A redriven message has another id in its key, and is the same message to its jobs.
fn is_copy_of(job: &Delivery, id: &str) -> bool {
    ids::origin(&job.message_id) == ids::origin(id)
}
