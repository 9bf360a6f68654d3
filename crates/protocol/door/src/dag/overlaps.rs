//! Finds parallel runs whose work cannot both count, and decides what happens in place of a wrong answer.
//!
//! A plan can run its calls again in a row, so it is told to do that. All other functions are refused.

use std::collections::BTreeMap;

use super::ancestry::Ancestry;
use super::lineage::{Lineage, Run};
use super::role::{Kind, culprit};
use super::{contents, cycles};
use crate::failure::refused;
use aft_api::v1::{Failure, Warning};
use aft_api::{ErrorCode, reserved};
use aft_core::{Key, abbreviated};
use aft_node::{Isolation, Refusal};
use aft_storage::sets;

const PARALLEL_WRITES: &str = "parallel_writes";
const NEEDS_ROW: &str = "needs_row";
const DUPLICATE_STEP: &str = "duplicate_step";

const CURE: &str = "write the key in one function, even if all would write the same value, or let these functions run one after the other, \
    or add to a number without reading it (`add` in a client library, `accumulate` over HTTP and gRPC)";

/// What a run has done to a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Effect {
    /// Also a deletion, and an increment after another step on the key.
    Put,
    Increment,
    Addition,
    Merge,
}

/// The runs that have used a written key, in order.
#[derive(Default)]
pub(super) struct Uses {
    pub(super) writers: Vec<(usize, Effect)>,
    /// Without the runs whose effect is an increment.
    pub(super) readers: Vec<usize>,
}

/// What follows from an overlap, mildest first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Sanction {
    Warning,
    Row,
    Refusal,
}

impl Sanction {
    fn for_fault(kind: Kind) -> Self {
        if kind == Kind::Planned { Self::Row } else { Self::Refusal }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Harm {
    NoOrder,
    WrongSum,
    LostUpdate,
}

struct Overlap<'a> {
    sanction: Sanction,
    harm: Harm,
    key: &'a str,
    runs: [usize; 2],
}

/// Refuses two parallel runs of one function, as after a second delivery before a fork. A loop repeats a name in a row.
pub(super) fn check_names(lineage: &Lineage, ancestry: &Ancestry) -> Result<(), Failure> {
    let mut last_runs = BTreeMap::new();
    for (position, run) in
        lineage.runs.iter().enumerate().filter(|(_, run)| run.kind() > Kind::Unnamed)
    {
        let last = last_runs.insert(run.name(), position);
        if last.is_some_and(|last| ancestry.are_parallel(last, position)) {
            return Err(duplicate(run));
        }
    }
    Ok(())
}

pub(super) fn duplicate(run: &Run) -> Failure {
    let why = format!(
        "these tokens come from two parallel runs of {}, so the transaction was not committed; if the platform has delivered \
         that step twice, run all steps again, and otherwise give each branch a name of its own",
        run.label()
    );
    conflict(DUPLICATE_STEP, why, run)
}

fn conflict(reason: &str, why: String, run: &Run) -> Failure {
    let culprit = Some(culprit(run.contents.function.as_ref()));
    Failure { culprit, ..Failure::new(ErrorCode::Conflict, reason, why) }
}

/// Judges all runs of a lineage at a level. The warning is for an overlap that commits at that level.
pub(super) fn judge(lineage: &Lineage, level: Isolation) -> Result<Option<Warning>, Failure> {
    let mut found: Vec<Overlap<'_>> = Vec::new();
    if lineage.has_branches() {
        let ancestry = Ancestry::of(lineage)?;
        let uses = uses_of(lineage);
        let judge = Judge { lineage, ancestry: &ancestry, level };
        for (key, uses) in &uses {
            found.extend(judge.worst_on(key, uses));
            if let Some(refused) = found.pop_if(|overlap| overlap.sanction == Sanction::Refusal) {
                return refused.verdict(lineage).map(Some);
            }
        }
        if level == Isolation::Serializable {
            let misses = cycles::unexplained_misses(lineage, &ancestry, &uses)?;
            let strictest = misses.into_iter().max_by_key(|(_, runs)| judge.kind_of(*runs));
            found.extend(strictest.map(|(key, runs)| {
                let sanction = Sanction::for_fault(judge.kind_of(runs));
                Overlap { sanction, harm: Harm::NoOrder, key, runs }
            }));
        }
    }
    let worst = found.into_iter().rev().max_by_key(|overlap| (overlap.sanction, overlap.harm));
    let tolerated = worst.map(|overlap| overlap.verdict(lineage)).transpose()?;
    if level == Isolation::ReadAtomic {
        check_passed_over(lineage)?;
    }
    Ok(tolerated)
}

/// The keys that were written after a read had passed over their newest version, each with the run of that read.
pub(super) fn outdated_updates(lineage: &Lineage) -> Vec<(&str, usize)> {
    let mut passed_over = BTreeMap::new();
    let mut updates = Vec::new();
    for (run, contents) in lineage.contents().enumerate() {
        contents
            .passed_over
            .iter()
            .for_each(|key| _ = passed_over.entry(key.as_str()).or_insert(run));
        updates.extend(
            contents
                .own_writes()
                .filter_map(|written| passed_over.remove_entry(written.key.as_str())),
        );
        let heads =
            contents.merges.iter().filter_map(|merge| sets::head_of(&Key::parse(&merge.key).ok()?));
        updates.extend(heads.filter_map(|head| passed_over.remove_entry(head.as_str())));
    }
    updates
}

/// The moment must not erase a commit that one block would have read. Above read-atomic, the guards see to that.
fn check_passed_over(lineage: &Lineage) -> Result<(), Failure> {
    let updates = outdated_updates(lineage);
    if updates.is_empty() {
        return Ok(());
    }
    let ancestry = Ancestry::of(lineage)?;
    for (key, reader) in updates {
        let run = &lineage.runs[reader];
        if run.kind() == Kind::Planned {
            let why = format!(
                "the plan has written {:?}, whose newest value {} has not read; run its functions one after the other",
                abbreviated(key),
                run.label()
            );
            return Err(conflict(NEEDS_ROW, why, run).about(key));
        }
        // A branch may need the old version to agree with its siblings, and its platform has no row to fall back on.
        if !ancestry.has_siblings(reader) && !run.knows_siblings() {
            return Err(refused(&Refusal::Conflict(contents::key(key)?)));
        }
    }
    Ok(())
}

fn uses_of(lineage: &Lineage) -> BTreeMap<&str, Uses> {
    let mut all: BTreeMap<&str, Uses> = BTreeMap::new();
    for (run, contents) in lineage.contents().enumerate() {
        for written in contents.own_writes() {
            let effect = contents.increment_in(written).map_or(Effect::Put, |_| Effect::Increment);
            all.entry(&written.key).or_default().writers.push((run, effect));
        }
        let added = contents.additions.iter().map(|addition| (&addition.key, Effect::Addition));
        let merged = contents.merges.iter().map(|merge| (&merge.key, Effect::Merge));
        for (key, effect) in added.chain(merged) {
            let writers = &mut all.entry(key).or_default().writers;
            if writers.last().is_none_or(|(last, _)| *last != run) {
                writers.push((run, effect));
            }
        }
    }
    for (run, contents) in lineage.contents().enumerate() {
        let listed =
            contents.listed.iter().flat_map(|range| range.entries_of(&all)).map(|(key, _)| key);
        // A scan shows no key of the sidecar.
        let listed: Vec<_> = listed.filter(|key| reserved::prefix_of(key).is_none()).collect();
        for key in contents.read_keys().chain(listed) {
            // A get of a set reads its head.
            let key = sets::set_of_head(key).unwrap_or(key);
            all.get_mut(key).into_iter().for_each(|uses| uses.note_reader(run));
        }
    }
    all
}

impl Uses {
    fn note_reader(&mut self, run: usize) {
        let own = self.writers.binary_search_by_key(&run, |(writer, _)| *writer);
        let is_increment = own.is_ok_and(|own| self.writers[own].1 == Effect::Increment);
        if !is_increment && self.readers.last() != Some(&run) {
            self.readers.push(run);
        }
    }
}

/// A run that has written a key, and the reads of that key around it.
struct Writer {
    run: usize,
    effect: Effect,
    /// The run or an ancestor has seen a value of the key, so the write may rest on that value.
    is_informed: bool,
    /// The key has a reader that does not come after this run.
    is_read_elsewhere: bool,
    /// The last readers up to this run, and the first ones after it. Readers behind them are parallel to fewer runs.
    nearest_readers: Vec<usize>,
}

struct Judge<'a> {
    lineage: &'a Lineage,
    ancestry: &'a Ancestry,
    level: Isolation,
}

impl Judge<'_> {
    /// The stricter kind of two runs.
    fn kind_of(&self, [left, right]: [usize; 2]) -> Kind {
        self.lineage.runs[left].kind().max(self.lineage.runs[right].kind())
    }

    fn worst_on<'a>(&self, key: &'a str, uses: &Uses) -> Option<Overlap<'a>> {
        let mut neighbours = uses.writers.windows(2);
        let parallel = neighbours.find(|pair| self.ancestry.are_parallel(pair[0].0, pair[1].0))?;
        // A wide fan-out has many pairs. If nothing tells its writers apart, one pair stands for all.
        let class_of = |(run, effect): &(usize, Effect)| (self.lineage.runs[*run].kind(), *effect);
        let are_alike =
            uses.writers.iter().all(|writer| class_of(writer) == class_of(&parallel[0]));
        let is_outside = |reader: &usize| {
            let mut writers = uses.writers.iter().map(|(writer, _)| *writer);
            writers.clone().all(|writer| self.ancestry.leads_to(*reader, writer))
                || writers.all(|writer| self.ancestry.leads_to(writer, *reader))
        };
        let judged =
            if are_alike && uses.readers.iter().all(is_outside) { parallel } else { &uses.writers };
        let writers: Vec<_> = judged.iter().map(|writer| self.writer(*writer, uses)).collect();
        let mut worst: Option<Overlap<'_>> = None;
        for (position, later) in writers.iter().enumerate() {
            for earlier in &writers[..position] {
                let Some((sanction, harm)) = self.sanction(earlier, later) else { continue };
                if worst.as_ref().is_none_or(|worst| worst.sanction < sanction) {
                    worst = Some(Overlap { sanction, harm, key, runs: [earlier.run, later.run] });
                }
                if sanction == Sanction::Refusal {
                    return worst;
                }
            }
        }
        worst
    }

    fn writer(&self, (run, effect): (usize, Effect), uses: &Uses) -> Writer {
        let ancestry = self.ancestry;
        // An increment returns the sum, so it is a read.
        let increments = uses.writers.iter().filter(|(_, effect)| *effect == Effect::Increment);
        let mut readers = uses.readers.iter().copied().chain(increments.map(|(run, _)| *run));
        let is_informed = readers.clone().any(|reader| ancestry.leads_to(reader, run));
        let is_read_elsewhere =
            is_informed || readers.any(|reader| !ancestry.leads_to(run, reader));
        let (before, after) =
            uses.readers.split_at(uses.readers.partition_point(|reader| *reader <= run));
        let mut nearest_readers = self.nearest(run, before.iter().rev());
        nearest_readers.extend(self.nearest(run, after.iter()));
        Writer { run, effect, is_informed, is_read_elsewhere, nearest_readers }
    }

    /// The readers in the branch of a run, without those that lie behind the last one taken.
    fn nearest<'a>(&self, run: usize, readers: impl Iterator<Item = &'a usize>) -> Vec<usize> {
        let mut nearest = Vec::new();
        for &reader in readers.filter(|reader| !self.ancestry.are_parallel(**reader, run)) {
            if nearest.last().is_none_or(|last| self.ancestry.are_parallel(*last, reader)) {
                nearest.push(reader);
            }
        }
        nearest
    }

    fn sanction(&self, left: &Writer, right: &Writer) -> Option<(Sanction, Harm)> {
        if !self.ancestry.are_parallel(left.run, right.run) {
            return None;
        }
        let kind = self.kind_of([left.run, right.run]);
        match (left.effect, right.effect) {
            (Effect::Put, Effect::Put) => {
                Some((self.for_puts(kind, left, right)?, Harm::LostUpdate))
            }
            (Effect::Increment, Effect::Increment) => {
                Some((self.for_increments(kind, left, right), Harm::WrongSum))
            }
            // Additions commute, unless a branch has seen a sum that lacks the other amount.
            (Effect::Addition, Effect::Addition) => {
                let mut readers =
                    self.readers_beside(left, right).chain(self.readers_beside(right, left));
                readers.next().map(|_| (Sanction::for_fault(kind), Harm::WrongSum))
            }
            // Merges commute, too. If only one branch has read the set, it counts as the earlier one.
            (Effect::Merge, Effect::Merge) => {
                let has_read = |own, other| self.readers_beside(own, other).next().is_some();
                (has_read(left, right) && has_read(right, left))
                    .then(|| (Sanction::for_fault(kind), Harm::LostUpdate))
            }
            (Effect::Addition | Effect::Merge, _) | (_, Effect::Addition | Effect::Merge) => {
                Some((Sanction::for_fault(kind), Harm::LostUpdate))
            }
            // A put beside an increment is a fault of the program, also in a plan.
            _ => Some((Sanction::Refusal, Harm::LostUpdate)),
        }
    }

    fn for_puts(&self, kind: Kind, left: &Writer, right: &Writer) -> Option<Sanction> {
        // At a higher level that it has asked for, a plan is refused and not repaired, whichever of its calls has read the key.
        let is_strict = matches!(self.level, Isolation::UpdateAtomic | Isolation::Serializable);
        let is_read = left.is_read_elsewhere || right.is_read_elsewhere;
        if is_read && kind == Kind::Planned && is_strict {
            return Some(Sanction::Refusal);
        }
        // Blind writes lose nothing: the later one wins, as in a row.
        (left.is_informed || right.is_informed).then(|| Sanction::for_fault(kind))
    }

    fn for_increments(&self, kind: Kind, left: &Writer, right: &Writer) -> Sanction {
        // A branch that has read the key before may have decided on a sum that lacks the other amount.
        let has_checked = |own: &Writer, other: &Writer| {
            self.readers_beside(own, other).any(|reader| reader < own.run)
        };
        let is_blind = !has_checked(left, right) && !has_checked(right, left);
        // The stored sum is right, but the returned ones are not. A plan accepts that only by naming a weaker level.
        let is_tolerable = kind == Kind::Planned && self.level < Isolation::SerializableIfWriting;
        if is_blind && is_tolerable { Sanction::Warning } else { Sanction::for_fault(kind) }
    }

    /// The readers in the branch of `own` that are parallel to `other`.
    fn readers_beside(&self, own: &Writer, other: &Writer) -> impl Iterator<Item = usize> {
        let readers = own.nearest_readers.iter().copied();
        readers.filter(|reader| self.ancestry.are_parallel(*reader, other.run))
    }
}

impl Overlap<'_> {
    fn verdict(self, lineage: &Lineage) -> Result<Warning, Failure> {
        let [left, right] = self.runs.map(|run| &lineage.runs[run]);
        let who = match left.kind().max(right.kind()) {
            Kind::Unnamed => "parallel functions of this transaction".to_owned(),
            _ => format!(
                "parallel functions of this transaction, {} and {},",
                left.label(),
                right.label()
            ),
        };
        let key = abbreviated(self.key);
        let what = match self.harm {
            Harm::LostUpdate => format!("have read and written {key:?}, which loses an update"),
            Harm::WrongSum => {
                format!("have added to {key:?}, and have seen a sum that lacks an amount")
            }
            Harm::NoOrder => format!(
                "have missed each other's writes, such as that of {key:?}, so no order explains their reads"
            ),
        };
        let why = format!("{who} {what}; it was not committed, and a retry cannot help: {CURE}");
        let reason = if self.sanction == Sanction::Row { NEEDS_ROW } else { PARALLEL_WRITES };
        let named = if right.kind() < left.kind() { left } else { right };
        let failure = conflict(reason, why, named).about(self.key);
        if self.sanction > Sanction::Warning {
            return Err(failure);
        }
        let detail =
            format!("{who} {what}; it commits all the same, which only a plan does: {CURE}");
        Ok(Warning { reason: failure.reason, detail, key: failure.key })
    }
}
