//! Makes one read set of the reads of all runs. Parallel runs must have seen the same state of each key. The node then checks
//! that they have not together seen a part of a commit.

use std::collections::{BTreeMap, BTreeSet};

use super::ancestry::Ancestry;
use super::contents::{Commits, key, keys};
use super::foreign;
use super::lineage::Lineage;
use crate::failure::refused;
use crate::records::{ListedRange, ReadCommit};
use aft_api::v1::Failure;
use aft_core::{ForeignPin, Key, Pinned, Timestamp};
use aft_node::{PackedReads, Refusal};

struct Pin {
    key: Key,
    pinned: Pinned,
    /// The runs that have read the key first in their branches, in order.
    readers: Vec<usize>,
}

type Pins<'a> = BTreeMap<&'a str, Pin>;

/// The reads of a lineage. Only a join has an `ancestry`: other lineages were checked before.
pub(super) fn unite(
    lineage: &Lineage,
    commits: &Commits,
    ancestry: Option<&Ancestry>,
    as_of: Timestamp,
) -> Result<PackedReads, Failure> {
    let pins = pins_of(lineage, commits)?;
    if let Some(ancestry) = ancestry {
        check_absences(lineage, &pins, ancestry, as_of)?;
    }
    let all = lineage.contents();
    let missing = all.clone().flat_map(|contents| &contents.missing);
    let mut distinct = BTreeSet::new();
    let listed = all.clone().flat_map(|contents| &contents.listed);
    let listed =
        listed.filter(|range| distinct.insert((&range.prefix, &range.after, &range.up_to)));
    let forgotten = all.clone().flat_map(|contents| &contents.forgotten);
    let forgotten: Option<_> = forgotten.map(ReadCommit::first_read).collect();
    Ok(PackedReads {
        missing: keys(missing.filter(|key| !pins.contains_key(key.as_str())))?,
        appeared: keys(all.flat_map(|contents| &contents.appeared))?,
        listed: listed.map(ListedRange::range).collect(),
        forgotten: forgotten.ok_or_else(foreign)?,
        pins: pins.into_values().map(|pin| (pin.key, pin.pinned)).collect(),
    })
}

fn pins_of<'a>(lineage: &'a Lineage, commits: &Commits) -> Result<Pins<'a>, Failure> {
    let mut pins = Pins::new();
    for (run, contents) in lineage.contents().enumerate() {
        for message in &contents.commits {
            let commit = message.version().and_then(|version| commits.get(&version));
            let pinned = Pinned::Committed(commit.ok_or_else(foreign)?.clone());
            message.read.iter().try_for_each(|text| pin(&mut pins, text, &pinned, run))?;
        }
        for read in &contents.foreign {
            let pinned = Pinned::Foreign(ForeignPin { timestamp: read.timestamp, hash: read.hash });
            pin(&mut pins, &read.key, &pinned, run)?;
        }
    }
    Ok(pins)
}

fn pin<'a>(pins: &mut Pins<'a>, text: &'a str, pinned: &Pinned, run: usize) -> Result<(), Failure> {
    match pins.get_mut(text) {
        Some(known) if known.pinned == *pinned => known.readers.push(run),
        Some(known) => return Err(disagreement(known)),
        None => drop(
            pins.insert(text, Pin { key: key(text)?, pinned: pinned.clone(), readers: vec![run] }),
        ),
    }
    Ok(())
}

/// Refuses a run that has missed a key whose value only parallel runs have read. Within a branch, a key may appear.
fn check_absences(
    lineage: &Lineage,
    pins: &Pins<'_>,
    ancestry: &Ancestry,
    as_of: Timestamp,
) -> Result<(), Failure> {
    for (run, contents) in lineage.contents().enumerate() {
        let is_missed = |pin: &&Pin| {
            let has_value =
                pin.pinned.commit().is_none_or(|commit| commit.has_value(&pin.key, as_of));
            let is_own = pin.readers.binary_search(&run).is_ok();
            has_value
                && !is_own
                && pin.readers.iter().all(|reader| ancestry.are_parallel(*reader, run))
        };
        let asked = contents.missing.iter().chain(&contents.read_again);
        let asked = asked.filter_map(|key| pins.get(key.as_str()));
        let listed = contents.listed.iter().flat_map(|range| range.entries_of(pins));
        // A listing of users' keys may pass over results.
        let listed = listed.map(|(_, pin)| pin).filter(|pin| !pin.key.is_result());
        if let Some(pin) = asked.chain(listed).find(is_missed) {
            return Err(disagreement(pin));
        }
    }
    Ok(())
}

fn disagreement(pin: &Pin) -> Failure {
    refused(&Refusal::Fractured(pin.key.clone()))
}
