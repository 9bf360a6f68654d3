//! One attempt of a call: how far each function is, and which ones are ready.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use aft_calls::Value;

use crate::call::Call;
use crate::cluster::ExecutorId;
use crate::dag::{Dag, PROLOGUE, Plan};
use crate::line::Keys;
use crate::views::CallError;

pub(crate) enum Progress {
    Blocked,
    Ready,
    /// A sidecar has the order with this number.
    Sent(u64),
    /// The same, but other calls have a part in the order, too.
    Batched(u64),
    Finished {
        results: Kept<Value>,
        /// The transaction after this step.
        tokens: Kept<Arc<str>>,
    },
    /// In a DAG with conditional functions: the branch is not taken, because of an invalid result or of this error.
    Skipped(Option<Box<CallError>>),
}

/// What a step has left, until the last step that needs it has finished. A long chain would fill the memory otherwise.
pub(crate) struct Kept<T> {
    items: Vec<T>,
    uses_left: usize,
}

impl<T> Kept<T> {
    fn use_once(&mut self) {
        self.uses_left -= 1;
        if self.uses_left == 0 {
            self.items = Vec::new();
        }
    }
}

/// A conditional function runs for each of its inputs, until its result is valid.
#[derive(Default)]
struct Choice {
    /// The inputs that have finished, and have not been rejected. The function runs for the first one.
    candidates: VecDeque<usize>,
    /// Of its last run that has raised.
    error: Option<Box<CallError>>,
}

pub(crate) struct Attempt {
    pub(crate) steps: Vec<Progress>,
    /// For each step, the number of its predecessors that have neither finished nor been skipped.
    missing: Vec<usize>,
    choices: BTreeMap<usize, Choice>,
    /// What the functions have read and written so far.
    pub(crate) keys: Keys,
    pub(crate) began_at: Duration,
    /// The executor that has finished the latest function.
    pub(crate) last_executor: Option<ExecutorId>,
    /// The last sink has added its result to the set under the output key.
    pub(crate) has_merged_output: bool,
    /// A function has waited for a key, so the later ones must not read older versions than it has.
    pub(crate) has_waited: bool,
}

impl Attempt {
    /// Begins an attempt, and returns the step that is ready.
    pub(crate) fn begin(call: &Call, now: Duration) -> (Self, usize) {
        let plan = call.plan();
        let mut steps: Vec<_> = plan.predecessors.iter().map(|_| Progress::Blocked).collect();
        // Branches can be joined only if they continue from one token, which a batch cannot make. And an id must be looked up
        // before any function runs.
        let makes_token = |source| !(plan.has_branches && call.dag.can_batch(source));
        let first = match plan.successors[PROLOGUE][..] {
            [source] if call.once.is_none() && makes_token(source) => source,
            _ => PROLOGUE,
        };
        steps[first] = Progress::Ready;
        let attempt = Self {
            steps,
            missing: plan.predecessors.iter().map(Vec::len).collect(),
            choices: BTreeMap::new(),
            keys: Keys::default(),
            began_at: now,
            last_executor: None,
            has_merged_output: false,
            has_waited: false,
        };
        (attempt, first)
    }

    /// Notes the end of a step, and returns the steps that have become ready. An empty token says that the step has not used the
    /// transaction.
    pub(crate) fn finish(
        &mut self,
        (dag, plan): (&Dag, &Plan),
        step: usize,
        results: Vec<Value>,
        token: String,
    ) -> Vec<usize> {
        let tokens =
            if token.is_empty() { self.tokens_for(dag, plan, step) } else { vec![token.into()] };
        // A sink falls back on the prologue's token if all steps before it are skipped.
        let uses = plan.successors[step].len() + usize::from(step == PROLOGUE);
        self.steps[step] = Progress::Finished {
            results: Kept { items: results, uses_left: dag.steps[step].consumers },
            tokens: Kept { items: tokens, uses_left: uses },
        };
        self.settle(dag, plan, step)
    }

    /// Notes that a run in a DAG with conditional functions has an invalid result, or this error. Its token goes nowhere.
    /// Returns the steps that have become ready.
    pub(crate) fn reject(
        &mut self,
        (dag, plan): (&Dag, &Plan),
        step: usize,
        error: Option<Box<CallError>>,
    ) -> Vec<usize> {
        self.steps[step] = match self.choices.get_mut(&step) {
            Some(choice) => {
                choice.candidates.pop_front();
                choice.error = error.or(choice.error.take());
                self.examine(dag, plan, step)
            }
            None => Progress::Skipped(error),
        };
        match self.steps[step] {
            Progress::Ready => vec![step],
            Progress::Skipped(_) => self.settle(dag, plan, step),
            _ => Vec::new(),
        }
    }

    /// Tells the successors that a step has finished or is skipped, and returns the steps that have become ready.
    fn settle(&mut self, dag: &Dag, plan: &Plan, first: usize) -> Vec<usize> {
        let mut ready = Vec::new();
        let mut skipped = Vec::new();
        let mut next = Some(first);
        while let Some(step) = next {
            self.free_inputs(dag, plan, step);
            for later in plan.successors[step].iter().copied() {
                self.missing[later] -= 1;
                let successor = &dag.steps[later];
                if successor.is_conditional
                    && self.has_finished(step)
                    && successor.inputs.contains(&step)
                {
                    self.choices.entry(later).or_default().candidates.push_back(step);
                }
                if matches!(self.steps[later], Progress::Blocked) {
                    self.steps[later] = self.examine(dag, plan, later);
                    match self.steps[later] {
                        Progress::Ready => ready.push(later),
                        Progress::Skipped(_) => skipped.push(later),
                        _ => {}
                    }
                }
            }
            next = skipped.pop();
        }
        ready
    }

    /// What becomes of a step that is not running, now that one of its predecessors has ended.
    fn examine(&self, dag: &Dag, plan: &Plan, step: usize) -> Progress {
        let inputs = &dag.steps[step].inputs;
        let choice = self.choices.get(&step);
        if choice.is_some_and(|choice| !choice.candidates.is_empty()) {
            let mut earlier_sinks = plan.predecessors[step][inputs.len()..].iter();
            let may_run = earlier_sinks.all(|sink| self.has_ended(*sink));
            return if may_run { Progress::Ready } else { Progress::Blocked };
        }
        if self.missing[step] > 0 {
            return Progress::Blocked;
        }
        if choice.is_none() && inputs.iter().all(|input| self.has_finished(*input)) {
            return Progress::Ready;
        }
        let own = choice.and_then(|choice| choice.error.as_deref());
        let error = own.or_else(|| inputs.iter().find_map(|input| self.error_of(*input)));
        Progress::Skipped(error.cloned().map(Box::new))
    }

    fn has_finished(&self, step: usize) -> bool {
        matches!(self.steps[step], Progress::Finished { .. })
    }

    fn has_ended(&self, step: usize) -> bool {
        matches!(self.steps[step], Progress::Finished { .. } | Progress::Skipped(_))
    }

    fn error_of(&self, step: usize) -> Option<&CallError> {
        match &self.steps[step] {
            Progress::Skipped(error) => error.as_deref(),
            _ => None,
        }
    }

    /// An error that has reached a sink, so that no other branch can make up for it.
    pub(crate) fn error(&self, dag: &Dag) -> Option<&CallError> {
        dag.sinks.iter().find_map(|sink| self.error_of(*sink))
    }

    /// Whether no sink is left that could give the call a result.
    pub(crate) fn is_hopeless(&self, dag: &Dag) -> bool {
        dag.sinks.iter().all(|sink| matches!(self.steps[*sink], Progress::Skipped(_)))
    }

    /// The result of the last sink that has finished.
    pub(crate) fn result(&self, dag: &Dag) -> Option<Value> {
        dag.sinks.iter().rev().find_map(|sink| self.results_of(*sink).first().cloned())
    }

    fn results_of(&self, step: usize) -> &[Value] {
        match &self.steps[step] {
            Progress::Finished { results, .. } => &results.items,
            _ => &[],
        }
    }

    fn tokens_of(&self, step: usize) -> &[Arc<str>] {
        match &self.steps[step] {
            Progress::Finished { tokens, .. } => &tokens.items,
            _ => &[],
        }
    }

    fn free_inputs(&mut self, dag: &Dag, plan: &Plan, step: usize) {
        for input in &dag.steps[step].inputs {
            if let Progress::Finished { results, .. } = &mut self.steps[*input] {
                results.use_once();
            }
        }
        for earlier in &plan.predecessors[step] {
            if let Progress::Finished { tokens, .. } = &mut self.steps[*earlier] {
                tokens.use_once();
            }
        }
    }

    /// The orders that sidecars have for this call alone.
    pub(crate) fn orders(&self) -> impl Iterator<Item = u64> {
        self.steps.iter().filter_map(|progress| match progress {
            Progress::Sent(order) => Some(*order),
            _ => None,
        })
    }

    /// The input for which a conditional function runs.
    fn chosen_for(&self, step: usize) -> Option<&usize> {
        self.choices.get(&step)?.candidates.front()
    }

    /// The caller's arguments of a step, and then the results of its inputs.
    pub(crate) fn arguments_of(&self, call: &Call, step: usize) -> Vec<Value> {
        let inputs =
            self.chosen_for(step).map_or(&call.dag.steps[step].inputs[..], std::slice::from_ref);
        let passed = inputs.iter().flat_map(|input| self.results_of(*input));
        call.given_to(step).iter().chain(passed).cloned().collect()
    }

    /// The transaction that a step continues.
    pub(crate) fn tokens_for(&self, dag: &Dag, plan: &Plan, step: usize) -> Vec<Arc<str>> {
        let predecessors = &plan.predecessors[step][..];
        let (chosen, others) = match self.chosen_for(step) {
            Some(input) => (Some(*input), &predecessors[dag.steps[step].inputs.len()..]),
            // The last sink has continued all others.
            None if step == dag.last && self.has_finished(dag.last_sink()) => {
                (Some(dag.last_sink()), &[][..])
            }
            None => (None, predecessors),
        };
        let earlier = chosen.into_iter().chain(others.iter().copied());
        // Branches that have not used the transaction pass the same token on.
        let tokens: BTreeSet<_> = earlier.flat_map(|earlier| self.tokens_of(earlier)).collect();
        if tokens.is_empty() {
            return self.tokens_of(PROLOGUE).to_vec();
        }
        tokens.into_iter().cloned().collect()
    }
}
