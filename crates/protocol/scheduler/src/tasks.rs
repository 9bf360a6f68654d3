//! Makes the order with which a sidecar runs consecutive steps of an attempt.

use aft_calls::{Handover, Run, Task};

use crate::attempt::Attempt;
use crate::call::Call;
use crate::dag::{Dag, PROLOGUE};

/// The name of a step has at most 200 bytes, and a character at most 4.
const NAME_CHARACTERS_MAX: usize = 45;

impl Attempt {
    /// The order for the steps from `first` to `last`, without its tasks, its executor and the session.
    pub(crate) fn run_of(&self, call: &Call, first: usize, last: usize) -> Run {
        let dag = &call.dag;
        let plan = call.plan();
        let tokens = self.tokens_for(dag, plan, first);
        let is_last = last == dag.last;
        let follows_all = is_last || last == dag.last_sink();
        let is_branch = plan.has_branches && !follows_all && !tokens.is_empty();
        let handover = if is_last && (call.stores_result() || self.keys.has_writes()) {
            Handover::Hold
        } else if is_last {
            Handover::HoldIfWritten
        } else if tokens.is_empty() && (first == PROLOGUE || plan.has_branches) {
            Handover::Seal
        } else {
            Handover::SealIfUsed
        };
        Run {
            tokens: tokens.iter().map(|token| token.to_string()).collect(),
            id: call.transaction_id().unwrap_or_default(),
            is_generated: call.once.is_none() && call.record.is_some(),
            branch: if is_branch { branch_name(dag, first) } else { String::new() },
            handover: handover.into(),
            token_chars_max: plan.token_chars_max,
            isolation: dag.isolation,
            has_waited: self.has_waited,
            ..Run::default()
        }
    }

    /// The task of a step, without its code. It lacks the results of a step that runs before it in the same run.
    pub(crate) fn task_of(&self, call: &Call, number: usize) -> Task {
        if number == PROLOGUE {
            let call_arguments = call.once.as_ref().map(|_| call.arguments.clone());
            return Task { call_arguments: call_arguments.unwrap_or_default(), ..Task::default() };
        }
        let step = &call.dag.steps[number];
        let has_output = number == call.dag.last_sink() && call.continuation.is_none();
        Task {
            arguments: self.arguments_of(call, number),
            is_last: step.is_sink,
            is_single: call.dag.subject.is_function,
            output_key: if has_output { call.output_key().to_owned() } else { String::new() },
            ..step.task()
        }
    }
}

/// A name that fits the door's limit, and differs for each function.
fn branch_name(dag: &Dag, step: usize) -> String {
    let function = &dag.steps[step].function;
    match function.char_indices().nth(NAME_CHARACTERS_MAX) {
        Some((end, _)) => format!("{}~{step}", &function[..end]),
        None => function.to_string(),
    }
}
