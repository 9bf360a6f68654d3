//! One attempt of a call: how far each function is, and what the next ones get.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use aft_calls::{Handover, Run, Task, Value};

use crate::call::Call;
use crate::cluster::ExecutorId;
use crate::dag::{Dag, PROLOGUE, Plan};
use crate::line::Keys;

/// The name of a step has at most 200 bytes, and a character at most 4.
const NAME_CHARACTERS_MAX: usize = 45;

pub(crate) enum Progress {
    /// This many predecessors have not finished.
    Blocked(usize),
    Ready,
    /// A sidecar has the order with this number.
    Sent(u64),
    Finished {
        results: Kept<Value>,
        /// The transaction after this step.
        tokens: Kept<Arc<str>>,
    },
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

pub(crate) struct Attempt {
    pub(crate) steps: Vec<Progress>,
    /// What the functions have read and written so far.
    pub(crate) keys: Keys,
    pub(crate) began_at: Duration,
    /// The executor that has finished the latest function.
    pub(crate) last_executor: Option<ExecutorId>,
}

impl Attempt {
    /// Begins an attempt, and returns the step that is ready.
    pub(crate) fn begin(call: &Call, now: Duration) -> (Self, usize) {
        let plan = call.plan();
        let steps = plan.predecessors.iter().map(|earlier| Progress::Blocked(earlier.len()));
        let mut steps: Vec<_> = steps.collect();
        // Branches can be joined only if they continue from one token, and an id must be looked up before any function runs.
        let first = match plan.successors[PROLOGUE][..] {
            [source] if call.once.is_none() => source,
            _ => PROLOGUE,
        };
        steps[first] = Progress::Ready;
        (Self { steps, keys: Keys::default(), began_at: now, last_executor: None }, first)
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
            if token.is_empty() { self.tokens_for(plan, step) } else { vec![token.into()] };
        self.steps[step] = Progress::Finished {
            results: Kept { items: results, uses_left: dag.steps[step].consumers },
            tokens: Kept { items: tokens, uses_left: plan.successors[step].len() },
        };
        self.free_inputs(dag, plan, step);
        let mut ready = plan.successors[step].clone();
        ready.retain(|later| {
            self.steps[*later] = match self.steps[*later] {
                Progress::Blocked(missing @ 2..) => Progress::Blocked(missing - 1),
                _ => Progress::Ready,
            };
            matches!(self.steps[*later], Progress::Ready)
        });
        ready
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

    /// The orders of the steps that sidecars work on.
    pub(crate) fn orders(&self) -> impl Iterator<Item = u64> {
        self.steps.iter().filter_map(|progress| match progress {
            Progress::Sent(order) => Some(*order),
            _ => None,
        })
    }

    /// The order for a step, without its code, its executor and the session.
    pub(crate) fn run_of(&self, call: &Call, step: usize) -> Run {
        let plan = call.plan();
        let tokens = self.tokens_for(plan, step);
        let is_last = step == call.dag.last;
        let is_branch = plan.has_branches && !is_last && !tokens.is_empty();
        let handover = if is_last && (call.stores_result() || self.keys.has_writes()) {
            Handover::Hold
        } else if is_last {
            Handover::HoldIfWritten
        } else if tokens.is_empty() && (step == PROLOGUE || plan.has_branches) {
            Handover::Seal
        } else {
            Handover::SealIfUsed
        };
        Run {
            task: Some(self.task_of(call, step)),
            tokens: tokens.iter().map(|token| token.to_string()).collect(),
            id: call.once.as_ref().map(|once| once.id.clone()).unwrap_or_default(),
            branch: if is_branch { branch_name(&call.dag, step) } else { String::new() },
            handover: handover.into(),
            token_chars_max: plan.token_chars_max,
            ..Run::default()
        }
    }

    fn task_of(&self, call: &Call, number: usize) -> Task {
        if number == PROLOGUE {
            let call_arguments = call.once.as_ref().map(|_| call.arguments.clone());
            return Task { call_arguments: call_arguments.unwrap_or_default(), ..Task::default() };
        }
        let step = &call.dag.steps[number];
        let given = call.arguments.get(&step.function).into_iter().flat_map(|given| &given.values);
        let passed = step.inputs.iter().flat_map(|input| match &self.steps[*input] {
            Progress::Finished { results, .. } => results.items.as_slice(),
            _ => &[],
        });
        Task {
            function: step.function.clone(),
            code_id: step.code.id.clone(),
            arguments: given.chain(passed).cloned().collect(),
            is_last: number == call.dag.last,
            ..Task::default()
        }
    }

    fn tokens_for(&self, plan: &Plan, step: usize) -> Vec<Arc<str>> {
        let all = plan.predecessors[step].iter().flat_map(|earlier| match &self.steps[*earlier] {
            Progress::Finished { tokens, .. } => tokens.items.as_slice(),
            _ => &[],
        });
        // Branches that have not used the transaction pass the same token on.
        all.collect::<BTreeSet<_>>().into_iter().cloned().collect()
    }
}

impl Call {
    pub(crate) fn plan(&self) -> &Plan {
        self.dag.plan(self.retries.is_sequential)
    }
}

/// A name that fits the door's limit, and differs for each function.
fn branch_name(dag: &Dag, step: usize) -> String {
    let function = &dag.steps[step].function;
    match function.char_indices().nth(NAME_CHARACTERS_MAX) {
        Some((end, _)) => format!("{}~{step}", &function[..end]),
        None => function.clone(),
    }
}
