//! Stores calls before their callers get their futures. The journal of a process says which of its records may still exist.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use aft_api::v1::{Failure, Merge, TransactResponse, step};
use aft_calls::{CloudburstError, JournalState, NumberRange, StoredCall};
use bytes::Bytes;
use prost::Message;

use crate::answering::Answer;
use crate::call::{Call, CallNumber, Caller};
use crate::errands::{Errand, Purpose, change};
use crate::intake::not_run;
use crate::names::{call_id, journal_keys, record_key, uuid_in_journal};
use crate::record::Record;
use crate::retries::is_temporary;
use crate::scheduler::Scheduler;

/// The set with the names of all journals.
pub(crate) const JOURNALS_KEY: &str = "aft-cloudburst/journals";
/// A scheduler with unfinished calls shows this often that it is alive.
pub(crate) const BEAT_EACH: Duration = Duration::from_millis(1_500);
/// The most records in one commit or read. A journal's ranges leave out only gaps that are longer.
pub(crate) const GROUP_CALLS_MAX: u64 = 256;
/// A larger record has a commit of its own.
const GROUP_BYTES_MAX: usize = 1 << 20;

pub(crate) type JournalName = Arc<str>;

/// The record of a call whose caller waits for its future.
pub(crate) struct Unwritten {
    call: CallNumber,
    key: String,
    value: Bytes,
    /// The store has refused a group with this record, which may be the fault of another one.
    is_alone: bool,
}

/// The journal that this process has begun.
pub(crate) struct Journal {
    pub(crate) name: JournalName,
    length: u64,
    unfinished: BTreeSet<u64>,
    largest_bytes: usize,
    unwritten: VecDeque<Unwritten>,
    /// Whether [`JOURNALS_KEY`] has the name.
    pub(crate) is_listed: bool,
    /// One write at a time, so the states reach the store in their order, and the calls that arrive meanwhile form a group.
    is_writing: bool,
    beat: u64,
    beat_at: Duration,
    /// The last state that was sent has unfinished calls.
    was_busy: bool,
    was_released: bool,
}

impl Journal {
    pub(crate) fn new(random: u128) -> Self {
        Self {
            name: format!("{:024x}", random >> 32).into(),
            length: 0,
            unfinished: BTreeSet::new(),
            largest_bytes: 0,
            unwritten: VecDeque::new(),
            is_listed: false,
            is_writing: false,
            beat: 0,
            beat_at: Duration::ZERO,
            was_busy: false,
            was_released: false,
        }
    }

    /// Whether the store knows that the process has stopped, or has nothing of it.
    pub(crate) fn is_released(&self) -> bool {
        !self.is_writing && self.unwritten.is_empty() && (self.was_released || self.beat == 0)
    }

    fn is_due(&self, now: Duration, releases: bool) -> bool {
        let needs_beat = self.was_busy && now >= self.beat_at;
        let needs_release = releases && !self.is_released();
        !self.is_writing && (!self.unwritten.is_empty() || needs_beat || needs_release)
    }

    fn next_group(&mut self) -> Vec<Unwritten> {
        let mut group: Vec<_> = self.unwritten.pop_front().into_iter().collect();
        let mut bytes: usize = group.iter().map(|record| record.value.len()).sum();
        while (group.len() as u64) < GROUP_CALLS_MAX
            && group.first().is_some_and(|first| !first.is_alone)
            && let Some(next) =
                self.unwritten.pop_front_if(|next| bytes + next.value.len() <= GROUP_BYTES_MAX)
        {
            bytes += next.value.len();
            group.push(next);
        }
        group
    }
}

/// Few ranges that cover all numbers. This takes a step for each [`GROUP_CALLS_MAX`] of them.
pub(crate) fn ranges_of(numbers: &BTreeSet<u64>) -> Vec<NumberRange> {
    let mut ranges: Vec<NumberRange> = Vec::new();
    let mut from = 0;
    while let Some(&first) = numbers.range(from..).next() {
        let last = numbers.range(first..first.saturating_add(GROUP_CALLS_MAX)).next_back();
        from = last.unwrap_or(&first) + 1;
        match ranges.last_mut().filter(|range| first - range.end < GROUP_CALLS_MAX) {
            Some(range) => range.end = from,
            None => ranges.push(NumberRange { start: first, end: from }),
        }
    }
    ranges
}

impl Scheduler {
    /// Gives a call its id. It runs, and its caller gets the future, when the store has its record.
    pub(crate) fn store_call(&mut self, mut call: Call, mut stage: StoredCall) {
        let journal = &mut self.journal;
        let number = journal.length;
        journal.length += 1;
        journal.unfinished.insert(number);
        stage.id = call_id(uuid_in_journal(&journal.name, number), call.lifetime());
        let key = record_key(&stage.id);
        let value = Bytes::from(stage.encode_to_vec());
        journal.largest_bytes = journal.largest_bytes.max(value.len());
        call.id.clone_from(&stage.id);
        call.record = Some(Box::new(Record::new(journal.name.clone(), number, 0)));
        call.take_stage(stage);
        let call = self.calls.insert(call);
        journal.unwritten.push_back(Unwritten { call, key, value, is_alone: false });
    }

    /// Notes that the store has no record of a call any more.
    pub(crate) fn close_record(&mut self, number: CallNumber) {
        let Some(record) = self.calls.get_mut(number).and_then(|call| call.record.take()) else {
            return;
        };
        if record.journal == self.journal.name {
            self.journal.unfinished.remove(&record.number);
        } else {
            self.takeovers.finish(&record.journal, record.number);
        }
    }

    pub(crate) fn write_journal(&mut self) {
        let releases = self.is_releasing();
        let journal = &mut self.journal;
        if !journal.is_due(self.now, releases) {
            return;
        }
        journal.is_writing = true;
        if !journal.is_listed {
            let members = vec![Bytes::copy_from_slice(journal.name.as_bytes())];
            let merge = Merge { key: JOURNALS_KEY.to_owned(), members, ..Merge::default() };
            return self.submit_with_deadline(Errand::step(
                step::Step::Merge(merge),
                Purpose::ListJournal,
            ));
        }
        let group = journal.next_group();
        // Nobody looks at a released journal again once its calls have ended, so no record may follow.
        let is_released = releases && journal.unwritten.is_empty();
        journal.beat += 1;
        journal.beat_at = self.now + BEAT_EACH;
        journal.was_busy = !journal.unfinished.is_empty() && !is_released;
        journal.was_released = is_released;
        let state = JournalState {
            keeper: journal.name.to_string(),
            address: self.config.address.clone(),
            beat: journal.beat,
            unfinished: ranges_of(&journal.unfinished),
            largest_bytes: journal.largest_bytes as u64,
            is_released,
            ..JournalState::default()
        };
        let [key, _] = journal_keys(&journal.name);
        let records =
            group.iter().map(|record| change(record.key.clone(), record.value.clone(), None));
        let changes = records.chain([change(key, state.encode_to_vec().into(), None)]).collect();
        // The node must know the previous state, or this one could get an earlier timestamp.
        let session = self.session.own_tokens(self.now);
        let errand = Errand::put(changes, Purpose::WriteJournal(group)).after(session);
        self.submit_with_deadline(errand.with_reserved_keys());
    }

    pub(crate) fn end_journal_listing(&mut self, listed: Result<TransactResponse, Failure>) {
        self.journal.is_writing = false;
        self.journal.is_listed = listed.is_ok();
        if let Err(failure) = listed {
            self.journal.beat_at = self.now + BEAT_EACH;
            for record in std::mem::take(&mut self.journal.unwritten) {
                self.refuse_call(record.call, &failure);
            }
        }
    }

    pub(crate) fn end_journal_write(
        &mut self,
        group: Vec<Unwritten>,
        written: Result<TransactResponse, Failure>,
        is_in_doubt: bool,
    ) {
        self.journal.is_writing = false;
        match written {
            Ok(response) => group
                .into_iter()
                .for_each(|record| self.run_stored(record.call, response.timestamp_ns)),
            // No copy of the write can land any more, so a read tells.
            Err(_) if is_in_doubt => group.into_iter().for_each(|record| self.reload(record.call)),
            Err(failure) if group.len() > 1 && !is_temporary(&failure) => {
                for record in group.into_iter().rev() {
                    self.journal.unwritten.push_front(Unwritten { is_alone: true, ..record });
                }
            }
            Err(failure) => {
                group.into_iter().for_each(|record| self.refuse_call(record.call, &failure))
            }
        }
    }

    fn run_stored(&mut self, number: CallNumber, version_ns: u64) {
        self.acknowledge_call(number);
        let Some(Call { dag, record: Some(record), .. }) = self.calls.get_mut(number) else {
            return;
        };
        record.replace(version_ns);
        let dag = dag.clone();
        self.begin_stage(number, dag);
    }

    fn refuse_call(&mut self, number: CallNumber, failure: &Failure) {
        self.close_record(number);
        let why = not_run(&format!("the store does not take it: {}", failure.detail));
        // Cloudburst's client takes any reply to the call of a single function for a future.
        if self.calls.get(number).is_some_and(|call| call.dag.subject.is_function) {
            return self.answer(number, Answer::Error(why));
        }
        let error = match is_temporary(failure) {
            true => CloudburstError::NoResources,
            false => CloudburstError::Execution,
        };
        if let Some(Caller::Future { unacknowledged: Some(request), .. }) =
            self.calls.remove(number).map(|call| call.caller)
        {
            self.refuse(request, error, why);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: prop::test_runner::RngSeed::Fixed(1), ..Default::default() })]

        #[test]
        fn ranges_cover_each_number_and_leave_out_long_gaps(
            numbers in prop::collection::btree_set(0..20_000_u64, 0..200),
        ) {
            let ranges = ranges_of(&numbers);
            for number in &numbers {
                prop_assert!(ranges.iter().any(|range| (range.start..range.end).contains(number)));
            }
            let covered: u64 = ranges.iter().map(|range| range.end - range.start).sum();
            prop_assert!(covered <= numbers.len() as u64 * GROUP_CALLS_MAX);
            for [before, after] in ranges.array_windows() {
                prop_assert!(after.start >= before.end + GROUP_CALLS_MAX);
            }
        }
    }
}
