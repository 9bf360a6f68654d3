//! The DAGs of a run, and the scripts of their functions. A *work* is one set of arguments, so duplicates of a call share it.

use std::time::Duration;

use aft_calls::{Connection, Dag, DagFunction};
use fastrand::Rng;

/// The names of the functions, which are also their code.
pub(super) const FUNCTIONS: [&str; 4] = ["a", "b", "c", "d"];
/// Each work that writes one of these keys writes both.
pub(crate) const TWINS: [&str; 2] = ["left", "right"];
/// A counter lists the runs that have incremented it. The first one is hot.
pub(crate) const COUNTERS: [&str; 2] = ["counter/hot", "counter/cool"];
/// Only the puts of clients write these keys.
pub(crate) const OBJECTS: [&str; 2] = ["object/0", "object/1"];
/// The text of a function that raises by its script.
pub(crate) const RAISED: &str = "as scripted";
/// The text of a function that finds the key which only its own work writes.
pub(crate) const CLAIMED: &str = "claimed before";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Shape {
    /// A function that is called without a DAG.
    Function,
    Single,
    Chain,
    Diamond,
    /// Two sources and two sinks.
    Wide,
}

impl Shape {
    pub(crate) fn functions(self) -> usize {
        match self {
            Self::Function | Self::Single => 1,
            Self::Chain => 3,
            Self::Diamond | Self::Wide => 4,
        }
    }

    fn connections(self) -> &'static [(usize, usize)] {
        match self {
            Self::Function | Self::Single => &[],
            Self::Chain => &[(0, 1), (1, 2)],
            Self::Diamond => &[(0, 1), (0, 2), (2, 3), (1, 3)],
            Self::Wide => &[(0, 2), (0, 3), (1, 3)],
        }
    }

    /// In the order of the function's arguments.
    pub(super) fn predecessors_of(self, function: usize) -> impl Iterator<Item = usize> {
        let incoming = self.connections().iter().filter(move |(_, sink)| *sink == function);
        incoming.map(|(source, _)| *source)
    }

    pub(super) fn name(self) -> String {
        format!("{self:?}")
    }

    pub(super) fn dag(self) -> Dag {
        let function = |name: &&str| DagFunction { name: (*name).to_owned(), ..Default::default() };
        let connection = |(source, sink): &(usize, usize)| Connection {
            source: FUNCTIONS[*source].to_owned(),
            sink: FUNCTIONS[*sink].to_owned(),
        };
        Dag {
            name: self.name(),
            functions: FUNCTIONS[..self.functions()].iter().map(function).collect(),
            connections: self.connections().iter().map(connection).collect(),
            ..Dag::default()
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Step {
    Get(String),
    /// Reads the marks of the runs whose results are the function's arguments, also if it is in a continuation.
    GetInputs,
    Put(String),
    Increment(String),
    /// Writes a key, or raises if it has a value.
    Claim(String),
    Sleep(Duration),
    Raise {
        text: &'static str,
        percent: u32,
    },
    Crash {
        percent: u32,
    },
}

#[derive(Debug, Clone)]
pub(crate) struct Work {
    pub(crate) shape: Shape,
    /// The steps of each function.
    pub(crate) scripts: Vec<Vec<Step>>,
    /// Empty for none. Works with other arguments may have the same one.
    pub(crate) client_id: String,
    /// The work is slow, and others keep writing its key.
    pub(crate) is_outpaced: bool,
    /// The work of its continuation.
    pub(crate) next: Option<usize>,
    pub(crate) is_continuation: bool,
}

impl Work {
    fn new(shape: Shape) -> Self {
        let scripts = vec![Vec::new(); shape.functions()];
        let client_id = String::new();
        Self { shape, scripts, client_id, is_outpaced: false, next: None, is_continuation: false }
    }

    /// A work that two schedulers often end in different ways. It reads nothing, so no conflict keeps both from committing.
    pub(super) fn draw_contested(rng: &mut Rng, number: usize) -> Self {
        let nap = Step::Sleep(Duration::from_millis(rng.u64(..1_000)));
        let script = vec![
            Step::Put(format!("own/{number}")),
            nap,
            Step::Raise { text: RAISED, percent: 40 },
        ];
        let client_id = if rng.bool() { format!("id {number}") } else { String::new() };
        Self { scripts: vec![script], client_id, ..Self::new(Shape::Single) }
    }

    /// Draws the work with this number, which is to continue another one.
    pub(super) fn draw_continuation(rng: &mut Rng, number: usize) -> Self {
        let mut work = Self { is_continuation: true, ..Self::new(Shape::Single) };
        work.add_accesses(rng, number);
        work.add_trouble(rng);
        work
    }

    /// Increments the hot counter, and sleeps for this time before it returns.
    pub(super) fn increment(sleep: Duration) -> Self {
        let script = vec![Step::Increment(COUNTERS[0].to_owned()), Step::Sleep(sleep)];
        Self { scripts: vec![script], ..Self::new(Shape::Single) }
    }

    /// Draws the work with this number. It may look at `news`, which are keys that have just been written.
    pub(super) fn draw(rng: &mut Rng, number: usize, news: Vec<String>) -> Self {
        use Shape::{Chain, Diamond, Function, Single, Wide};
        let shape = rng.choice([Function, Single, Chain, Diamond, Diamond, Wide]).unwrap_or(Single);
        let mut work = Self::new(shape);
        if shape != Function && rng.u32(..3) == 0 {
            work.client_id = format!("id {number}");
        }
        if rng.u32(..12) > 0 {
            for key in news {
                work.add(rng, [Step::Get(key)]);
            }
            work.add_accesses(rng, number);
        }
        work.add_trouble(rng);
        work
    }

    /// Appends steps to the script of any function.
    fn add(&mut self, rng: &mut Rng, steps: impl IntoIterator<Item = Step>) {
        self.scripts[rng.usize(..self.shape.functions())].extend(steps);
    }

    fn add_accesses(&mut self, rng: &mut Rng, number: usize) {
        let counter = COUNTERS[rng.usize(..2)].to_owned();
        let nap = |rng: &mut Rng| Step::Sleep(Duration::from_millis(rng.u64(..300)));
        match rng.u32(..10) {
            0..3 => {
                self.add(rng, [Step::Get(counter)]);
                for _ in 0..=self.shape.functions() {
                    let steps = [nap(rng), Step::Get(TWINS[rng.usize(..2)].to_owned())];
                    self.add(rng, steps);
                }
            }
            3..6 => TWINS.iter().for_each(|key| self.add(rng, [Step::Put((*key).to_owned())])),
            6 => self.add(rng, [Step::Increment(counter)]),
            7 => self
                .scripts
                .iter_mut()
                .for_each(|script| script.push(Step::Increment(counter.clone()))),
            _ => {
                let claim = Step::Claim(format!("claim/{number}"));
                let steps = [Step::Get(TWINS[0].to_owned()), nap(rng), claim];
                self.add(rng, steps);
            }
        }
        self.add(rng, [Step::GetInputs]);
    }

    fn add_trouble(&mut self, rng: &mut Rng) {
        let percent = if rng.bool() { 100 } else { 50 };
        let step = match rng.u32(..40) {
            0..4 => Step::Raise { text: RAISED, percent },
            4 => Step::Crash { percent },
            // Longer than a node waits for the next request of a transaction.
            5 => Step::Sleep(Duration::from_millis(rng.u64(2_000..4_000))),
            _ => return,
        };
        self.add(rng, [step]);
    }

    pub(crate) fn may_fail(&self) -> bool {
        let mut steps = self.scripts.iter().flatten();
        steps.any(|step| matches!(step, Step::Raise { .. } | Step::Crash { .. }))
    }

    pub(crate) fn writes_in(&self, function: usize) -> bool {
        let is_write = |step| matches!(step, &Step::Put(_) | &Step::Increment(_) | &Step::Claim(_));
        self.scripts[function].iter().any(is_write)
    }

    pub(crate) fn increments_in(&self, function: usize, counter: &str) -> bool {
        self.scripts[function]
            .iter()
            .any(|step| matches!(step, Step::Increment(key) if key == counter))
    }
}
