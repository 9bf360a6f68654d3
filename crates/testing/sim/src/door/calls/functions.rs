//! Interprets the script of one function, and records what the function sees.

use std::collections::VecDeque;
use std::time::Duration;

use aft_api::v1::{Change, Entry};
use aft_calls::{Access, Arguments, Raised, Report, Task, report};
use bytes::Bytes;
use fastrand::Rng;
use prost::Message;
use xxhash_rust::xxh3::xxh3_64;

use super::record::{Calls, Run, mark_of, numbers_in, text_of, value_of};
use super::works::{CLAIMED, FUNCTIONS, Step};
use crate::door::record::number_in;

/// What a function needs of its executor next.
pub(super) enum Action {
    Access(Access),
    Sleep(Duration),
    Report(Report),
    Crash,
}

pub(super) struct Function {
    task: u64,
    accesses: u64,
    /// Its number in the record, which is also its result and the value of its writes.
    run: usize,
    /// The first step stays here while it waits for a read.
    steps: VecDeque<Step>,
    /// The writes that the sidecar has not had.
    changes: Vec<Change>,
}

pub(super) fn fingerprint_of(task: &Task) -> Bytes {
    let arguments: Vec<u8> =
        task.call_arguments.values().flat_map(Message::encode_to_vec).collect();
    Bytes::copy_from_slice(&xxh3_64(&arguments).to_be_bytes())
}

impl Function {
    /// The first argument is the number of the work, and the others are the runs of the predecessors, or the one that is
    /// continued. `None` if the task has other arguments or other code.
    pub(super) fn begin(calls: &mut Calls, task: &Task, now: Duration) -> Option<Self> {
        let numbers = task.arguments.iter().map(|argument| number_in(&argument.body));
        let numbers: Vec<usize> = numbers.collect::<Option<_>>()?;
        let (work, inputs) = numbers.split_first()?;
        let function = FUNCTIONS.iter().position(|name| *name == task.function)?;
        let called = calls.works.get(*work)?;
        let (carried, inputs) = match called.is_continuation {
            true => inputs.split_first().map(|(carried, rest)| (Some(*carried), rest))?,
            false => (None, inputs),
        };
        let given =
            inputs.iter().map(|run| calls.runs.get(*run).map(|input| (input.work, input.function)));
        let expected = called.shape.predecessors_of(function).map(|earlier| Some((*work, earlier)));
        if !given.eq(expected) || task.code.as_ref().is_some_and(|code| *code != task.function) {
            return None;
        }
        let steps = called.scripts.get(function)?.iter().cloned().collect();
        let (work, inputs) = (*work, inputs.to_vec());
        calls.runs.push(Run { work, function, inputs, carried, began: now, ..Run::default() });
        Some(Self {
            task: task.number,
            accesses: 0,
            run: calls.runs.len() - 1,
            steps,
            changes: Vec::new(),
        })
    }

    pub(super) fn next_action(&mut self, calls: &mut Calls, rng: &mut Rng) -> Action {
        while let Some(step) = self.steps.front().cloned() {
            let keys = match &step {
                Step::Get(key) | Step::Increment(key) | Step::Claim(key) => vec![key.clone()],
                Step::GetInputs => {
                    let Run { inputs, carried, .. } = &calls.runs[self.run];
                    inputs.iter().chain(carried).map(mark_of).collect()
                }
                _ => Vec::new(),
            };
            if !keys.is_empty() {
                let changes = std::mem::take(&mut self.changes);
                self.accesses += 1;
                let number = self.accesses;
                return Action::Access(Access {
                    task: self.task,
                    changes,
                    keys,
                    number,
                    ..Access::default()
                });
            }
            self.steps.pop_front();
            match step {
                Step::Put(key) => self.put(calls, key, &[self.run]),
                Step::Sleep(time) => return Action::Sleep(time),
                Step::Raise { text, percent } if rng.u32(..100) < percent => {
                    let raised = Raised { text: text.to_owned(), ..Raised::default() };
                    return self.report(report::Ending::Raised(raised));
                }
                Step::Crash { percent } if rng.u32(..100) < percent => return Action::Crash,
                _ => {}
            }
        }
        calls.runs[self.run].has_returned = true;
        self.report(report::Ending::Returned(Arguments { values: vec![value_of(self.run)] }))
    }

    /// Ends the step that has waited for a read. Without its entry, it goes on like a function that catches the exception.
    pub(super) fn take_entries(&mut self, calls: &mut Calls, entries: Vec<Entry>) {
        let value = entries.first().and_then(|entry| entry.value.clone());
        calls.runs[self.run]
            .reads
            .extend(entries.into_iter().map(|entry| (entry.key, entry.value)));
        match self.steps.pop_front() {
            Some(Step::Increment(key)) => {
                let mut runs = numbers_in(value.as_deref());
                runs.push(self.run);
                self.put(calls, key, &runs);
            }
            Some(Step::Claim(_)) if value.is_some() => {
                self.steps.push_front(Step::Raise { text: CLAIMED, percent: 100 });
            }
            Some(Step::Claim(key)) => self.put(calls, key, &[self.run]),
            _ => {}
        }
    }

    /// The first write of a run also writes its mark.
    fn put(&mut self, calls: &mut Calls, key: String, runs: &[usize]) {
        let change =
            |key, runs: &[usize]| Change { key, value: text_of(runs), ..Change::default() };
        if !std::mem::replace(&mut calls.runs[self.run].has_written, true) {
            self.changes.push(change(mark_of(&self.run), &[self.run]));
        }
        self.changes.push(change(key, runs));
    }

    fn report(&mut self, ending: report::Ending) -> Action {
        Action::Report(Report {
            changes: std::mem::take(&mut self.changes),
            ending: Some(ending),
            ..Report::default()
        })
    }
}
