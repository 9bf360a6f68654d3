//! The calls that wait for a reference, which is an argument whose key has no value yet. They occupy no executor meanwhile.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use aft_calls::{MissingKeys, key_digest};
use aft_core::timers::TimerId;
use aft_core::{Map, abbreviated};

use crate::answering::Answer;
use crate::backlog::End;
use crate::call::{CallNumber, CallState};
use crate::retries::backoff;
use crate::scheduler::{Scheduler, Timer};

/// The wait of one call. It lasts through the attempts that find the key still missing.
struct Wait {
    /// The first of the missing keys, and their number.
    key: String,
    count: u32,
    began_at: Duration,
    /// The deadline counts from this time.
    since: Duration,
    looks: u32,
    /// `None` while an attempt looks for the key.
    timer: Option<TimerId>,
}

#[derive(Default)]
pub(crate) struct References {
    waits: Map<CallNumber, Wait>,
    /// The waiting calls, behind the digests of their keys.
    by_key: BTreeSet<(u64, CallNumber)>,
    /// When waiting calls have last come closer to their keys, by their arrival. Younger calls have later times here.
    progress: BTreeMap<Duration, Duration>,
}

impl References {
    fn remove(&mut self, call: CallNumber) -> Option<Wait> {
        let wait = self.waits.remove(&call)?;
        self.by_key.remove(&(key_digest(&wait.key), call));
        Some(wait)
    }

    /// The last progress of any call that had arrived by a time.
    fn progress_up_to(&self, arrival: Duration) -> Duration {
        self.progress.range(..=arrival).next_back().map(|(_, at)| *at).unwrap_or_default()
    }

    pub(crate) fn forget_progress_before(&mut self, time: Duration) {
        while let Some(oldest) = self.progress.first_entry().filter(|entry| *entry.get() < time) {
            oldest.remove();
        }
    }

    pub(crate) fn key_of(&self, call: CallNumber) -> Option<&str> {
        self.waits.get(&call).map(|wait| wait.key.as_str())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.waits.is_empty() && self.by_key.is_empty()
    }
}

impl Scheduler {
    /// Ends an attempt that has found no value under a key, and lets its call wait.
    pub(crate) fn wait_for_keys(&mut self, number: CallNumber, missing: MissingKeys) {
        let MissingKeys { first: key, count } = missing;
        if let Some(call) = self.calls.get_mut(number) {
            call.note_setback("a reference has no value yet", "");
        }
        self.stop(number, CallState::Pausing);
        self.give_up_keys(number);
        let wait = match self.references.remove(number) {
            Some(wait) if wait.key == key && wait.count <= count => wait,
            // Each key that arrives starts the deadline again.
            _ => Wait { key, count, began_at: self.now, since: self.now, looks: 0, timer: None },
        };
        self.continue_wait(number, wait);
    }

    fn continue_wait(&mut self, number: CallNumber, mut wait: Wait) {
        wait.since = wait.since.max(self.hopeful_at(number, &wait));
        if self.now >= wait.since + self.config.deadline {
            let why = format!("the reference {:?} has no value", abbreviated(&wait.key));
            return self.answer(number, Answer::Error(why));
        }
        wait.looks = wait.looks.saturating_add(1);
        // Other calls inherit the time of this one, which must not grow older than their deadline.
        let pause = backoff(&mut self.random, wait.looks).min(self.config.deadline / 4);
        wait.timer = Some(self.timers.set(self.now + pause, Timer::Reference(number)));
        self.references.by_key.insert((key_digest(&wait.key), number));
        self.references.waits.insert(number, wait);
    }

    /// The last time at which a call had a reason to expect its key.
    fn hopeful_at(&mut self, number: CallNumber, wait: &Wait) -> Duration {
        let producer = self.calls.producer_of(&wait.key).filter(|producer| *producer != number);
        let inherited = producer.map(|producer| match self.references.waits.get(&producer) {
            // Calls that wait for each other only hand each other old times, and so run out of time.
            Some(wait) => wait.since,
            None => self.now,
        });
        if inherited == Some(self.now) {
            self.note_progress(number);
        }
        // Waiting calls may form a chain, in any order. Later ones do not count, or a busy scheduler would never end a wait.
        let of_others = self.references.progress_up_to(wait.began_at + self.config.deadline);
        of_others.max(inherited.unwrap_or_default())
    }

    fn note_progress(&mut self, number: CallNumber) {
        let Some(call) = self.calls.get(number) else { return };
        self.references.progress.split_off(&call.arrived_at);
        self.references.progress.insert(call.arrived_at, self.now);
    }

    /// Lets a call look for its key again, which a script or another scheduler may have written.
    pub(crate) fn look_for_key(&mut self, number: CallNumber) {
        let Some(wait) = self.references.waits.get_mut(&number) else { return };
        wait.timer = None;
        // Only its own call writes a future.
        if self.calls.with_future(&wait.key).is_none() {
            // The call that writes the key may be further back in the same batch.
            return self.end_pause(number, End::Back);
        }
        if let Some(wait) = self.references.remove(number) {
            self.continue_wait(number, wait);
        }
    }

    /// Retries the calls that wait for a key which this scheduler may just have written.
    pub(crate) fn wake_for_key(&mut self, digest: u64) {
        let range = (digest, CallNumber(0))..=(digest, CallNumber(u64::MAX));
        let waiting: Vec<_> = self.references.by_key.range(range).map(|(_, call)| *call).collect();
        for number in waiting.into_iter().rev() {
            if self.end_wait_for_key(number, true) {
                self.end_pause(number, End::Front);
            }
        }
    }

    /// Forgets the wait of a call, if it has one. Returns whether the call was between two attempts.
    pub(crate) fn end_wait_for_key(&mut self, number: CallNumber, has_key: bool) -> bool {
        let Some(wait) = self.references.remove(number) else { return false };
        if has_key {
            self.note_progress(number);
        }
        wait.timer.inspect(|timer| self.timers.cancel(*timer)).is_some()
    }
}
