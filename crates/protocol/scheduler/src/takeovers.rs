//! Runs the stored calls of a process that has died, is paused, or has stopped.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use aft_api::v1::{Entry, Failure, TransactResponse};
use aft_calls::{JournalState, NumberRange, StoredCall};
use prost::Message;

use crate::call::{Call, CallNumber, CallState, Caller};
use crate::dag::Dag;
use crate::errands::{Errand, Purpose, change, entries_of};
use crate::journal::{BEAT_EACH, GROUP_CALLS_MAX, JournalName, ranges_of};
use crate::names::{journal_keys, record_key, uuid_in_journal};
use crate::record::Record;
use crate::scheduler::Scheduler;

/// A read has fewer records if they might be larger together.
const READ_BYTES_MAX: u64 = 16 << 20;

struct Takeover {
    owners_beat: u64,
    largest_bytes: u64,
    /// The numbers whose records have yet to be read.
    unread: VecDeque<NumberRange>,
    unfinished: BTreeSet<u64>,
    /// Is far ahead while a read is in progress.
    read_at: Duration,
    is_writing: bool,
    beat: u64,
    beat_at: Duration,
    /// The last state that was sent leaves nothing to this scheduler.
    is_over: bool,
}

impl Takeover {
    fn next_numbers(&self) -> Option<Range<u64>> {
        let count = (READ_BYTES_MAX / self.largest_bytes.max(1)).clamp(1, GROUP_CALLS_MAX);
        let NumberRange { start, end } = *self.unread.front()?;
        Some(start..end.min(start.saturating_add(count)))
    }

    fn note_read(&mut self, numbers: &Range<u64>) {
        if let Some(range) = self.unread.front_mut().filter(|range| range.start == numbers.start) {
            range.start = numbers.end;
        }
        self.unread.pop_front_if(|range| range.start >= range.end);
    }
}

#[derive(Default)]
pub(crate) struct Takeovers(BTreeMap<JournalName, Takeover>);

impl Takeovers {
    /// `None` unless this scheduler keeps the journal.
    pub(crate) fn owners_beat(&self, journal: &str) -> Option<u64> {
        self.0.get(journal).map(|takeover| takeover.owners_beat)
    }

    pub(crate) fn finish(&mut self, journal: &str, number: u64) {
        if let Some(takeover) = self.0.get_mut(journal) {
            takeover.unfinished.remove(&number);
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl Scheduler {
    pub(crate) fn take_over(&mut self, name: JournalName, owners_beat: u64, state: &JournalState) {
        tracing::info!(
            event = "scheduler.calls_taken_over",
            from = ?state.address,
            "taking over the stored calls of a scheduler that has stopped or is silent"
        );
        let takeover = Takeover {
            owners_beat,
            largest_bytes: state.largest_bytes,
            unread: state.unfinished.iter().copied().collect(),
            unfinished: BTreeSet::new(),
            read_at: self.now,
            is_writing: false,
            beat: 0,
            beat_at: self.now,
            is_over: false,
        };
        self.takeovers.0.insert(name, takeover);
    }

    /// Leaves a journal to another scheduler. Calls that are about to end go on.
    pub(crate) fn give_back(&mut self, name: &str) {
        tracing::info!(
            event = "scheduler.calls_given_back",
            "leaving stored calls to a scheduler that works on them, too"
        );
        self.takeovers.0.remove(name);
        self.forget_stored_calls(|record| *record.journal == *name);
    }

    pub(crate) fn forget_stored_calls(&mut self, is_meant: impl Fn(&Record) -> bool) {
        let may_go =
            |call: &Call| call.record.as_deref().is_some_and(&is_meant) && !call.is_ending();
        let meant = self.calls.all().filter(|(_, call)| may_go(call));
        let mut numbers: Vec<_> = meant.map(|(number, _)| number).collect();
        // The youngest goes first, because the end of an older call in the line would start it.
        numbers.sort_unstable();
        numbers.into_iter().rev().for_each(|number| self.forget(number));
    }

    fn forget(&mut self, number: CallNumber) {
        self.note_for_cancellation(number, None);
        self.end_wait_for_key(number, false);
        self.stop(number, CallState::Answering);
        let next = self.line.leave(number, None);
        self.start_each(next);
        if let Some(call) = self.calls.remove(number)
            && let Caller::Future { waiters, .. } = call.caller
        {
            self.answer_waiters(waiters, &call.id, None);
        }
    }

    pub(crate) fn continue_takeovers(&mut self) {
        for name in self.takeovers.0.keys().cloned().collect::<Vec<_>>() {
            self.load_records(&name);
            self.write_takeover(name);
        }
    }

    fn load_records(&mut self, name: &JournalName) {
        let has_room = self.takes_calls() && !self.is_stopping();
        let Some(takeover) = self.takeovers.0.get_mut(name) else { return };
        let is_due = has_room && self.now >= takeover.read_at;
        let Some(numbers) = takeover.next_numbers().filter(|_| is_due) else { return };
        takeover.read_at = Duration::MAX;
        let keys = numbers.clone().map(|number| record_key(&uuid_in_journal(name, number)));
        let errand = Errand::get(keys.collect(), Purpose::LoadRecords(name.clone(), numbers));
        self.errands.submit(errand.with_reserved_keys());
    }

    pub(crate) fn end_record_load(
        &mut self,
        name: &JournalName,
        numbers: Range<u64>,
        read: Result<TransactResponse, Failure>,
    ) {
        let Some(takeover) = self.takeovers.0.get_mut(name) else { return };
        let response = match read {
            Ok(response) => response,
            Err(failure) => {
                // Continuations may have made the records larger than their journal says.
                takeover.largest_bytes = READ_BYTES_MAX;
                takeover.read_at = self.now + BEAT_EACH;
                return log_unreadable(&failure.detail);
            }
        };
        takeover.read_at = self.now;
        takeover.note_read(&numbers);
        for (number, entry) in numbers.zip(entries_of(response)) {
            self.take_record(name, number, entry);
        }
    }

    fn take_record(&mut self, journal: &JournalName, number: u64, entry: Entry) {
        // A slice would keep the whole response in memory.
        let stage = match entry.value.as_deref().map(StoredCall::decode) {
            Some(Ok(stage)) => stage,
            Some(Err(why)) => return log_unreadable(&format!("{}: {why}", entry.key)),
            None => return,
        };
        let Some(takeover) = self.takeovers.0.get_mut(journal) else { return };
        takeover.unfinished.insert(number);
        if let Some(known) = self.calls.with_future(&stage.id).and_then(|own| self.calls.get(own)) {
            // The call is left from an earlier takeover of the same journal.
            if known.record.is_none() {
                takeover.unfinished.remove(&number);
            }
            return;
        }
        let caller = Caller::Future {
            output_key: stage.call.as_ref().map(|call| call.output_key.clone()).unwrap_or_default(),
            lifetime: (stage.lifetime_ms > 0).then(|| Duration::from_millis(stage.lifetime_ms)),
            unacknowledged: None,
            waiters: Vec::new(),
        };
        let dag = Arc::new(Dag::named("", stage.is_function));
        let mut call = Call::new(stage.id.clone(), caller, dag, self.now);
        call.bytes = stage.encoded_len();
        call.record = Some(Box::new(Record::new(journal.clone(), number, entry.timestamp_ns)));
        let number = self.calls.insert(call);
        self.enter_stage(number, stage);
    }

    fn write_takeover(&mut self, name: JournalName) {
        let is_released = self.is_releasing();
        let Some(takeover) = self.takeovers.0.get_mut(&name) else { return };
        let is_finished = takeover.unread.is_empty() && takeover.unfinished.is_empty();
        if takeover.is_writing || !(is_finished || is_released || self.now >= takeover.beat_at) {
            return;
        }
        takeover.is_writing = true;
        takeover.is_over = is_finished || is_released;
        takeover.beat += 1;
        takeover.beat_at = self.now + BEAT_EACH;
        let mut unfinished = ranges_of(&takeover.unfinished);
        unfinished.extend(&takeover.unread);
        let state = JournalState {
            keeper: self.journal.name.to_string(),
            address: self.config.address.clone(),
            beat: takeover.beat,
            owners_beat: takeover.owners_beat,
            unfinished,
            largest_bytes: takeover.largest_bytes,
            is_released,
        };
        let [_, key] = journal_keys(&name);
        let changes = vec![change(key, state.encode_to_vec().into(), None)];
        let errand = Errand::put(changes, Purpose::WriteTakeover(name));
        self.submit_with_deadline(errand.with_reserved_keys());
    }

    /// After a failure, the journal looks unfinished, and is taken over once more.
    pub(crate) fn end_takeover_write(&mut self, name: &str) {
        match self.takeovers.0.get_mut(name) {
            Some(takeover) if takeover.is_over => _ = self.takeovers.0.remove(name),
            Some(takeover) => takeover.is_writing = false,
            None => {}
        }
    }
}

fn log_unreadable(why: &str) {
    tracing::error!(event = "scheduler.record_unreadable", "a stored call cannot be read: {why:?}");
}
