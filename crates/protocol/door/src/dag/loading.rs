//! Gathers the runs of some tokens. It fetches what branches share once, and asks its budget before each fetch.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use prost::Message;

use super::lineage::{Lineage, Place, Run};
use super::{foreign, staging};
use crate::failure::{refused, too_large};
use crate::records::{Bundle, Contents, Staged, StagedBundle};
use crate::task::Task;
use aft_api::v1::Failure;
use aft_node::Refusal;

/// The limits of transactions count keys and values. A lineage may take this much more, for its reads and its records.
const OVERHEAD_BYTES: usize = 64 << 20;

/// The memory of all lineages that the door has open.
pub(super) type Pool = Arc<AtomicUsize>;

/// The open lineages that have staged runs, by the hash of their tokens. Branches that run at once need only one copy.
#[derive(Default)]
pub(super) struct SharedLineages(BTreeMap<u128, Weak<Lineage>>);

impl SharedLineages {
    fn get(&self, hash: u128) -> Option<Arc<Lineage>> {
        self.0.get(&hash)?.upgrade()
    }

    /// Returns the copy of a sibling that was faster, or else this one.
    fn share(&mut self, hash: u128, lineage: Lineage) -> Arc<Lineage> {
        let lineage = self.get(hash).unwrap_or_else(|| Arc::new(lineage));
        self.0.retain(|_, open| open.strong_count() > 0);
        self.0.insert(hash, Arc::downgrade(&lineage));
        lineage
    }
}

/// The memory of one lineage.
#[derive(Default)]
pub(super) struct Budget {
    pool: Pool,
    bytes: usize,
}

impl Budget {
    fn spend(&mut self, task: &Task, bytes: usize) -> Result<(), Failure> {
        let node = &task.shared.node;
        self.bytes += bytes;
        let of_all = self.pool.fetch_add(bytes, Ordering::Relaxed) + bytes;
        let max = node.txn_bytes_max.saturating_add(OVERHEAD_BYTES);
        if self.bytes > max {
            let why = format!(
                "the reads and writes in these tokens need more than {max} bytes of memory (txn-bytes-max, and 64 MiB)"
            );
            return Err(too_large("lineage_too_large", why));
        }
        let max = node.buffer_bytes_max.saturating_add(OVERHEAD_BYTES).max(max);
        if of_all > max { Err(refused(&Refusal::BuffersFull { max })) } else { Ok(()) }
    }
}

impl Drop for Budget {
    fn drop(&mut self) {
        self.pool.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// Where staged bytes begin: the stage, the part and the offset.
type Address = (Bytes, u32, u32);

fn address_of(pieces: &[Staged]) -> Address {
    pieces.first().map(|piece| (piece.stage.clone(), piece.part, piece.offset)).unwrap_or_default()
}

/// What some staged pieces are.
enum Wanted {
    Run(Place),
    Bundle,
}

pub(super) struct Loader<'a> {
    task: &'a Task,
    budget: Budget,
    runs: BTreeMap<u64, Run>,
    /// Each bundle that was met. `None` if another bundle contains it.
    bundles: BTreeMap<Address, Option<StagedBundle>>,
    /// The staged runs that were met, by their numbers.
    staged_runs: BTreeSet<u64>,
    wanted: Vec<(Vec<Staged>, Wanted)>,
}

impl<'a> Loader<'a> {
    pub(super) fn new(task: &'a Task) -> Self {
        Self {
            task,
            budget: Budget { pool: task.state().chains.open_lineages.clone(), bytes: 0 },
            runs: BTreeMap::new(),
            bundles: BTreeMap::new(),
            staged_runs: BTreeSet::new(),
            wanted: Vec::new(),
        }
    }

    /// Adds the runs that a token has or names.
    pub(super) fn add_token(&mut self, runs: Bundle) -> Result<(), Failure> {
        let new = runs.contents.iter().filter(|contents| !self.runs.contains_key(&contents.run));
        self.budget.spend(self.task, new.map(Contents::memory_bytes).sum())?;
        self.add(runs, true);
        Ok(())
    }

    fn add(&mut self, runs: Bundle, is_token: bool) {
        for contents in runs.contents {
            self.add_run(contents, if is_token { Place::InToken } else { Place::InBundle });
        }
        for pieces in runs.staged_contents.chunk_by(|_, next| next.run == 0) {
            let number = pieces.first().map_or(0, |piece| piece.run);
            if self.staged_runs.insert(number) {
                let place = if is_token { Place::Staged(pieces.to_vec()) } else { Place::InBundle };
                self.wanted.push((pieces.to_vec(), Wanted::Run(place)));
            }
        }
        for bundle in runs.bundles {
            let known = self.bundles.entry(address_of(&bundle.pieces)).or_insert_with(|| {
                self.wanted.push((bundle.pieces.clone(), Wanted::Bundle));
                Some(bundle)
            });
            known.take_if(|_| !is_token);
        }
    }

    fn add_run(&mut self, contents: Contents, place: Place) {
        let run = self.runs.entry(contents.run).or_insert(Run { contents, place: Place::InToken });
        // The next token names a run in the shortest way that any of these tokens has.
        if matches!(run.place, Place::InToken) || matches!(place, Place::InBundle) {
            run.place = place;
        }
    }

    /// Fetches the staged runs, with one read for each level of bundles.
    pub(super) async fn finish(mut self) -> Result<Lineage, Failure> {
        while !self.wanted.is_empty() {
            self.fetch_wanted().await?;
        }
        // Runs without numbers are in tokens of 0.6.0. A join would take them for one run, and drop the writes of all others.
        if self.runs.contains_key(&0) {
            return Err(foreign());
        }
        let mut lineage = Lineage::of(self.runs).ok_or_else(foreign)?;
        lineage.bundles = self.bundles.into_values().flatten().collect();
        lineage.budget = self.budget;
        Ok(lineage)
    }

    /// The same for a loader that has only the runs of some tokens. It takes the lineage of a running function with these tokens.
    pub(super) async fn finish_shared(
        self,
        hash_of_tokens: impl FnOnce() -> u128,
    ) -> Result<Arc<Lineage>, Failure> {
        if self.wanted.is_empty() {
            return self.finish().await.map(Arc::new);
        }
        let task = self.task;
        let hash = hash_of_tokens();
        if let Some(lineage) = task.state().chains.shared_lineages.get(hash) {
            return Ok(lineage);
        }
        let lineage = self.finish().await?;
        Ok(task.state().chains.shared_lineages.share(hash, lineage))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.runs.is_empty() && self.wanted.is_empty()
    }

    async fn fetch_wanted(&mut self) -> Result<(), Failure> {
        let wanted = std::mem::take(&mut self.wanted);
        let all: Vec<_> = wanted.iter().flat_map(|(pieces, _)| pieces).cloned().collect();
        let decoded: usize = wanted.iter().map(|(pieces, _)| memory_of(pieces)).sum();
        self.budget.spend(self.task, staging::bytes_of_parts(&all) + decoded)?;
        let mut fetched = staging::fetch_records(self.task, &all).await?.into_iter();
        for (pieces, wanted) in wanted {
            let bytes = staging::joined(fetched.by_ref().take(pieces.len()).collect());
            match wanted {
                Wanted::Run(place) => {
                    self.add_run(Contents::decode(bytes).map_err(|_| foreign())?, place)
                }
                Wanted::Bundle => self.add(Bundle::decode(bytes).map_err(|_| foreign())?, false),
            }
        }
        Ok(())
    }
}

fn memory_of(pieces: &[Staged]) -> usize {
    pieces.first().map_or(0, |piece| piece.memory_bytes as usize)
}
