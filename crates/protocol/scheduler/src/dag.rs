//! A DAG with its code, and the order in which its functions run.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use aft_calls::Task;
use aft_core::abbreviated;
use bytes::Bytes;

use crate::code::Code;
use crate::views::Subject;

/// The number of the step without a function, which comes before all sources.
pub(crate) const PROLOGUE: usize = 0;
const CYCLE: &str = "its connections have a cycle";
const FUNCTIONS_MAX: usize = 10_000;
/// What does not fit into a token would need a key, which Anna never frees.
const TOKEN_CHARS_MAX: usize = 4 << 20;
/// A join gets the tokens of all its branches, and each of them repeats the writes before the fork.
const JOIN_CHARS_MAX: usize = 16 << 20;
/// A token needs room to name what waits in the store.
const TOKEN_CHARS_MIN: usize = 6_000;

/// The prologue, one function, or the epilogue.
#[derive(Default)]
pub(crate) struct Step {
    pub(crate) function: Arc<str>,
    pub(crate) code: Code,
    /// The steps whose results are its last arguments, in the order of the DAG's connections.
    pub(crate) inputs: Vec<usize>,
    /// The number of steps that have this one among their inputs.
    pub(crate) consumers: usize,
    pub(crate) is_sink: bool,
    pub(crate) is_conditional: bool,
    pub(crate) needs_gpu: bool,
    is_batching: bool,
    invalid_results: Vec<Bytes>,
}

impl Step {
    /// A task of this step, without its code and without all that belongs to a call.
    pub(crate) fn task(&self) -> Task {
        Task {
            function: self.function.to_string(),
            code_id: self.code.id.clone(),
            source_id: self
                .code
                .source
                .as_ref()
                .map(|source| source.id.clone())
                .unwrap_or_default(),
            invalid_results: self.invalid_results.clone(),
            is_batching: self.is_batching,
            ..Task::default()
        }
    }
}

/// Which step continues the transaction of which others.
pub(crate) struct Plan {
    pub(crate) predecessors: Vec<Vec<usize>>,
    pub(crate) successors: Vec<Vec<usize>>,
    pub(crate) has_branches: bool,
    pub(crate) token_chars_max: u32,
}

pub(crate) struct Dag {
    pub(crate) subject: Subject,
    pub(crate) steps: Vec<Step>,
    /// The functions without a successor. The last one runs after the others.
    pub(crate) sinks: Vec<usize>,
    /// The step that holds the attempt for its commit: the last sink, or an epilogue after it.
    pub(crate) last: usize,
    pub(crate) has_conditions: bool,
    pub(crate) isolation: Option<i32>,
    parallel: Plan,
    sequential: Plan,
}

impl Dag {
    /// Checks a DAG. The error is for its author. The steps get their code later.
    pub(crate) fn new(registered: &aft_calls::Dag) -> Result<Self, String> {
        let mut steps = steps_of(registered)?;
        connect(&mut steps, &registered.connections)?;
        let sinks: Vec<_> = (1..steps.len()).filter(|step| steps[*step].consumers == 0).collect();
        sinks.iter().for_each(|sink| steps[*sink].is_sink = true);
        let (&last_sink, earlier_sinks) = sinks.split_last().ok_or(CYCLE)?;
        let mut predecessors: Vec<_> = steps.iter().map(|step| step.inputs.clone()).collect();
        // One commit must have the writes of all sinks.
        predecessors[last_sink].extend(earlier_sinks);
        predecessors[1..].iter_mut().filter(|of| of.is_empty()).for_each(|of| of.push(PROLOGUE));
        let has_conditions = steps.iter().any(|step| step.is_conditional);
        // The last sink cannot hold the attempt if it may be skipped, or may run in a batch.
        let has_epilogue = has_conditions || steps[last_sink].is_batching;
        let last = if has_epilogue { steps.len() } else { last_sink };
        if has_epilogue {
            steps.push(Step::default());
            predecessors.push(sinks.clone());
        }
        let parallel = Plan::new(predecessors);
        let sequential = parallel.in_sequence().ok_or(CYCLE)?;
        let subject = Subject { name: registered.name.as_str().into(), is_function: false };
        Ok(Self {
            subject,
            steps,
            sinks,
            last,
            has_conditions,
            isolation: None,
            parallel,
            sequential,
        })
    }

    /// The DAG of a function that is called on its own.
    pub(crate) fn single(function: &str, code: Code) -> Self {
        let step = Step { function: function.into(), code, is_sink: true, ..Step::default() };
        let plan = || Plan::new(vec![Vec::new(), vec![PROLOGUE]]);
        Self {
            subject: Subject { name: step.function.clone(), is_function: true },
            steps: vec![Step::default(), step],
            sinks: vec![1],
            last: 1,
            has_conditions: false,
            isolation: None,
            parallel: plan(),
            sequential: plan(),
        }
    }

    /// Stands for a DAG or a function whose code is not at hand.
    pub(crate) fn named(name: &str, is_function: bool) -> Self {
        let subject = Subject { name: name.into(), is_function };
        Self { subject, ..Self::single(name, Code::default()) }
    }

    /// The steps from 1 on, without an epilogue.
    pub(crate) fn functions(&self) -> impl Iterator<Item = &Step> {
        self.steps.iter().filter(|step| !step.function.is_empty())
    }

    pub(crate) fn last_sink(&self) -> usize {
        self.sinks.last().copied().unwrap_or(self.last)
    }

    /// Whether one run of a step can serve several calls. A join and a condition need the transaction of their call.
    pub(crate) fn can_batch(&self, step: usize) -> bool {
        let Step { is_batching, is_conditional, .. } = self.steps[step];
        is_batching && !is_conditional && self.parallel.predecessors[step].len() == 1
    }

    /// A step, and those that can follow it in one run: each is the only successor of the one before, and has no other input.
    pub(crate) fn sequence_from(&self, plan: &Plan, first: usize) -> impl Iterator<Item = usize> {
        std::iter::successors(Some(first), |&step| {
            let [next] = plan.successors[step][..] else { return None };
            let Step { inputs, is_batching, .. } = &self.steps[next];
            let is_pair = inputs[..] == [step]
                && plan.predecessors[next].len() == 1
                && self.steps[step].consumers == 1;
            // Only the scheduler can fill a batch, and choose among conditional branches.
            (is_pair && !is_batching && !self.has_conditions).then_some(next)
        })
    }

    pub(crate) fn plan(&self, is_sequential: bool) -> &Plan {
        if is_sequential { &self.sequential } else { &self.parallel }
    }
}

fn steps_of(dag: &aft_calls::Dag) -> Result<Vec<Step>, String> {
    if !(1..=FUNCTIONS_MAX).contains(&dag.functions.len()) {
        return Err(format!("it needs from 1 to {FUNCTIONS_MAX} functions"));
    }
    let mut steps = vec![Step::default()];
    for function in &dag.functions {
        let name = &function.name;
        if name.is_empty() {
            return Err("one of its functions has no name".to_owned());
        }
        steps.push(Step {
            function: name.as_str().into(),
            is_conditional: function.is_conditional,
            needs_gpu: function.needs_gpu,
            is_batching: function.is_batching,
            // A slice would keep the whole release in memory.
            invalid_results: function
                .invalid_results
                .iter()
                .map(|result| Bytes::copy_from_slice(result))
                .collect(),
            ..Step::default()
        });
    }
    Ok(steps)
}

fn connect(steps: &mut [Step], connections: &[aft_calls::Connection]) -> Result<(), String> {
    let mut numbers = BTreeMap::new();
    for (number, step) in steps.iter().enumerate().skip(1) {
        if numbers.insert(step.function.clone(), number).is_some() {
            return Err(format!("it lists the function {:?} twice", abbreviated(&step.function)));
        }
    }
    let number_of = |name: &String| {
        let unknown =
            || format!("a connection names {:?}, which is not in its functions", abbreviated(name));
        numbers.get(name.as_str()).copied().ok_or_else(unknown)
    };
    let mut known = BTreeSet::new();
    for connection in connections {
        let source = number_of(&connection.source)?;
        let sink = number_of(&connection.sink)?;
        if known.insert((source, sink)) {
            steps[sink].inputs.push(source);
            steps[source].consumers += 1;
        }
    }
    Ok(())
}

impl Plan {
    fn new(predecessors: Vec<Vec<usize>>) -> Self {
        let mut successors = vec![Vec::new(); predecessors.len()];
        for (step, earlier) in predecessors.iter().enumerate() {
            earlier.iter().for_each(|earlier| successors[*earlier].push(step));
        }
        let widest_join = predecessors.iter().map(Vec::len).max().unwrap_or_default();
        let chars = (JOIN_CHARS_MAX / widest_join.max(1)).clamp(TOKEN_CHARS_MIN, TOKEN_CHARS_MAX);
        Self {
            has_branches: successors.iter().any(|later| later.len() > 1),
            token_chars_max: u32::try_from(chars).unwrap_or(u32::MAX),
            predecessors,
            successors,
        }
    }

    /// The same steps one after the other. Unconnected ones keep the order of the DAG's list. `None` if there is a cycle.
    fn in_sequence(&self) -> Option<Self> {
        let mut missing: Vec<_> = self.predecessors.iter().map(Vec::len).collect();
        let mut predecessors = vec![Vec::new(); missing.len()];
        let mut ready = BTreeSet::from([PROLOGUE]);
        let mut previous = None;
        while let Some(step) = ready.pop_first() {
            predecessors[step].extend(previous.replace(step));
            for later in &self.successors[step] {
                missing[*later] -= 1;
                if missing[*later] == 0 {
                    ready.insert(*later);
                }
            }
        }
        missing.iter().all(|count| *count == 0).then(|| Self::new(predecessors))
    }
}

#[cfg(test)]
mod tests {
    use aft_calls::{Connection, DagFunction};
    use proptest::prelude::*;

    use super::*;

    fn dag_of(functions: usize, connections: &[(usize, usize)]) -> Result<Dag, String> {
        let function =
            |number: usize| DagFunction { name: number.to_string(), ..Default::default() };
        let connection = |(source, sink): &(usize, usize)| Connection {
            source: source.to_string(),
            sink: sink.to_string(),
        };
        Dag::new(&aft_calls::Dag {
            functions: (1..=functions).map(function).collect(),
            connections: connections.iter().map(connection).collect(),
            ..Default::default()
        })
    }

    fn ancestors(plan: &Plan, step: usize) -> BTreeSet<usize> {
        let parents = plan.predecessors[step].iter();
        parents.flat_map(|parent| ancestors(plan, *parent).into_iter().chain([*parent])).collect()
    }

    #[test]
    fn a_faulty_dag_is_refused_with_its_cause() {
        let why = |functions, connections| dag_of(functions, connections).err().unwrap();
        assert!(why(0, &[]).contains("from 1 to"));
        assert!(why(1, &[(1, 1)]).contains("cycle"));
        assert!(why(3, &[(1, 2), (2, 1)]).contains("cycle"));
        assert!(why(1, &[(1, 7)]).contains("\"7\""));
    }

    #[test]
    fn a_join_gets_its_inputs_in_the_order_of_the_connections() {
        let dag = dag_of(3, &[(2, 3), (1, 3), (2, 3)]).unwrap();
        assert_eq!(dag.steps[3].inputs, [2, 1]);
    }

    #[test]
    fn a_sequence_ends_at_a_fork_and_before_a_join() {
        let dag = dag_of(7, &[(1, 2), (2, 3), (3, 4), (2, 5), (4, 6), (5, 6), (6, 7)]).unwrap();
        for plan in [dag.plan(false), dag.plan(true)] {
            let from = |first| dag.sequence_from(plan, first).collect::<Vec<_>>();
            assert_eq!([from(PROLOGUE), from(5)], [[PROLOGUE], [5]]);
            assert_eq!([from(1), from(3), from(6)], [[1, 2], [3, 4], [6, 7]]);
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: prop::test_runner::RngSeed::Fixed(1), ..Default::default() })]

        #[test]
        fn both_plans_keep_the_connections_and_end_in_one_step(
            order in Just((1..=7).collect::<Vec<usize>>()).prop_shuffle(),
            pairs in prop::collection::vec((0..7_usize, 0..7_usize), 0..10),
        ) {
            let forward = pairs.iter().filter(|(first, second)| first < second);
            let connections: Vec<_> = forward.map(|(first, second)| (order[*first], order[*second])).collect();
            let dag = dag_of(7, &connections).unwrap();
            for plan in [dag.plan(false), dag.plan(true)] {
                prop_assert_eq!(ancestors(plan, dag.last).len(), 7);
                for (source, sink) in &connections {
                    prop_assert!(ancestors(plan, *sink).contains(source));
                }
            }
            prop_assert!(!dag.plan(true).has_branches);
        }
    }
}
