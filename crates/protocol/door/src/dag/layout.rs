//! Makes the runs of a token fit into its length, by the means that cost the fewest round trips. No run is staged twice in a branch.

use std::collections::BTreeSet;

use bytes::Bytes;
use prost::Message;
use prost::encoding::message::{encoded_len, encoded_len_repeated};

use super::contents::shorten_session;
use super::lineage::{Lineage, Place};
use super::record::Record;
use super::staging::Stage;
use crate::records::{Bundle, Contents, Staged, StagedBundle, Written};
use crate::task::Task;
use aft_api::reserved;
use aft_api::v1::Failure;
use aft_node::PackedReads;

/// A value of at most this size stays in its record. Its name would hardly be shorter.
const SMALL_BYTES_MAX: usize = 128;
/// So many bundles of one height go into a higher one. So the names in a token, and the reads that open it, grow with the
/// logarithm of the runs.
const BUNDLES_OF_A_HEIGHT: usize = 4;
/// A join whose earlier runs would fill this number of tokens looks for a stage of its siblings. That costs a round trip.
const TOKENS_OF_WIDE_JOIN: usize = 2;
/// Each field for runs has a key of one byte, as this one has.
const FIELD: u32 = 1;

enum Entry {
    InToken(Box<Contents>),
    Staged(Vec<Staged>),
}

pub(super) struct Layout {
    /// The runs that are in no bundle, in order. The new run is the last one.
    entries: Vec<Entry>,
    bundles: Vec<StagedBundle>,
    own_reads: PackedReads,
}

impl Layout {
    pub(super) fn new(earlier: &Lineage, own: Record) -> Self {
        let mut entries = Vec::new();
        let replaced: BTreeSet<_> =
            own.contents.own_writes().map(|written| written.key.as_str()).collect();
        for run in &earlier.runs {
            match &run.place {
                Place::InToken => {
                    entries.push(Entry::InToken(without_values(&run.contents, &replaced)))
                }
                Place::Staged(pieces) => entries.push(Entry::Staged(pieces.clone())),
                Place::InBundle => {}
            }
        }
        entries.push(Entry::InToken(Box::new(own.contents)));
        Self { entries, bundles: earlier.bundles.clone(), own_reads: own.reads }
    }

    /// Shortens the runs until `has_room` takes their bytes. Returns whether it does.
    pub(super) async fn fit(
        &mut self,
        task: &Task,
        has_room: impl Fn(usize) -> bool,
    ) -> Result<bool, Failure> {
        let fits = |layout: &Self| has_room(layout.bytes());
        if fits(self) {
            return Ok(true);
        }
        self.in_token().for_each(|contents| shorten_session(&mut contents.session));
        if fits(self) || self.name_commits_if(fits) {
            return Ok(true);
        }
        if self.share_earlier_runs(task, &has_room).await? && fits(self) {
            return Ok(true);
        }
        let mut stage = Stage::new(task)?;
        let means: [fn(&mut Self, &mut Stage); 4] = [
            Self::stage_own_values,
            Self::stage_all_values,
            Self::bundle_runs,
            Self::bundle_bundles,
        ];
        for shorten in means {
            shorten(self, &mut stage);
            if fits(self) {
                return stage.store(task).await.map(|()| true);
            }
        }
        Ok(false)
    }

    /// Stages the earlier runs of a wide join once for all joins of these branches. Returns whether the join is wide.
    async fn share_earlier_runs(
        &mut self,
        task: &Task,
        has_room: &impl Fn(usize) -> bool,
    ) -> Result<bool, Failure> {
        let own = self.entries.pop();
        let is_wide = !has_room(self.bytes() / TOKENS_OF_WIDE_JOIN);
        if is_wide {
            // A few bundles stay in the token, or each join of a loop would add a level.
            let keeps_bundles = has_room(encoded_len_repeated(FIELD, &self.bundles));
            let mut earlier = if keeps_bundles { self.take_runs() } else { self.take_all() };
            let mut stage = Stage::shared(task, &earlier.encode_to_vec());
            earlier.contents.iter_mut().for_each(|contents| stage_values(contents, &mut stage));
            self.add_bundle(&mut stage, &earlier);
            stage.store(task).await?;
        }
        self.entries.extend(own);
        Ok(is_wide)
    }

    /// Takes all runs out, in the fields of a token.
    pub(super) fn take_all(&mut self) -> Bundle {
        Bundle { bundles: std::mem::take(&mut self.bundles), ..self.take_runs() }
    }

    fn take_runs(&mut self) -> Bundle {
        let mut runs = Bundle::default();
        for entry in self.entries.drain(..) {
            match entry {
                Entry::InToken(contents) => runs.contents.push(*contents),
                Entry::Staged(pieces) => runs.staged_contents.extend(pieces),
            }
        }
        runs
    }

    fn bytes(&self) -> usize {
        let bytes_of = |entry: &Entry| match entry {
            Entry::InToken(contents) => encoded_len(FIELD, &**contents),
            Entry::Staged(pieces) => encoded_len_repeated(FIELD, pieces),
        };
        self.entries.iter().map(bytes_of).sum::<usize>()
            + encoded_len_repeated(FIELD, &self.bundles)
    }

    /// The runs in the token, the new one first.
    fn in_token(&mut self) -> impl Iterator<Item = &mut Contents> {
        self.entries.iter_mut().rev().filter_map(|entry| match entry {
            Entry::InToken(contents) => Some(&mut **contents),
            Entry::Staged(_) => None,
        })
    }

    /// Only names the commits that the new run has read, if that is enough. The next function may have to fetch them.
    fn name_commits_if(&mut self, fits: impl Fn(&Self) -> bool) -> bool {
        let mut named = Contents::default();
        named.set_commits(&self.own_reads, 0);
        let mut swap = |layout: &mut Self| {
            layout
                .in_token()
                .take(1)
                .for_each(|own| std::mem::swap(&mut own.commits, &mut named.commits));
        };
        swap(self);
        let is_enough = fits(self);
        if !is_enough {
            swap(self);
        }
        is_enough
    }

    /// These come first, because each sibling would stage its own copy of an earlier value.
    fn stage_own_values(&mut self, stage: &mut Stage) {
        self.in_token().take(1).for_each(|own| stage_values(own, stage));
    }

    fn stage_all_values(&mut self, stage: &mut Stage) {
        self.in_token().for_each(|contents| stage_values(contents, stage));
    }

    fn bundle_runs(&mut self, stage: &mut Stage) {
        let runs = self.take_runs();
        self.add_bundle(stage, &runs);
        let highest = self.bundles.iter().map(|bundle| bundle.height).max().unwrap_or_default();
        for height in 0..=highest {
            if self.bundles.iter().filter(|bundle| bundle.height == height).count()
                >= BUNDLES_OF_A_HEIGHT
            {
                let bundles =
                    self.bundles.extract_if(.., |bundle| bundle.height == height).collect();
                self.add_bundle(stage, &Bundle { bundles, ..Bundle::default() });
            }
        }
    }

    fn bundle_bundles(&mut self, stage: &mut Stage) {
        let all = self.take_all();
        self.add_bundle(stage, &all);
    }

    fn add_bundle(&mut self, stage: &mut Stage, bundle: &Bundle) {
        let height = bundle.bundles.iter().map(|below| below.height + 1).max().unwrap_or_default();
        let names = bundle.staged_contents.len() + bundle.bundles.len();
        let of_runs: usize = bundle.contents.iter().map(Contents::memory_bytes).sum();
        let pieces =
            stage.add_record(bundle.encode_to_vec(), of_runs + names * size_of::<Staged>());
        self.bundles.push(StagedBundle { pieces, height });
    }
}

/// A copy of a run without the values that the new run replaces. Each join with this token has the new run, too.
fn without_values(contents: &Contents, replaced: &BTreeSet<&str>) -> Box<Contents> {
    let mut copy = Box::new(contents.clone());
    let is_replaced =
        |written: &&mut Written| replaced.contains(written.key.as_str()) && !written.is_counter();
    for written in copy.writes.iter_mut().filter(is_replaced) {
        written.value = Bytes::new();
        written.staged = None;
    }
    copy
}

fn stage_values(contents: &mut Contents, stage: &mut Stage) {
    for written in contents.writes.iter_mut().filter(|written| is_worth_staging(written)) {
        written.staged = Some(stage.add_value(std::mem::take(&mut written.value)));
    }
}

/// Each put asks whether its key has a content type, and a join adds to counters. So both stay in their records.
fn is_worth_staging(written: &Written) -> bool {
    written.value.len() > SMALL_BYTES_MAX
        && !written.is_counter()
        && !written.key.starts_with(reserved::TYPES)
}
