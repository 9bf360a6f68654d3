//! A DAG with its code, and the order in which its functions run.

use std::collections::{BTreeMap, BTreeSet};

use aft_core::abbreviated;
use bytes::Bytes;
use sha2::{Digest, Sha256};

/// The number of the step without a function, which comes before all sources.
pub(crate) const PROLOGUE: usize = 0;
const FUNCTIONS_MAX: usize = 10_000;
/// What does not fit into a token would need a key, which Anna never frees.
const TOKEN_CHARS_MAX: usize = 4 << 20;
/// A join gets the tokens of all its branches, and each of them repeats the writes before the fork.
const JOIN_CHARS_MAX: usize = 16 << 20;
/// A token needs room to name what waits in the store.
const TOKEN_CHARS_MIN: usize = 6_000;

/// The body of a registered function.
#[derive(Clone, Default)]
pub(crate) struct Code {
    pub(crate) id: Bytes,
    pub(crate) body: Bytes,
}

impl Code {
    pub(crate) fn new(body: Bytes) -> Self {
        Self { id: Bytes::copy_from_slice(&Sha256::digest(&body)[..16]), body }
    }
}

/// The prologue, or one function.
#[derive(Default)]
pub(crate) struct Step {
    pub(crate) function: String,
    pub(crate) code: Code,
    /// The steps whose results are its last arguments, in the order of the DAG's connections.
    pub(crate) inputs: Vec<usize>,
    /// The number of steps that have this one among their inputs.
    pub(crate) consumers: usize,
}

/// Which step continues the transaction of which others.
pub(crate) struct Plan {
    pub(crate) predecessors: Vec<Vec<usize>>,
    pub(crate) successors: Vec<Vec<usize>>,
    pub(crate) has_branches: bool,
    pub(crate) token_chars_max: u32,
}

pub(crate) struct Dag {
    pub(crate) name: String,
    pub(crate) steps: Vec<Step>,
    /// The step whose result is that of the call. It runs after all others.
    pub(crate) last: usize,
    parallel: Plan,
    sequential: Plan,
}

impl Dag {
    /// Checks a DAG. The error is for its author. The steps get their code later.
    pub(crate) fn new(registered: &aft_calls::Dag) -> Result<Self, String> {
        let mut steps = steps_of(registered)?;
        connect(&mut steps, &registered.connections)?;
        let mut predecessors: Vec<_> = steps.iter().map(|step| step.inputs.clone()).collect();
        let last = join_sinks(&mut predecessors)?;
        predecessors[1..].iter_mut().filter(|of| of.is_empty()).for_each(|of| of.push(PROLOGUE));
        let parallel = Plan::new(predecessors);
        let sequential = parallel.in_sequence().ok_or("its connections have a cycle")?;
        Ok(Self { name: registered.name.clone(), steps, last, parallel, sequential })
    }

    /// The DAG of a function that is called on its own.
    pub(crate) fn single(function: &str, code: Code) -> Self {
        let step = Step { function: function.to_owned(), code, ..Step::default() };
        let plan = || Plan::new(vec![Vec::new(), vec![PROLOGUE]]);
        Self {
            name: function.to_owned(),
            steps: vec![Step::default(), step],
            last: 1,
            parallel: plan(),
            sequential: plan(),
        }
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
        if function.is_conditional || function.is_batching || function.needs_gpu {
            return Err(format!(
                "this scheduler runs no conditional, batching or GPU function, such as {:?}",
                abbreviated(name)
            ));
        }
        steps.push(Step { function: name.clone(), ..Step::default() });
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
        numbers.get(name).copied().ok_or_else(unknown)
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

/// Lets the last sink run after the others, so that one commit has all writes. Returns that sink.
fn join_sinks(predecessors: &mut [Vec<usize>]) -> Result<usize, String> {
    let sources: BTreeSet<usize> = predecessors.iter().flatten().copied().collect();
    let mut sinks: Vec<_> =
        (1..predecessors.len()).filter(|step| !sources.contains(step)).collect();
    let last = sinks.pop().ok_or("its connections have a cycle")?;
    predecessors[last].extend(sinks);
    Ok(last)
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
