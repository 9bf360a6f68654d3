//! Clients whose transactions are DAGs of functions. Each function runs on some node and continues from the
//! nodes of its parents. The whole transaction commits at one of the last functions.
//!
//! The clients produce these faults:
//! - A function dies in the middle and runs again, on the same node or another one. The first run may go on
//!   as a zombie.
//! - A function writes on a node after the transaction has left that node.
//! - A branch is never merged.
//! - A client asks the wrong node for the commit, and then asks another node again.

use std::collections::VecDeque;
use std::time::Duration;

use super::rereads::{Step, Target};
use super::session::Session;
use super::{Actor, Outstanding, PendingRequest, RequestResult, note_asked};
use crate::history::OperationKind;
use crate::world::{SimEvent, World};
use aft_core::AttemptId;
use aft_node::Event;

const FUNCTIONS_MAX: usize = 6;

/// A client that runs one such transaction at a time.
#[derive(Default)]
pub(super) struct Dag {
    pub(super) session: Session,
    pub(super) outstanding: Option<Outstanding>,
    /// Index of the attempt in the history.
    attempt_index: Option<usize>,
    functions: Vec<Function>,
    /// The key that all functions read and write, if they follow a script.
    target: Option<Target>,
    /// A function that has to run again, or that the client gives up.
    failed: Option<usize>,
    state: DagState,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum DagState {
    #[default]
    Idle,
    Running,
    /// All functions have run.
    Ready,
    /// The client has asked for the commit and does not know the outcome.
    InDoubt,
    Over,
}

struct Function {
    site: usize,
    parents: Vec<usize>,
    is_done: bool,
    /// The run whose result the client waits for or uses. Other runs of the function were given up.
    run: Option<usize>,
}

/// One run of a function.
pub(super) struct FunctionRun {
    pub(super) outstanding: Option<Outstanding>,
    /// Indices of this run's operations in the attempt.
    pub(super) operations: Vec<usize>,
    /// Whether the run was given up. The effects of an abandoned run may count or not.
    pub(super) is_abandoned: bool,
    dag: usize,
    /// The function that this run belongs to, while the client waits for the run's end.
    function: Option<usize>,
    attempt_index: usize,
    site: usize,
    todo: VecDeque<Todo>,
    last: Option<Todo>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Todo {
    Continue(usize),
    Get,
    Put,
    Script(Step),
}

impl Dag {
    pub(super) fn next(world: &mut World<'_>, me: usize) {
        let actor = Actor::Dag(me);
        let Self { attempt_index, state, failed, .. } = world.clients.dags[me];
        let Some((attempt_index, id)) = attempt_index
            .and_then(|attempt_index| Some((attempt_index, world.name_of(attempt_index)?)))
        else {
            let site = world.any_site();
            let is_shared = world.rng.u32(0..100) < 12;
            let id = if is_shared { world.clients.shared_id() } else { None };
            return world.ask_start(actor, site, id);
        };
        let dice = world.rng.u32(0..100);
        match state {
            DagState::Idle | DagState::Running => match failed {
                None => {}
                Some(function) if dice < 60 => Self::run_again(world, me, function),
                Some(_) if dice < 80 => Self::ask_abort(world, me, attempt_index, id),
                // A function is missing, and the client commits all the same.
                Some(_) if dice < 90 => Self::ask_commit(world, me, attempt_index, id),
                Some(_) => Self::leave(world, me),
            },
            DagState::Ready if dice < 94 => Self::ask_commit(world, me, attempt_index, id),
            DagState::Ready if dice < 97 => Self::ask_abort(world, me, attempt_index, id),
            DagState::InDoubt if dice < 75 => Self::ask_commit(world, me, attempt_index, id),
            DagState::Over if dice < 15 => Self::ask_commit(world, me, attempt_index, id),
            DagState::InDoubt if dice < 90 => Self::start_again(world, me, &id),
            DagState::Over if dice < 25 => Self::start_again(world, me, &id),
            DagState::Ready | DagState::InDoubt | DagState::Over => Self::leave(world, me),
        }
    }

    pub(super) fn on_result(world: &mut World<'_>, me: usize, result: RequestResult) {
        match result {
            RequestResult::Started(attempt_index) => Self::plan(world, me, attempt_index),
            RequestResult::NotStarted => world.clients.dags[me].attempt_index = None,
            RequestResult::Over => world.clients.dags[me].state = DagState::Over,
            RequestResult::Done | RequestResult::Unclear => {}
        }
    }

    /// Draws a random DAG and runs its first function.
    fn plan(world: &mut World<'_>, me: usize, attempt_index: usize) {
        let count = world.rng.usize(1..=FUNCTIONS_MAX);
        let site = world.history.attempts[attempt_index].site;
        let target = world.draw_target(attempt_index);
        let mut functions = vec![Function { site, parents: Vec::new(), is_done: false, run: None }];
        for number in 1..count {
            let mut parents = vec![world.rng.usize(0..number)];
            // Half of the edges extend a chain, so that long chains are frequent.
            if world.rng.bool() {
                parents[0] = number - 1;
            }
            if number > 1 && world.rng.u32(0..100) < 40 {
                parents.push(world.rng.usize(0..number));
            }
            parents.sort_unstable();
            parents.dedup();
            let mut site = world.any_site();
            // A twin runs beside the previous function, on the same node, and contends for the script's key.
            if target.is_some() && number > 1 && world.rng.u32(0..100) < 35 {
                (site, parents) =
                    (functions[number - 1].site, functions[number - 1].parents.clone());
            }
            functions.push(Function { site, parents, is_done: false, run: None });
        }
        let dag = &mut world.clients.dags[me];
        dag.attempt_index = Some(attempt_index);
        dag.target = target;
        dag.functions = functions;
        dag.failed = None;
        dag.state = DagState::Running;
        Self::run_ready(world, me);
    }

    /// Runs each function whose parents have all run.
    fn run_ready(world: &mut World<'_>, me: usize) {
        for number in 0..world.clients.dags[me].functions.len() {
            let functions = &world.clients.dags[me].functions;
            let function = &functions[number];
            if function.run.is_none() && function.parents.iter().all(|p| functions[*p].is_done) {
                FunctionRun::begin(world, me, number);
            }
        }
    }

    fn run_again(world: &mut World<'_>, me: usize, number: usize) {
        let dag = &mut world.clients.dags[me];
        dag.failed = None;
        // The attempt lives on the node where it began, so its first function cannot move.
        if number > 0 && world.rng.bool() {
            let site = world.any_site();
            world.clients.dags[me].functions[number].site = site;
        }
        FunctionRun::begin(world, me, number);
    }

    fn has_run(world: &mut World<'_>, me: usize, function: usize) {
        world.clients.dags[me].functions[function].is_done = true;
        Self::run_ready(world, me);
        let dag = &mut world.clients.dags[me];
        if dag.state == DagState::Running && dag.functions.iter().all(|function| function.is_done) {
            dag.state = DagState::Ready;
            world.schedule(Duration::ZERO, SimEvent::Step(Actor::Dag(me)));
        }
    }

    /// The nodes of the DAG's last functions, each node once.
    fn sinks(&self) -> Vec<usize> {
        let is_parent = |number| self.functions.iter().any(|f| f.parents.contains(&number));
        let sinks = self.functions.iter().enumerate().filter(|(number, _)| !is_parent(*number));
        let mut sinks: Vec<_> = sinks.map(|(_, function)| function.site).collect();
        sinks.sort_unstable();
        sinks.dedup();
        sinks
    }

    fn ask_commit(world: &mut World<'_>, me: usize, attempt_index: usize, id: AttemptId) {
        let is_again = world.clients.dags[me].state == DagState::InDoubt;
        world.clients.dags[me].state = DagState::InDoubt;
        let sinks = world.clients.dags[me].sinks();
        let is_astray = world.rng.u32(0..100) < if is_again { 40 } else { 8 };
        let site =
            if is_astray { world.any_site() } else { sinks[world.rng.usize(0..sinks.len())] };
        let mut named: Vec<_> = sinks.into_iter().filter(|sink| *sink != site).collect();
        match world.rng.u32(0..100) {
            // Some last functions are not named. Their branches have no effect.
            0..6 => named.truncate(1),
            6..12 if is_astray => named.clear(),
            12..16 => named.extend(world.clients.dags[me].functions.iter().map(|f| f.site)),
            _ => {}
        }
        world.ask_commit(Actor::Dag(me), site, attempt_index, id, named);
    }

    fn ask_abort(world: &mut World<'_>, me: usize, attempt_index: usize, id: AttemptId) {
        world.clients.dags[me].state = DagState::InDoubt;
        let site = world.any_site();
        world.ask_abort(Actor::Dag(me), site, attempt_index, id);
    }

    fn start_again(world: &mut World<'_>, me: usize, id: &AttemptId) {
        let site = world.any_site();
        world.ask_start(Actor::Dag(me), site, Some(id.transaction_id()));
    }

    fn leave(world: &mut World<'_>, me: usize) {
        let dag = &mut world.clients.dags[me];
        dag.attempt_index = None;
        dag.state = DagState::Idle;
        world.schedule(Duration::from_millis(1), SimEvent::Step(Actor::Dag(me)));
    }
}

impl FunctionRun {
    fn begin(world: &mut World<'_>, dag: usize, function: usize) {
        let Some(attempt_index) = world.clients.dags[dag].attempt_index else { return };
        let functions = &world.clients.dags[dag].functions;
        let site = functions[function].site;
        let parents = &functions[function].parents;
        let mut upstream: Vec<_> = parents.iter().map(|parent| functions[*parent].site).collect();
        world.rng.shuffle(&mut upstream);
        let mut todo: VecDeque<_> =
            upstream.into_iter().filter(|from| *from != site).map(Todo::Continue).collect();
        let mut random_steps = world.rng.usize(1..=3);
        if let Some(target) = world.clients.dags[dag].target {
            todo.extend(world.script_of_function(target).map(Todo::Script));
            // Further keys would make most of these transactions fail for other reasons.
            random_steps /= 3;
        }
        for _ in 0..random_steps {
            todo.push_back(if world.rng.u32(0..100) < 55 { Todo::Get } else { Todo::Put });
        }
        let me = Self::spawn(world, dag, Some(function), attempt_index, site, todo);
        world.clients.dags[dag].functions[function].run = Some(me);
    }

    fn spawn(
        world: &mut World<'_>,
        dag: usize,
        function: Option<usize>,
        attempt_index: usize,
        site: usize,
        todo: VecDeque<Todo>,
    ) -> usize {
        let me = world.clients.runs.len();
        world.clients.runs.push(Self {
            outstanding: None,
            operations: Vec::new(),
            is_abandoned: function.is_none(),
            dag,
            function,
            attempt_index,
            site,
            todo,
            last: None,
        });
        let delay = Duration::from_micros(world.rng.u64(10..2_000));
        world.schedule(delay, SimEvent::Step(Actor::FunctionRun(me)));
        me
    }

    pub(super) fn next(world: &mut World<'_>, me: usize, was_lost: bool) {
        let Self { attempt_index, site, last, .. } = world.clients.runs[me];
        let Some(id) = world.name_of(attempt_index) else { return };
        let is_abandoned = world.clients.runs[me].is_abandoned;
        let dies = world.rng.u32(0..100) < 2;
        if !is_abandoned && (was_lost || dies) {
            return Self::fail(world, me, true);
        }
        if let Some(Todo::Continue(upstream)) = last {
            Self::write_late(world, me, upstream);
        }
        let todo = world.clients.runs[me].todo.pop_front();
        world.clients.runs[me].last = todo;
        let actor = Actor::FunctionRun(me);
        match todo {
            Some(Todo::Continue(upstream)) => {
                world.ask_continue(actor, site, attempt_index, id, upstream)
            }
            Some(Todo::Get) if world.rng.u32(0..6) == 0 => {
                world.ask_scan(actor, site, attempt_index, Some(id));
            }
            Some(Todo::Get) => {
                let keys = world.some_keys();
                world.ask_get(actor, site, attempt_index, Some(id), keys);
            }
            Some(Todo::Put) => world.ask_put(actor, site, attempt_index, Some(id)),
            Some(Todo::Script(step)) => world.follow_script(actor, site, attempt_index, id, step),
            None => Self::end(world, me),
        }
    }

    /// Now and then a function writes on a node after the transaction has left that node.
    fn write_late(world: &mut World<'_>, me: usize, upstream: usize) {
        if world.rng.u32(0..100) < 3 {
            let Self { dag, attempt_index, .. } = world.clients.runs[me];
            Self::spawn(world, dag, None, attempt_index, upstream, VecDeque::from([Todo::Put]));
        }
    }

    pub(super) fn on_result(world: &mut World<'_>, me: usize, result: RequestResult) {
        let is_continue = matches!(world.clients.runs[me].last, Some(Todo::Continue(_)));
        match result {
            RequestResult::Over => Self::fail(world, me, false),
            // A function must know its parents' effects before it does anything.
            RequestResult::Unclear if is_continue => Self::fail(world, me, false),
            _ => {}
        }
    }

    fn end(world: &mut World<'_>, me: usize) {
        if let Some((dag, function)) = Self::counts(world, me) {
            world.clients.runs[me].function = None;
            Dag::has_run(world, dag, function);
        }
    }

    /// The client and function that this run belongs to, while the client waits for the run's end.
    fn counts(world: &World<'_>, me: usize) -> Option<(usize, usize)> {
        let run = &world.clients.runs[me];
        let dag = &world.clients.dags[run.dag];
        let function = run.function?;
        let counts = dag.attempt_index == Some(run.attempt_index)
            && dag.functions.get(function).is_some_and(|f| f.run == Some(me));
        counts.then_some((run.dag, function))
    }

    /// Gives the run up. The decision may be wrong, so the run may go on.
    fn fail(world: &mut World<'_>, me: usize, may_go_on: bool) {
        let counts = Self::counts(world, me);
        let run = &mut world.clients.runs[me];
        run.is_abandoned = true;
        run.function = None;
        let goes_on = may_go_on && world.rng.u32(0..100) < 40;
        let run = &mut world.clients.runs[me];
        if !goes_on {
            run.todo.clear();
        }
        let (attempt_index, operations) = (run.attempt_index, run.operations.clone());
        if let Some(attempt) = world.history.attempts.get_mut(attempt_index) {
            for operation in operations {
                attempt.operations[operation].is_abandoned = true;
            }
        }
        if goes_on {
            let delay = Duration::from_millis(world.rng.u64(1..500));
            world.schedule(delay, SimEvent::Step(Actor::FunctionRun(me)));
        }
        if let Some((dag, function)) = counts {
            world.clients.dags[dag].failed = Some(function);
            let delay = Duration::from_millis(world.rng.u64(1..100));
            world.schedule(delay, SimEvent::Step(Actor::Dag(dag)));
        }
    }
}

impl World<'_> {
    fn ask_continue(
        &mut self,
        actor: Actor,
        site: usize,
        attempt_index: usize,
        txn: AttemptId,
        upstream: usize,
    ) {
        let from = self.address(upstream);
        let operation =
            note_asked(self, actor, attempt_index, site, OperationKind::Continue { upstream });
        let request_id =
            self.request(site, |request_id| Event::Continue { request_id, txn, upstream: from });
        self.wait(actor, site, request_id, PendingRequest::Continue { attempt_index, operation });
    }
}
