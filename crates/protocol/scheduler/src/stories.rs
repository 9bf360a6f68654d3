//! Notes what happens to each call, and describes calls to operators.

use std::collections::BTreeMap;
use std::time::Duration;

use aft_calls::Done;
use aft_calls::done::Ending;
use aft_core::abbreviated;

use crate::attempt::{Attempt, Progress};
use crate::call::{Call, CallNumber, CallState};
use crate::cluster::ExecutorId;
use crate::orders::Placement;
use crate::scheduler::Scheduler;
use crate::views::{AttemptStory, Fate, RunStory, Story, Subject, SubjectView, VersionView};

const ATTEMPTS_MAX: usize = 10;
const RUNS_MAX: usize = 50;
const NAMED_MAX: usize = 20;
/// Histories keep thousands of stories.
const TEXT_CHARACTERS_MAX: usize = 300;

fn shortened(text: &str) -> String {
    let end = text.char_indices().nth(TEXT_CHARACTERS_MAX).map_or(text.len(), |(end, _)| end);
    text[..end].to_owned()
}

fn total_of(times_us: &[u64]) -> Duration {
    times_us
        .iter()
        .copied()
        .map(Duration::from_micros)
        .fold(Duration::ZERO, Duration::saturating_add)
}

impl Call {
    pub(crate) fn note_attempt(&mut self, now: Duration) {
        if self.attempts.len() == ATTEMPTS_MAX {
            self.attempts.remove(0);
        }
        let number = self.retries.attempts;
        self.attempts.reserve_exact(1);
        self.attempts.push(AttemptStory { number, began_at: now, ..AttemptStory::default() });
    }

    fn note_functions(&mut self, functions: Vec<RunStory>) {
        if let Some(attempt) = self.attempts.last_mut() {
            attempt.runs.extend(functions.into_iter().take(RUNS_MAX - attempt.runs.len()));
        }
    }

    /// Notes why the latest attempt has not succeeded. `conflict` is its key, or empty.
    pub(crate) fn note_setback(&mut self, why: &str, conflict: &str) {
        if let Some(attempt) = self.attempts.last_mut() {
            attempt.failure = shortened(why);
            attempt.conflict = shortened(conflict);
        }
    }

    pub(crate) fn story(&self, attempts: Vec<AttemptStory>, state: Fate) -> Story {
        Story {
            id: self.id.clone(),
            subject: self.dag.subject.clone(),
            version: self.version,
            client_id: shortened(&self.client_id),
            output_key: shortened(self.output_key()),
            is_continuation: self.stage > 0,
            arrived_at: self.arrived_at,
            attempt_count: self.retries.attempts,
            attempts,
            state,
        }
    }

    pub(crate) fn has_name(&self, name: &str) -> bool {
        !name.is_empty() && [&self.id, &self.client_id, self.output_key()].contains(&name)
    }

    /// Whether the call's id has committed, or may do so without a further order.
    pub(crate) fn may_commit(&self) -> bool {
        self.retries.has_committed || self.is_ending()
    }

    /// Whether the call waits for the store to say how it ends.
    pub(crate) fn is_ending(&self) -> bool {
        matches!(self.state, CallState::Committing(_) | CallState::Answering)
    }
}

impl Scheduler {
    /// The calls that have not ended, and have this id, `client_id` or output key. The latest one is last.
    pub fn stories(&self, name: &str) -> Vec<Story> {
        let named = self.calls_named(name);
        let latest = &named[named.len().saturating_sub(NAMED_MAX)..];
        latest.iter().filter_map(|number| self.story_of(*number)).collect()
    }

    /// The oldest calls that have not ended.
    pub fn oldest_stories(&self, count: usize) -> Vec<Story> {
        let mut numbers: Vec<_> = self.calls.unfinished().map(|(number, _)| number).collect();
        numbers.sort_unstable();
        numbers.into_iter().take(count).filter_map(|number| self.story_of(number)).collect()
    }

    /// The number of calls whose callers have no answer yet.
    pub fn unfinished_calls(&self) -> usize {
        self.calls.len()
    }

    /// Each DAG that takes calls, and each other DAG or function that has unfinished ones.
    pub fn subjects(&self) -> Vec<SubjectView> {
        let empty = |subject: &Subject, version| SubjectView {
            subject: subject.clone(),
            version,
            waiting: 0,
            running: 0,
            oldest_at: None,
        };
        let mut views = BTreeMap::new();
        for (name, entry) in self.directory.catalog.current() {
            let subject = Subject { name: name.as_str().into(), is_function: false };
            let view = empty(&subject, (!entry.is_registered).then_some(entry.version));
            views.insert(subject, view);
        }
        for (_, call) in self.calls.unfinished() {
            let subject = &call.dag.subject;
            let view = views.entry(subject.clone()).or_insert_with(|| empty(subject, None));
            *if call.state.is_active() { &mut view.running } else { &mut view.waiting } += 1;
            view.oldest_at = view.oldest_at.into_iter().chain([call.arrived_at]).min();
        }
        views.into_values().collect()
    }

    /// The versions of all applications. `None` until the scheduler has read them from the store.
    pub fn versions(&self) -> Option<Vec<VersionView>> {
        self.directory.first_sequence.map(|_| self.directory.catalog.versions())
    }

    fn calls_named(&self, name: &str) -> Vec<CallNumber> {
        let named = self.calls.unfinished().filter(|(_, call)| call.has_name(name));
        let mut numbers: Vec<_> = named.map(|(number, _)| number).collect();
        numbers.sort_unstable();
        numbers
    }

    pub(crate) fn story_of(&self, number: CallNumber) -> Option<Story> {
        let call = self.calls.get(number)?;
        let mut attempts = call.attempts.clone();
        let running = match &call.state {
            CallState::Running(attempt) => self.runs_in_progress(call, attempt),
            _ => Vec::new(),
        };
        let oldest = running.iter().filter_map(|run| run.last()).min_by_key(|run| run.began_at);
        let state = Fate::Unfinished {
            is_running: call.state.is_active(),
            may_commit: call.may_commit(),
            doing: self.doing(number, &call.state, oldest),
        };
        if let Some(latest) = attempts.last_mut() {
            latest.runs.extend(running.into_iter().flatten().take(RUNS_MAX));
        }
        Some(call.story(attempts, state))
    }

    /// The functions of each open run, the oldest run first.
    fn runs_in_progress(&self, call: &Call, attempt: &Attempt) -> Vec<Vec<RunStory>> {
        let run = |(step, progress): (usize, &Progress)| match progress {
            Progress::Sent(order) | Progress::Batched(order) => {
                self.run_in_progress(*order, call, step)
            }
            _ => None,
        };
        let mut runs: Vec<_> = attempt.steps.iter().enumerate().filter_map(run).collect();
        runs.sort_by_key(|run| run.first().map(|first| first.began_at));
        runs
    }

    /// The functions of an open run, up to the one that is running.
    pub(crate) fn run_in_progress(
        &self,
        order: u64,
        call: &Call,
        first: usize,
    ) -> Option<Vec<RunStory>> {
        let (executor, sent_at, passed_us) = self.orders.run_of(order)?;
        let took = (self.now - sent_at).saturating_sub(total_of(passed_us));
        Some(self.functions_of_run(call, (first, executor), sent_at, passed_us, took).collect())
    }

    /// The functions that a run has passed, and the next one. A prologue and an epilogue are none.
    fn functions_of_run(
        &self,
        call: &Call,
        (first, executor): (usize, ExecutorId),
        mut next_at: Duration,
        passed_us: &[u64],
        took: Duration,
    ) -> impl Iterator<Item = RunStory> {
        let executor = self.cluster.name_of(executor);
        let times = passed_us.iter().copied().map(Duration::from_micros).chain([took]);
        let steps = call.dag.sequence_from(call.plan(), first).zip(times);
        let stories = steps.map(move |(step, took)| {
            let began_at = next_at;
            next_at = next_at.saturating_add(took);
            let function = call.dag.steps[step].function.clone();
            RunStory { function, executor: executor.clone(), began_at, took }
        });
        stories.filter(|story| !story.function.is_empty())
    }

    fn doing(
        &self,
        number: CallNumber,
        state: &CallState,
        oldest_run: Option<&RunStory>,
    ) -> String {
        if let Some(RunStory { function, executor, took, .. }) = oldest_run {
            let function = abbreviated(function);
            return format!("{function} has been running for {} s on {executor}", took.as_secs());
        }
        if let Some(key) = self.references.key_of(number) {
            return format!("waits for the reference {:?}", abbreviated(key));
        }
        let text = match state {
            _ if self.cluster.executors() == 0 => "waits, because the scheduler has no executor",
            CallState::Loading => "waits for its code to be read from the store",
            CallState::Backlog if !self.cluster.has_ready_executor() => {
                "waits in the backlog, because no sidecar can reach the store"
            }
            CallState::Backlog => "waits in the backlog, because the executors have enough calls",
            CallState::Pausing => "pauses before its next attempt",
            CallState::Waiting => "waits for an older call with the same hot key or client_id",
            CallState::Running(_) => "waits for a free executor",
            CallState::Committing(_) => "is committing",
            CallState::Answering => "waits for the store",
        };
        text.to_owned()
    }

    /// Notes a run that has ended.
    pub(crate) fn note_run(&mut self, placement: Placement, done: &Done) {
        let Some(call) = self.calls.get(placement.call) else { return };
        let took = Duration::from_micros(done.took_us);
        let began_at = self.now.saturating_sub(took).saturating_sub(total_of(&done.passed_us));
        let began_at =
            began_at.max(call.attempts.last().map_or(began_at, |latest| latest.began_at));
        let first = (placement.step, placement.executor);
        let functions = self.functions_of_run(call, first, began_at, &done.passed_us, took);
        let lacks_code = matches!(done.ending, Some(Ending::LacksCode(_)));
        let begun = functions.take(done.passed_us.len() + usize::from(!lacks_code));
        let have_run: Vec<_> = begun.filter(|story| !story.took.is_zero()).collect();
        let Some(call) = self.calls.get_mut(placement.call) else { return };
        call.retries.has_side_effects |= done.has_side_effects;
        call.note_functions(have_run);
    }

    /// Notes the functions that have returned in the open runs of an attempt, which is about to end.
    pub(crate) fn note_passed(&mut self, number: CallNumber, attempt: &Attempt) {
        let Some(call) = self.calls.get(number) else { return };
        let mut runs = self.runs_in_progress(call, attempt);
        runs.iter_mut().for_each(|run| _ = run.pop());
        if let Some(call) = self.calls.get_mut(number) {
            call.note_functions(runs.concat());
        }
    }
}
